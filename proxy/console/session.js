// Sign-in and sign-out, for a wallet with authentication. The key goes into an HttpOnly cookie, and the
// page does not keep it.

import { request, problemText, UnreachableError, retryUntilResponse } from "./api.js";
import { followTestClock } from "./parts/wallet_clock.js";

export class Session {
  name = null; // of the client; null without authentication
  #dialog = document.getElementById("sign-in");
  #form = document.getElementById("sign-in-form");
  #feedback = document.getElementById("sign-in-feedback");
  #button = document.getElementById("sign-out");
  #scopes = [];

  constructor() {
    addEventListener("unauthenticated", () => this.#open());
    this.#form.addEventListener("submit", (event) => {
      event.preventDefault();
      this.#signIn();
    });
    this.#button.addEventListener("click", async () => {
      await retryUntilResponse(() => request("DELETE", "/session"));
      location.reload();
    });
  }

  /** Resolve once the user has signed in, or immediately if the wallet needs no authentication. */
  async begin() {
    for (;;) {
      const response = await retryUntilResponse(() => request("GET", "/session"));
      if (response.ok) return this.#apply(response.body);
      // If the dialog is closed without a key, the next request fails and reopens it.
      await new Promise((done) => this.#dialog.addEventListener("close", done, { once: true }));
    }
  }

  /** Prompt for a key if the wallet no longer accepts the current one. */
  check() {
    if (!this.#button.hidden) request("GET", "/session").catch(() => {}); // rechecked after the next attempt
  }

  may(...scopes) {
    return scopes.every((each) => this.#scopes.includes(each));
  }

  #open() {
    if (!this.#dialog.open) this.#dialog.showModal();
  }

  async #signIn() {
    this.#feedback.textContent = "";
    try {
      const key = this.#form.key.value.trim();
      const response = await request("POST", "/session", { body: { key } });
      if (!response.ok) {
        this.#feedback.textContent = problemText(response.body);
        return;
      }
      this.#form.reset();
      this.#apply(response.body);
      this.#dialog.close();
    } catch (error) {
      if (!(error instanceof UnreachableError)) throw error;
      this.#feedback.textContent = `${error.message} Try again.`;
    }
  }

  /** Apply the caller's name and scopes to the page. */
  #apply({ name, scopes, test_clock: testClock }) {
    if (testClock) followTestClock(testClock);
    this.name = name;
    this.#scopes = scopes;
    for (const link of document.querySelectorAll("[data-scope]")) {
      link.hidden = !this.may(...link.dataset.scope.split(" "));
    }
    this.#button.hidden = name === null;
    this.#button.textContent = `Sign out ${name}`;
  }
}

// Sign-in and sign-out, for a wallet with authentication. The key goes into an HttpOnly cookie, and the
// page does not keep it. All tabs share that cookie, so they tell each other when it changes.

import { PREFIX, request, problemText, UnreachableError, retryUntilResponse, setCaller } from "./api.js";
import { followTestClock } from "./parts/wallet_clock.js";

const RESTORING = "This wallet was restored from a backup, and its latest payments may still be missing. Don't make "
  + "them again here. Its operator is repeating them, and will then run ewallet finish-restore.";
const REHEARSING = "This wallet is a copy from a restore's rehearsal, and accepts no payments or changes. To keep it "
  + "as the real wallet, its operator must run ewallet keep-restore.";

export class Session {
  name = null; // of the client; null without authentication
  #dialog = document.getElementById("sign-in");
  #form = document.getElementById("sign-in-form");
  #reason = document.getElementById("sign-in-reason");
  #feedback = document.getElementById("sign-in-feedback");
  #button = document.getElementById("sign-out");
  #notice = document.getElementById("notice");
  #tabs = new BroadcastChannel(`${PREFIX}/session`);
  #scopes = null; // null while nobody is signed in
  #changedMs = 0; // when the cookie last changed; responses to earlier requests say nothing about it
  #onBegin;
  #onEnd;

  /** `onBegin` is called once a client is known. `onEnd` must remove all that the client has read. */
  constructor(onBegin, onEnd) {
    this.#onBegin = onBegin;
    this.#onEnd = onEnd;
    this.#showRights();
    addEventListener("unauthenticated", ({ detail: { problem, sentMs } }) => {
      if (sentMs >= this.#changedMs) this.#lock(`The wallet no longer accepts your key. ${problem.detail}`);
    });
    this.#form.addEventListener("submit", (event) => {
      event.preventDefault();
      this.#signIn();
    });
    this.#dialog.addEventListener("close", () => {
      if (!this.isActive && !this.#dialog.open) this.#dialog.showModal(); // the page behind it is empty
    });
    this.#button.addEventListener("click", () => this.#signOut());
    this.#tabs.addEventListener("message", ({ data: isSignedIn }) => {
      this.#changedMs = performance.now();
      if (isSignedIn) this.check();
      else this.#lock("You signed out in another tab.");
    });
  }

  get isActive() {
    return this.#scopes !== null;
  }

  /** Ask the wallet who is signed in, and begin or end the session to match. Return whether it responded. */
  async check() {
    const sentMs = performance.now();
    try {
      const { ok, status, body } = await request("GET", "/session");
      if (sentMs < this.#changedMs) return true;
      if (ok) this.#apply(body);
      else this.#showNotice(status === 401 ? "" : problemText(body));
      return true;
    } catch (error) {
      if (!(error instanceof UnreachableError)) throw error;
      if (error.cause?.code === "restore_unfinished") this.#showNotice(error.message);
      return false;
    }
  }

  may(...scopes) {
    return this.isActive && scopes.every((each) => this.#scopes.includes(each));
  }

  /** End the session, if there is one, and prompt for a key. */
  #lock(reason) {
    if (this.isActive) {
      this.#reason.textContent = reason;
      this.#end();
    }
    if (!this.#dialog.open) this.#dialog.showModal();
  }

  #end() {
    this.name = null;
    this.#scopes = null;
    setCaller(undefined);
    this.#showRights();
    this.#onEnd();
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
      this.#announce(true);
      this.#apply(response.body);
    } catch (error) {
      if (!(error instanceof UnreachableError)) throw error;
      this.#feedback.textContent = `${error.message} Try again.`;
    }
  }

  async #signOut() {
    await retryUntilResponse(() => request("DELETE", "/session"));
    this.#announce(false);
    this.#lock("You signed out.");
  }

  #announce(isSignedIn) {
    this.#changedMs = performance.now();
    this.#tabs.postMessage(isSignedIn);
  }

  /** Adopt the caller's name and scopes. Another caller must not see what the previous one has read. */
  #apply({ name, scopes, test_clock: testClock, restore, is_rehearsal: isRehearsal }) {
    if (testClock) followTestClock(testClock);
    if (isRehearsal) this.#showNotice(REHEARSING);
    else this.#showNotice(restore === "unfinished" ? RESTORING : "");
    if (name === this.name && scopes.join() === this.#scopes?.join()) return;
    if (this.isActive) this.#end();
    this.name = name;
    this.#scopes = scopes;
    setCaller(name);
    this.#showRights();
    this.#form.reset();
    this.#feedback.textContent = "";
    this.#dialog.close();
    this.#onBegin();
  }

  #showRights() {
    for (const link of document.querySelectorAll("[data-scope]")) {
      link.hidden = !this.may(...link.dataset.scope.split(" "));
    }
    this.#button.hidden = this.name === null;
    this.#button.textContent = `Sign out ${this.name ?? ""}`;
    this.#button.title = this.name ?? "";
  }

  #showNotice(text) {
    this.#notice.hidden = !text;
    if (this.#notice.textContent !== text) this.#notice.textContent = text; // or screen readers would repeat it
  }
}

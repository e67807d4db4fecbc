// A dialog that downloads an account's statement as CSV, for a range of days in the browser's time zone.

import { accountPath, request, problemText, UnreachableError, urlOf } from "../api.js";
import { formDialog } from "../parts/dialog.js";
import { dayFields } from "../parts/fields.js";
import { queryOf, TIME_ZONE } from "../parts/format.js";
import { html } from "../vendor/lit-html/lit-html.js";

export class StatementDownload {
  #path;
  #update;
  #feedback = "";

  constructor(accountId, update) {
    this.#path = accountPath(accountId);
    this.#update = update;
  }

  template() {
    return formDialog({
      title: "Download statement", button: "Download CSV", feedback: this.#feedback, onSubmit: this.#download,
      onClose: () => this.#showFeedback(""),
      fields: html`<div class="row">${dayFields()}</div>
        <p class="note">Days are in ${TIME_ZONE}; the times in the file are UTC. Leave both empty for the whole
          statement.</p>`,
    });
  }

  #download = async (event) => {
    event.preventDefault();
    const range = queryOf(Object.fromEntries(new FormData(event.target)));
    const obstacle = await this.#obstacle(range.until);
    if (obstacle) return this.#showFeedback(obstacle);
    const query = new URLSearchParams(range);
    // A link lets the browser stream the file to disk, and report a download that breaks off.
    const href = urlOf(`${this.#path}/statement?${query}`);
    Object.assign(document.createElement("a"), { href, download: "" }).click();
    return event.target.closest("dialog").close();
  };

  /** Return why there is no statement up to a time, or an empty text. A link would fail without saying why. */
  async #obstacle(end) {
    try {
      const { ok, body } = await request("GET", end ? `${this.#path}?at=${end}` : this.#path);
      if (ok) return "";
      return body.code === "account_not_yet_open"
        ? "The account was not open yet. Choose a later last day." : problemText(body);
    } catch (error) {
      if (!(error instanceof UnreachableError)) throw error;
      return `${error.message} Try again.`;
    }
  }

  #showFeedback(text) {
    this.#feedback = text;
    this.#update();
  }
}

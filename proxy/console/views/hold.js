// One hold, open or closed, with links to the holds before and after it and to its capture.

import { holdPath, request, problemText, retryUntilResponse } from "../api.js";
import { exactTimestamp, fitted, money } from "../parts/format.js";
import { advice } from "../parts/labels.js";
import { facts, holdLink, metadataFacts, transferLink } from "../parts/receipts.js";
import { holdStatus } from "../parts/tables.js";
import { html } from "../vendor/lit-html/lit-html.js";

export class HoldView {
  title = "Hold";
  area = "accounts";
  #hold = null;
  #feedback = "Loading …";
  #isOpen = true;

  constructor({ update }, accountId, holdId) {
    this.#read(accountId, holdId).then(update);
  }

  close() {
    this.#isOpen = false;
  }

  async #read(accountId, holdId) {
    const response = await retryUntilResponse(
      () => request("GET", holdPath(accountId, holdId)), undefined, () => this.#isOpen);
    if (!response) return;
    if (response.ok) this.#hold = response.body;
    else this.#feedback = advice(response.body.code, { from_account_id: accountId }) || problemText(response.body);
  }

  template() {
    if (this.#hold === null) return html`<h1>Hold</h1><p role="status">${this.#feedback}</p>`;
    const hold = this.#hold;
    const { account_id: accountId, currency, status, transaction_id: capture } = hold;
    return html`<h1>Hold</h1><div class="two"><section class="card" aria-label="Hold">
      <p class="total">${fitted(money(hold.amount, currency))}</p>
      <p class="who">on <a href="#/accounts/${accountId}">${accountId}</a></p>
      ${facts({
        Status: holdStatus(hold),
        Binding: hold.binding ? "The account's owner can't end it" : null,
        Reference: hold.reference || null,
        Placed: exactTimestamp(hold.placed_at),
        Expires: status === "open" && hold.expires_at ? exactTimestamp(hold.expires_at) : null,
        Closed: hold.closed_at && exactTimestamp(hold.closed_at),
        Replaces: hold.replaces ? holdLink(accountId, hold.replaces) : null,
        "Replaced by": hold.replaced_by ? holdLink(accountId, hold.replaced_by) : null,
        Captured: capture && html`${money(hold.captured_amount, currency)} by
          ${transferLink({ from_account_id: accountId, transaction_id: capture })}`,
        Hold: html`<span class="id">${hold.hold_id}</span>`,
      })}${metadataFacts(hold)}</section></div>`;
  }
}

// The first step in a new wallet: three accounts and a transfer, with one click.
//
// All ids are deterministic, so a second click, even after a reload, retries the same requests and the
// money moves once.

import { accountPath, request, problemText, retryUntilResponse, retryUntilSettled } from "../api.js";
import { transferAddress } from "../parts/tables.js";
import { forget, isReplayed, send } from "../submission.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";

const ACCOUNTS = { bank: "unlimited", alice: "0", bob: "0" }; // and how far each may go below zero
const READ_MAX = 500; // with more rejections, this first step would not help

export const isCompleted = (transfer) => transfer.status === "completed";

/** Return whether no transfer was ever completed. One of the newest usually was, so few are read first. */
export async function hasMovedNothing(limit = 8) {
  const { ok, body } = await retryUntilResponse(() => request("GET", `/wallet/transfers?limit=${limit}`));
  if (!ok || body.transfers.some(isCompleted)) return false;
  return body.next_page_token === null || (limit < READ_MAX && hasMovedNothing(READ_MAX));
}

export class FirstSteps {
  #mayTry;
  #update;
  #feedback = "";

  constructor(session, update) {
    this.#mayTry = ["open", "issue", "transfer"].every((scope) => session.may(scope));
    this.#update = update;
  }

  template() {
    return html`<section class="card welcome" aria-labelledby="first">
      <h2 id="first">No money has moved yet</h2>
      <p>Money enters through an account that may go below zero, such as a bank's. From there it moves
        from account to account, and all balances together are always zero.</p>
      ${this.#mayTry ? html`<button type="button" @click=${() => this.#run()}>
        Try it: create bank, alice and bob, and send 10 USD</button>` : nothing}
      <p class="note" role="status">${this.#feedback}</p></section>`;
  }

  async #run() {
    const ids = [];
    for (const [name, limit] of Object.entries(ACCOUNTS)) {
      const { ok, body } = await this.#open(name, limit);
      if (!ok) return this.#showFeedback(problemText(body));
      ids.push(body.account_id);
    }
    this.#showFeedback("Sending 10 USD …");
    location.hash = transferAddress(await this.#pay(...ids)); // a rejection is explained there too
  }

  /** Open an account, appending a number if its name is taken. Return the response. */
  async #open(name, limit) {
    const body = { currency: "USD", overdraft_limit: limit };
    for (let number = 1; ; number += 1) {
      const accountId = number === 1 ? name : `${name}-${number}`;
      this.#showFeedback(`Opening ${accountId} …`);
      const response = await retryUntilSettled(
        () => request("PUT", accountPath(accountId), { body }), (text) => this.#showFeedback(text));
      if (response.body.code !== "account_exists") return response;
    }
  }

  /** Send 10 USD with the first id that was not rejected earlier. Return the transfer. */
  async #pay(payer, payee) {
    for (let number = 1; ; number += 1) {
      const transfer = {
        from_account_id: payer, to_account_id: payee, amount: "10.00", currency: "USD",
        transaction_id: `first-to-${payee}-${number}`, reference: "The first money",
      };
      const response = await send(transfer, { onDelay: (text) => this.#showFeedback(text) });
      forget(transfer); // it is shown next, or was rejected earlier
      if (response.ok || !isReplayed(response)) return transfer;
    }
  }

  #showFeedback(text) {
    this.#feedback = text;
    this.#update();
  }
}

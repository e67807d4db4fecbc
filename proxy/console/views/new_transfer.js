// The transfer form. One click sends one transfer, and its receipt replaces the form.

import { accountPath, isConflict, request, retryUntilResponse } from "../api.js";
import { amountField, currencyField, idField, ignoreHeldEnter } from "../parts/fields.js";
import { funds } from "../parts/format.js";
import { rejection } from "../parts/receipts.js";
import { transferAddress } from "../parts/tables.js";
import { CHOICES } from "../parts/labels.js";
import { forget, newTransactionId, send, showUnseen } from "../submission.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";

const PAYER = "from_account_id";
const USUAL_MS = 2000; // a transfer that takes longer gets a notice

export class NewTransferView {
  title = "New transfer";
  area = "transfers";
  #session;
  #update;
  #given; // values of fields, from the address
  #payer = null; // the payer's account, as soon as it is known
  #isSending = false; // stays true after a success, so that a double click sends nothing more
  #isOpen = true;
  #feedback = null; // why the transfer is late, or was rejected

  constructor({ session, update }, payer = "", payee = "", amount = "", currency = "USD") {
    showUnseen();
    this.#session = session;
    this.#update = update;
    this.#given = { payer, payee, amount, currency };
    if (payer) this.#lookUp(payer);
  }

  template() {
    const { payer, payee, amount, currency } = this.#given;
    return html`<h1>New transfer</h1>
      <div class="aside">
      <form class="card" autocomplete="off" aria-label="New transfer" @submit=${this.#submit}
        @keydown=${ignoreHeldEnter}
        @change=${({ target }) => target.name === PAYER && this.#lookUp(target.value)}>
        <div>
          ${idField({ label: "From", name: PAYER, value: payer, suggests: true, about: "payer-has" })}
          <small id="payer-has">${this.#payer
            ? `${funds(this.#payer, "available")} ${this.#payer.currency} available` : ""}</small></div>
        ${idField({ label: "To", name: "to_account_id", value: payee, suggests: true })}
        <div class="row">
          ${amountField({ label: "Amount", name: "amount", value: amount, like: this.#payer?.balance })}
          ${currencyField(currency)}
        </div>
        <!-- No maxlength: it counts an emoji twice and silently truncates pasted text. -->
        <label>Reference, for both statements <input name="reference"></label>
        <details><summary>More options</summary>
          <label>If funds or the spending limit don't cover it
            <select name="terms"><option value="">reject the transfer</option>
              <option value="up_to">pay what is available</option>
              ${this.#session.may("force") ? html`<option value="force">force the debit, even if frozen</option>` : nothing}
            </select></label>
          <label>Commit protocol, if the accounts are in different partitions
            <select name="protocol"><option value="">the wallet's default</option>
              ${Object.entries(CHOICES).map(([protocol, words]) => html`
                <option value=${protocol}>${words}</option>`)}
            </select></label>
        </details>
        <button aria-disabled=${this.#isSending}>${this.#isSending ? "Sending …" : "Send"}</button>
        <div class="feedback" role="status">${this.#feedback ?? nothing}</div>
      </form>
      <section class="note" aria-label="What happens">
        <p>One click sends one transfer. If the connection breaks, this page retries with the same
          id, so the money moves once.</p>
        <p>Money enters the wallet through an account that may go below zero, such as a bank's.</p>
      </section></div>`;
  }

  close() {
    this.#isOpen = false;
  }

  /** Fetch the payer's available balance, and adopt its currency. */
  async #lookUp(accountId) {
    this.#payer = null;
    this.#given.payer = accountId;
    const isWanted = () => this.#isOpen && this.#given.payer === accountId;
    const response = accountId
      && await retryUntilResponse(() => request("GET", accountPath(accountId)), undefined, isWanted);
    if (response?.ok && isWanted()) {
      this.#payer = response.body;
      this.#given.currency = response.body.currency;
    }
    this.#update();
  }

  #submit = async (event) => {
    event.preventDefault();
    // The button is not disabled, because that would lose the keyboard's focus. Another tab may have sent
    // something since this form was opened.
    if (this.#isSending || showUnseen()) return;
    this.#isSending = true;
    this.#showFeedback(null);
    const late = setTimeout(() => this.#feedback ?? this.#showFeedback(
      html`<p>This takes longer than usual. This page waits for the outcome.</p>`), USUAL_MS);
    const { protocol, terms, ...form } = Object.fromEntries(new FormData(event.target));
    const transfer = { ...form, ...(terms && { [terms]: true }), transaction_id: newTransactionId() };
    const response = await send(transfer, { protocol, onDelay: (text) => this.#showFeedback(html`<p>${text}</p>`) });
    clearTimeout(late);
    if (!this.#isOpen) return; // the user has opened another view meanwhile
    forget(transfer);
    if (response.ok || isConflict(response.body)) location.replace(transferAddress(transfer));
    else this.#reject(response.body, transfer);
  };

  #reject(problem, transfer) {
    this.#isSending = false;
    this.#showFeedback(rejection(problem, transfer));
  }

  #showFeedback(feedback) {
    this.#feedback = feedback;
    this.#update();
  }
}

// Sends a payment back, at most once.
//
// The refund's transaction id is derived from the payment, so a second refund, from any tab or browser, is a
// retry of the first. A rejection consumes the id, so attempts are numbered: one is sent only after the wallet
// has replayed the rejection of the one before it. At most one of them can therefore complete.

import { request, problemText, retryUntilResponse, transferPath } from "../api.js";
import { rejection, summary } from "../parts/receipts.js";
import { transferAddress } from "../parts/tables.js";
import { forget, isReplayed, send } from "../submission.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";

/** Return whether the console sent a transfer as a refund. */
export const isRefund = (transfer) => /^refund-[0-9a-f]{32}-\d+$/.test(transfer.transaction_id);

/** Return whether a record is a completed single payment, and not a refund itself. */
export const isRefundable = (record) => record.status === "completed" && !record.transfers && !isRefund(record);

/** 128-bit FNV-1a of an ASCII text, in hexadecimal. `crypto.subtle` does not exist over plain HTTP. */
function hash(text) {
  const step = (sum, letter) => BigInt.asUintN(128, (sum ^ BigInt(letter.charCodeAt(0))) * (2n ** 88n + 0x13bn));
  return [...text].reduce(step, 0x6c62272e07bb014262b821756295c58dn).toString(16).padStart(32, "0");
}

/** Return an attempt to refund a payment. Changing its id would let earlier payments be refunded again. */
function refundOf({ from_account_id: payer, to_account_id: payee, transaction_id: id, amount, currency }, attempt) {
  return {
    from_account_id: payee, to_account_id: payer, amount, currency, reference: `Refund of ${id}`,
    transaction_id: `refund-${hash(`${payer}/${id}`)}-${attempt}`, // both ids together may be too long
  };
}

export class RefundView {
  title = "Send it back";
  area = "transfers";
  #update;
  #payment = null;
  #feedback = "Loading …";
  #isSending = false;
  #isOpen = true;

  constructor({ update }, payer, id) {
    this.#update = update;
    this.#read(transferPath({ from_account_id: payer, transaction_id: id }));
  }

  close() {
    this.#isOpen = false;
  }

  async #read(path) {
    const response = await retryUntilResponse(() => request("GET", path), undefined, () => this.#isOpen);
    if (!response) return;
    if (!response.ok) this.#showFeedback(problemText(response.body));
    else if (!isRefundable(response.body)) this.#showFeedback("Only a completed payment can be sent back.");
    else {
      this.#payment = response.body;
      this.#showFeedback(nothing);
    }
  }

  template() {
    const payment = this.#payment;
    const feedback = html`<div class="feedback" role="status">${this.#feedback}</div>`;
    return html`<h1>Send it back</h1>${payment === null ? feedback : html`<div class="aside">
      <form class="card" aria-label="Send it back" @submit=${this.#submit}>
        <div>${summary(refundOf(payment, 1))}</div>
        <p class="note">This refunds <a class="id" href=${transferAddress(payment)}>${payment.transaction_id}</a>
          in full. If it has already been sent back from the console, no more money moves.</p>
        <button aria-disabled=${this.#isSending}>${this.#isSending ? "Sending …" : "Send"}</button>
        ${feedback}</form></div>`}`;
  }

  #submit = async (event) => {
    event.preventDefault();
    if (this.#isSending) return;
    this.#isSending = true;
    this.#showFeedback(nothing);
    for (let attempt = 1; ; attempt += 1) {
      const refund = refundOf(this.#payment, attempt);
      const response = await send(refund, { onDelay: (text) => this.#showFeedback(text) });
      if (!this.#isOpen) return undefined; // the user has opened another view meanwhile
      forget(refund);
      if (response.ok) return location.replace(transferAddress(refund));
      if (!isReplayed(response) || response.body.code === "idempotency_conflict") {
        this.#isSending = false;
        return this.#showFeedback(rejection(response.body, refund));
      }
    }
  };

  #showFeedback(feedback) {
    this.#feedback = feedback;
    this.#update();
  }
}

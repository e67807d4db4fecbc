// One transfer: its receipt and its timeline.

import { request, problemText, transferPath, retryUntilResponse } from "../api.js";
import { count, exactTimestamp, money } from "../parts/format.js";
import { outcome } from "../parts/tables.js";
import { advice, PROTOCOLS } from "../parts/labels.js";
import { responseTo, forget, send, unseen } from "../submission.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";
import { legs, stageBars, stepBars } from "./timeline.js";

const PAUSE_MS = 1000;

/** Sentences about transfers that took only one event, by status. */
const EVENTS = {
  completed: "One event changed both balances.", rejected: "The payer's partition rejected it at once.",
};

export class ReceiptView {
  title = "Receipt";
  area = "transfers";
  #update;
  #named;
  #transfer;
  #incoming; // the payee's entry, if the payer's record is not visible to this caller
  #feedback = "Loading …";
  #isOpen = true;

  constructor({ update }, payer, id, payee, at) {
    this.#update = update;
    this.#named = { from_account_id: payer, transaction_id: id };
    const response = responseTo(this.#named);
    this.#transfer = response?.ok ? response.body : null;
    this.#read(this.#named, payee, at);
  }

  close() {
    this.#isOpen = false;
  }

  /** Fetch the outcome with its steps, polling every second while it is pending. */
  async #read(named, payee, at) {
    const path = transferPath(named);
    for (;;) {
      const response = await retryUntilResponse(() => request("GET", path), undefined, () => this.#isOpen);
      if (!this.#isOpen || !response) return;
      if (payee && response.body.code === "transfer_not_visible") {
        this.#incoming = await this.#readEntry(payee, at);
        if (!this.#isOpen) return;
      }
      const sent = responseTo(named);
      if (response.ok) {
        this.#transfer = response.body;
        forget(named);
      } else if (sent && !sent.ok) { // rejected for what was typed, so the wallet keeps no record
        this.#feedback = `Rejected: ${problemText(sent.body)}`;
        forget(named);
      } else this.#feedback = advice(response.body.code, named) || problemText(response.body);
      this.#update();
      if (this.#transfer ? this.#transfer.status !== "pending" : !unseen(named)) return;
      await new Promise((done) => setTimeout(done, PAUSE_MS));
    }
  }

  /** Return the transfer as the payee's statement has it at a time, or null. */
  async #readEntry(payee, at) {
    const { from_account_id: payer, transaction_id: id } = this.#named;
    const query = new URLSearchParams({ from: at, until: at, limit: 500 });
    for (;;) { // the entries of a batch share one time, and may fill several pages
      const path = `/wallet/accounts/${encodeURIComponent(payee)}/entries?${query}`;
      const response = await retryUntilResponse(() => request("GET", path), undefined, () => this.#isOpen);
      if (!response?.ok) return null;
      const { entries, currency, next_page_token: token } = response.body;
      const entry = entries.find((each) => each.direction === "credit"
        && each.counterparty_id === payer && each.transaction_id === id);
      if (entry) return { ...entry, ...this.#named, to_account_id: payee, currency };
      if (!token) return null;
      query.set("page_token", token);
    }
  }

  template() {
    if (this.#incoming) return html`<h1>Receipt</h1>${received(this.#incoming)}`;
    if (this.#transfer) {
      return html`<h1>Receipt</h1>
        <div class="two">${this.#receipt()}${this.#timeline()}</div>`;
    }
    const sent = unseen(this.#named);
    return html`<h1>Receipt</h1>${sent ? unknown(sent) : html`<p role="status">${this.#feedback}</p>`}`;
  }

  #receipt() {
    const transfer = this.#transfer;
    const { from_account_id: payer, currency, status } = transfer;
    const at = transfer.completed_at ?? transfer.rejected_at ?? transfer.started_at;
    const rows = {
      Outcome: outcome(transfer),
      Time: exactTimestamp(at),
      Reference: transfer.reference || null,
      [`New balance of ${payer}`]: status === "completed" ? money(transfer.balance, currency) : null,
      "Commit protocol": PROTOCOLS[transfer.coordination] ?? null,
      [eventLabel(transfer)]:
        `event ${count(transfer.sequence)} of partition ${transfer.partition}`,
      Transaction: html`<span class="id">${transfer.transaction_id}</span>`,
    };
    return html`<section class="card" aria-label="Receipt">${summary(transfer)}
      ${facts(rows)}
      ${status === "rejected"
        ? html`<p class="feedback">No money moved. ${advice(transfer.code, transfer)}</p>` : nothing}
      <p class="actions"><a class="button" href="#/new">New transfer</a>${this.#next()}</p></section>`;
  }

  #next() {
    const { from_account_id: payer, to_account_id: payee, amount, currency, status } = this.#transfer;
    if (status === "pending") return nothing;
    const [words, from, to] = status === "completed"
      ? ["Send it back", payee, payer] : ["Try again", payer, payee];
    return html`<a class="button quiet" href="#/new/${from}/${to}/${amount}/${currency}">${words}</a>`;
  }

  #timeline() {
    const { steps = [], status, coordination } = this.#transfer;
    const timed = responseTo(this.#named);
    const isTimed = timed?.headers.has("Server-Timing")
      && !timed.headers.has("Idempotent-Replayed"); // then another request moved the money
    return html`<section class="card" aria-labelledby="timeline">
      <h2 id="timeline">Timeline</h2>
      ${legs(this.#transfer)}
      ${isTimed ? stageBars(timed) : nothing}
      ${steps.length > 0 ? stepBars(this.#transfer) : nothing}
      <p class="note">${coordination === "none" ? EVENTS[status] : ""} ${isTimed ? ""
        : "The stages of its request are shown only in the tab that sent it, until you reload that tab."}</p>
    </section>`;
  }
}

/** Return what the event at a transfer's `sequence` did. */
function eventLabel({ status, coordination }) {
  if (status === "pending") return "Started by";
  return status === "completed" && coordination === "choreography" ? "Debited by" : "Decided by";
}

function summary({ from_account_id: payer, to_account_id: payee, amount, currency }) {
  return html`<p class="total">${money(amount, currency)}</p>
    <p class="who"><a href="#/accounts/${payer}">${payer}</a> →
      <a href="#/accounts/${payee}">${payee}</a></p>`;
}

function facts(rows) {
  return html`<dl>${Object.entries(rows).filter(([, value]) => value !== null).map(
    ([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/** Show an incoming payment from the payee's entry, which says nothing of the payer's balance. */
function received(entry) {
  return html`<section class="card" aria-label="Receipt">${summary(entry)}${facts({
    Outcome: outcome({ status: "completed" }),
    Time: exactTimestamp(entry.at),
    Reference: entry.reference || null,
    [`New balance of ${entry.to_account_id}`]: money(entry.balance, entry.currency),
    Transaction: html`<span class="id">${entry.transaction_id}</span>`,
  })}</section>`;
}

/** Show a transfer that this browser has sent but the wallet has no record of yet. */
function unknown(transfer) {
  return html`<section class="card" aria-label="Receipt">${summary(transfer)}
    <p class="feedback" role="status">You sent this, and it has no outcome yet. This page waits for it. If that
      takes long, send it again: the money moves once. A new transfer could pay twice.</p>
    <p class="actions">
      <button type="button" @click=${() => send(transfer)}>Send it again</button>
      <a class="button quiet" href="#/new" @click=${() => forget(transfer)}>New transfer</a></p></section>`;
}

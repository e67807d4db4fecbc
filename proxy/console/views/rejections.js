// An account's rejected payments and holds, with their reasons.

import { accountPath } from "../api.js";
import { money, timestamp, timestampLink } from "../parts/format.js";
import { PagedList } from "../parts/paged_list.js";
import { elidedId, holdAddress, kindTag, listEnd, memo, outcome, transferAddress } from "../parts/tables.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";

const PAGE = 5; // few, because the statement follows below
const POLL_MS = 5000; // a rejection changes no balance, so no live message announces it

export class Rejections {
  #id;
  #session;
  #list;
  #sequence = null; // null until the account is known
  #timer;

  constructor({ session, update }, accountId) {
    this.#id = accountId;
    this.#session = session;
    const path = `${accountPath(accountId)}/rejections?limit=${PAGE}&consistency=stale`;
    this.#list = new PagedList(() => `${path}&min_sequence=${this.#sequence}`, "rejections", update);
    this.#timer = setInterval(() => {
      if (this.#sequence !== null && document.visibilityState === "visible") this.#reload();
    }, POLL_MS);
  }

  /** Note the sequence that a read must reflect. The first call reads at once, and the timer does from then on. */
  refresh(sequence) {
    const isFirst = this.#sequence === null;
    this.#sequence = sequence;
    if (isFirst) this.#reload();
  }

  #reload() {
    this.#list.refresh(performance.now()); // the list reloads only for a version that it hasn't read
  }

  close() {
    clearInterval(this.#timer);
    this.#list.close();
  }

  template() {
    const list = this.#list;
    const completeFrom = list.next === null && list.page?.complete_from;
    return html`<section class="card list" data-list=${list.id} aria-labelledby="rejections">
      <h2 id="rejections">Rejected payments and holds <span>newest first</span></h2>
      ${list.items?.length ? html`<table class="rejections lines" aria-label="Rejections">
        <thead><tr><th>Time<th>To<th class="wide memo">Reference, metadata<th class="widest">Transaction or hold
          <th class="num">Amount<th class="num">Reason</tr></thead>
        <tbody>${list.items.map((each) => this.#row(each))}</tbody></table>` : nothing}
      ${listEnd(list, "None.")}
      ${completeFrom ? html`<p class="note">This list begins at ${timestamp(completeFrom)}, when the wallet was
        upgraded. Earlier rejections are in SQL.</p>` : nothing}</section>`;
  }

  #row(rejection) {
    const { kind, detail, other_payer_failed: otherPayerFailed } = rejection;
    const id = rejection.transaction_id ?? rejection.hold_id;
    const address = this.#addressOf(rejection);
    const time = address ? timestampLink(rejection.at, address, `Details of ${id}`) : timestamp(rejection.at);
    return html`<tr>
      <td class="when">${time}</td>
      <td class="with">${rejection.to_account_id ? elidedId(rejection.to_account_id) : html`<span class="tag">Hold</span>`}</td>
      <td class="wide">${kindTag(rejection, kind)} ${memo(rejection)}</td>
      <td class="widest id">${elidedId(id)}</td>
      <td class="num">${money(rejection.amount, rejection.currency)}</td>
      <td class="num last">${otherPayerFailed ? html`
        <span class="tag warn" title=${detail}>Another transfer failed</span> ` : nothing}${outcome(rejection)}</td></tr>`;
  }

  /** A transaction's record is under its first payer, which the listing doesn't reveal. So it takes a search. */
  #addressOf({ kind, transaction_id: id, hold_id: holdId }) {
    if (kind === "hold") return holdAddress(this.#id, holdId);
    if (kind !== "transaction") return transferAddress({ from_account_id: this.#id, transaction_id: id });
    return this.#session.may("every-account") ? `#/find/${id}` : null;
  }
}

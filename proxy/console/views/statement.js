// An account's statement, with filters.

import { accountPath } from "../api.js";
import { idField } from "../parts/fields.js";
import { amount, change, timestamp } from "../parts/format.js";
import { reason } from "../parts/labels.js";
import { PagedList } from "../parts/paged_list.js";
import { Returns } from "../parts/returns.js";
import { kindTag, listEnd, memo } from "../parts/tables.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";

const PAGE = 20;

export class Statement {
  #id;
  #app;
  #onLoad;
  #returns;
  #list;
  #filters; // query parameters
  #sequence = 0;

  /** `onLoad(entries)` is called whenever entries have been read. */
  constructor(app, accountId, onLoad) {
    this.#id = accountId;
    this.#app = app;
    this.#onLoad = onLoad;
    this.#returns = new Returns(accountId, app.update);
    this.#open({});
  }

  /** Show the entries up to a sequence of the account's partition, or later. */
  refresh(sequence) {
    this.#sequence = sequence;
    this.#list.refresh(sequence);
  }

  close() {
    this.#list.close();
  }

  #open(filters) {
    this.#filters = filters;
    const path = (sequence) => `${accountPath(this.#id)}/entries?${
      new URLSearchParams({ ...filters, limit: PAGE, min_sequence: sequence, consistency: "stale" })}`;
    this.#list = new PagedList(path, "entries", () => {
      const { items } = this.#list;
      if (items !== null) {
        this.#onLoad(items);
        this.#returns.check(items);
      }
      this.#app.update();
    });
  }

  #filter = (event) => {
    event.preventDefault();
    const form = event.currentTarget;
    const filters = Object.fromEntries([...new FormData(form)].filter(([, value]) => value));
    // Leaving the text field reports a change that Enter has applied already.
    if (!form.reportValidity() || JSON.stringify(filters) === JSON.stringify(this.#filters)) return;
    this.close();
    this.#open(filters);
    this.refresh(this.#sequence);
    this.#app.update();
  };

  template() {
    const list = this.#list;
    const { counterparty_id: other, direction, order } = this.#filters;
    return html`<section class="card list" aria-labelledby="statement">
      <h2 id="statement">Statement <span class="follows">${order ? "oldest" : "newest"} first</span></h2>
      <form class="row filters" aria-label="Filters" autocomplete="off" @change=${this.#filter} @submit=${this.#filter}>
        ${idField({ label: "Other account", name: "counterparty_id", suggests: true, ifEmpty: "any" })}
        <label>Direction <select name="direction"><option value="">in and out</option>
          <option value="credit">money in</option><option value="debit">money out</option></select></label>
        <label>Order <select name="order"><option value="">newest first</option>
          <option value="asc">oldest first</option></select></label></form>
      ${list.items?.length ? html`<table class="statement lines" aria-label="Statement">
        <thead><tr><th>Time<th>With<th class="wide memo">Reference, metadata<th class="widest">Transaction
          <th class="num">Amount<th class="num">Balance</tr></thead>
        <tbody>${list.items.map((each) => this.#entry(each))}</tbody></table>` : nothing}
      ${listEnd(list, other || direction ? "No entries match." : "No entries yet.")}</section>`;
  }

  #entry(entry) {
    const { transaction_id: id, direction, kind, counterparty_id: other } = entry;
    const isDebit = direction === "debit";
    const rejection = this.#returns.codeOf(entry);
    const payer = isDebit || kind === "return" ? this.#id : other;
    const tag = rejection ? html`<span class="tag warn">
      ${isDebit ? "Rejected, see its return" : `Returned: ${reason(rejection)}`}</span>` : kindTag(kind);
    // A payee may not be allowed to read the payer's record, and a transaction's may be under another payer.
    // Then the link also names this entry.
    const hasRecord = kind === "return"
      || (kind === "transfer" && (isDebit || this.#app.session.may("every-account")));
    const own = hasRecord ? "" : `/${this.#id}/${encodeURIComponent(entry.at)}`;
    return html`<tr>
      <td class="when"><a href="#/transfers/${payer}/${id}${own}" aria-label="Receipt of ${id}">
        ${timestamp(entry.at)}</a></td>
      <td class="with">${other}</td>
      <td class=${tag === nothing ? "wide" : "kind"}>${tag} ${rejection ? nothing : memo(entry)}</td>
      <td class="widest id">${id}</td>
      <td class="num ${direction}">${change(entry)}</td>
      <td class="num last">${amount(entry.balance)}</td></tr>`;
  }
}

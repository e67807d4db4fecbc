// An account's statement, with filters.

import { accountPath } from "../api.js";
import { dayFields, idField } from "../parts/fields.js";
import { Filters } from "../parts/filters.js";
import { amount, change, timestampLink } from "../parts/format.js";
import { reason } from "../parts/labels.js";
import { PagedList } from "../parts/paged_list.js";
import { Returns } from "../parts/returns.js";
import { elidedId, kindTag, listEnd, memo } from "../parts/tables.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";

const PAGE = 20;

/** The file has the columns of the wallet's own statement, but no opening and closing balance. */
const listingOf = (accountId) => ({
  path: `${accountPath(accountId)}/entries`,
  name: `entries-${accountId}.csv`,
  columns: ["at", "kind", "amount", "balance", "currency", "counterparty_id", "transaction_id", "reference",
    "metadata", "force", "refund_of_account_id", "refund_of_transaction_id"],
  rowsOf: ({ entries, currency }) => entries.map(
    (entry) => ({ ...entry, currency, amount: (entry.direction === "debit" ? "-" : "") + entry.amount })),
});

export class Statement {
  #id;
  #app;
  #onLoad;
  #returns;
  #list;
  #filters;
  #sequence = 0;

  /** `onLoad(entries)` is called whenever entries have been read. */
  constructor(app, accountId, onLoad) {
    this.#id = accountId;
    this.#app = app;
    this.#onLoad = onLoad;
    this.#returns = new Returns(accountId, app.update);
    this.#filters = new Filters(listingOf(accountId), () => {
      this.#open();
      this.refresh(this.#sequence);
    }, app.update);
    this.#open();
  }

  /** Show the entries up to a sequence of the account's partition, or later. */
  refresh(sequence) {
    this.#sequence = sequence;
    this.#list.refresh(sequence);
  }

  close() {
    this.#filters.close();
    this.#list.close();
  }

  #open() {
    const filters = this.#filters.query;
    this.#list?.close();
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

  template() {
    const list = this.#list;
    const { order, ...conditions } = this.#filters.query;
    return html`<section class="card list" data-list=${list.id} aria-labelledby="statement">
      <h2 id="statement">Statement <span>${order ? "oldest" : "newest"} first</span></h2>
      ${this.#filters.template(html`${dayFields()}
        ${idField({ label: "Other account", name: "counterparty_id", suggests: true, ifEmpty: "any" })}
        <label>Direction <select name="direction"><option value="">in and out</option>
          <option value="credit">money in</option><option value="debit">money out</option></select></label>
        <label>Order <select name="order"><option value="">newest first</option>
          <option value="asc">oldest first</option></select></label>`)}
      ${list.items?.length ? html`<table class="statement lines" aria-label="Statement">
        <thead><tr><th>Time<th>With<th class="wide memo">Reference, metadata<th class="widest">Transaction
          <th class="num">Amount<th class="num">Balance</tr></thead>
        <tbody>${list.items.map((each) => this.#entry(each))}</tbody></table>` : nothing}
      ${listEnd(list, Object.keys(conditions).length > 0 ? "No entries match." : "No entries yet.")}</section>`;
  }

  #entry(entry) {
    const { transaction_id: id, direction, kind, counterparty_id: other } = entry;
    const isDebit = direction === "debit";
    const rejection = this.#returns.codeOf(entry);
    const payer = isDebit || kind === "return" ? this.#id : other;
    const tag = rejection ? html`<span class="tag warn">
      ${isDebit ? "Rejected, see its return" : `Returned: ${reason(rejection)}`}</span>` : kindTag(entry, kind);
    // A payee may not be allowed to read the payer's record, and a transaction's may be under another payer.
    // Then the link also names this entry.
    const hasRecord = kind === "return"
      || (kind === "transfer" && (isDebit || this.#app.session.may("every-account")));
    const own = hasRecord ? "" : `/${this.#id}/${encodeURIComponent(entry.at)}`;
    return html`<tr>
      <td class="when">${timestampLink(entry.at, `#/transfers/${payer}/${id}${own}`, `Receipt of ${id}`)}</td>
      <td class="with">${elidedId(other)}</td>
      <td class="memo">${tag} ${rejection ? nothing : memo(entry)}</td>
      <td class="widest id">${elidedId(id)}</td>
      <td class="num ${direction}">${change(entry)}</td>
      <td class="num last">${amount(entry.balance)}</td></tr>`;
  }
}

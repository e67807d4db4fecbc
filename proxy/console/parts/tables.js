// The tables of transfers, accounts and totals, which several views show.

import { html, nothing } from "../vendor/lit-html/lit-html.js";
import { amount, funds, isZero, money, timestampLink } from "./format.js";
import { KINDS, reason } from "./labels.js";
import { refundable, refundsOf } from "./refunds.js";

const ID_END = 6; // characters

/** Return an id that loses its middle if its cell is too narrow. The style sheet draws the end, so the
 * text stays in one piece for copying, searching and screen readers. */
export function elidedId(id) {
  if (id.length <= ID_END) return id;
  const start = id.slice(0, -ID_END);
  const end = id.slice(-ID_END);
  return html`<span class="elided" data-end=${end}><span>${start}<span class="end">${end}</span></span></span>`;
}

export function outcome({ status, code }) {
  if (status === "completed") return html`<span class="tag good">Completed</span>`;
  if (status === "pending") return html`<span class="tag warn">Pending</span>`;
  return html`<span class="tag bad" title=${code}>${reason(code)}</span>`;
}

/** Return a payment's outcome, or that it was refunded, if its record says so. */
function latestState(record) {
  if (refundsOf(record).every((each) => isZero(each.refunded))) return outcome(record);
  return html`<span class="tag warn">${refundable(record).length > 0 ? "Partly refunded" : "Refunded"}</span>`;
}

const HOLD_STATUSES = { open: "Open", captured: "Captured", voided: "Voided", expired: "Expired" };

export const holdStatus = (hold) =>
  (hold.status === "rejected" ? outcome(hold) : html`<span class="tag">${HOLD_STATUSES[hold.status]}</span>`);

export const payerOf = (payment) => (payment.transfers?.[0] ?? payment).from_account_id;

/** Return the key of a transfer or transaction as two segments of an address. */
export const paymentKey = (record) => `${payerOf(record)}/${record.transaction_id}`;

export const transferAddress = (record) => `#/transfers/${paymentKey(record)}`;

export const holdAddress = (accountId, holdId) => `#/holds/${accountId}/${holdId}`;

/** Return a tag that says what a payment or an entry of some `kind` was, or nothing for a plain transfer. */
export function kindTag({ refund_of: original, force }, kind) {
  const name = KINDS[original ? "refund" : kind] ?? "";
  if (force) return html`<span class="tag warn">Forced ${name.toLowerCase()}</span>`;
  return name ? html`<span class="tag">${name}</span>` : nothing;
}

/** Return a reference and metadata on one line, with the pairs as the search field takes them. */
export function memo({ reference, metadata = {} }) {
  return html`<bdi>${reference}</bdi>${Object.entries(metadata).map(
    ([key, value]) => html` <small class="pair">${key}=<bdi>${value}</bdi></small>`)}`;
}

/** All rows are links to their receipts. */
export function transferTable(label, transfers) {
  return html`<table class="transfers lines" aria-label=${label}>
    <thead><tr><th>Time<th>From<th>To<th class="num">Amount<th class="wide memo">Reference, metadata
      <th class="widest">Transaction<th>Outcome</tr></thead>
    <tbody>${transfers.map(transferRow)}</tbody></table>`;
}

/** A transaction is one row, with a line for each of its transfers. */
function transferRow(record) {
  const lines = (text) => (record.transfers ?? [record]).map((leg, index) => html`<div>${text(leg, index)}</div>`);
  const tag = kindTag(record, record.transfers ? "transaction" : record.hold_id && "capture");
  return html`<tr>
    <td class="when">${timestampLink(record.at, transferAddress(record), `Receipt of ${record.transaction_id}`)}</td>
    <td class="from">${lines((leg) => elidedId(leg.from_account_id))}</td>
    <td class="to">${lines((leg) => elidedId(leg.to_account_id))}</td>
    <td class="num">${lines((leg) => money(leg.amount, leg.currency))}</td>
    <td class="wide">${lines((leg, index) => (index === 0 ? html`${tag} ${memo(record)}` : memo(leg)))}</td>
    <td class="widest id">${elidedId(record.transaction_id)}</td>
    <td class="last">${latestState(record)}</td></tr>`;
}

export function accountStatus({ status }) {
  if (status === "open") return html`<span class="note">Open</span>`;
  return html`<span class="tag warn">${status[0].toUpperCase()}${status.slice(1)}</span>`;
}

export function accountTable(accounts) {
  return html`<table class="accounts lines" aria-label="Accounts">
    <thead><tr><th>Account<th>Status<th class="wide">Owner<th class="num wide">Available
      <th class="num">Balance</tr></thead>
    <tbody>${accounts.map((each) => html`<tr>
      <td class="with"><a href="#/accounts/${each.account_id}">${elidedId(each.account_id)}</a></td>
      <td class="when">${accountStatus(each)}</td>
      <td class="wide">${each.owner || "–"}</td>
      <td class="num wide ${each.available.startsWith("-") ? "bad" : ""}">${funds(each, "available")}</td>
      <td class="num">${money(each.balance, each.currency)}</td></tr>`)}</tbody></table>`;
}

export function totalsTable(totals) {
  return html`<table aria-label="Totals">
    <thead><tr><th>Currency<th class="num">Positive balances<th class="num">Negative balances
      <th class="num">In transit</tr></thead>
    <tbody>${totals.map((each) => html`<tr><td>${each.currency}</td>
      <td class="num" data-label="Positive">${amount(each.positive)}</td>
      <td class="num" data-label="Negative">${amount(each.negative)}</td>
      <td class="num" data-label="In transit">${amount(each.in_transit)}</td></tr>`)}</tbody></table>`;
}

/** The end of a list: why it is empty, or a button for the next page. */
export function listEnd(list, emptyText) {
  if (list.problem) return html`<p class="note" role="status">${list.feedback}</p>`;
  if (list.items === null) return html`<p class="note">Loading …</p>`;
  const isEmpty = list.items.length === 0;
  const frozen = list.isLong ? html`<p class="note">This list no longer updates, because it has several pages.</p>` : nothing;
  if (list.next === null) return isEmpty ? html`<p class="note">${emptyText}</p>` : frozen;
  return html`${isEmpty ? html`<p class="note">None so far, but there is more to search.</p>` : frozen}
    <button class="quiet" type="button" aria-disabled=${list.isExtending} @click=${() => list.more()}>
      ${isEmpty ? "Keep searching" : "Show more"}</button>`;
}

// The tables of transfers and accounts, which several views show.

import { html, nothing } from "../vendor/lit-html/lit-html.js";
import { money, timestamp } from "./format.js";
import { KINDS, reason } from "./labels.js";

export function outcome({ status, code }) {
  if (status === "completed") return html`<span class="tag good">Completed</span>`;
  if (status === "pending") return html`<span class="tag warn">Pending</span>`;
  return html`<span class="tag bad" title=${code}>${reason(code)}</span>`;
}

/** Return the key of a transfer or transaction as two segments of an address. */
export const paymentKey = (record) => `${(record.transfers?.[0] ?? record).from_account_id}/${record.transaction_id}`;

export const transferAddress = (record) => `#/transfers/${paymentKey(record)}`;

export const holdAddress = (accountId, holdId) => `#/holds/${accountId}/${holdId}`;

/** Return a tag for a `kind`, or nothing for a plain transfer. */
export const kindTag = (kind) => (KINDS[kind] ? html`<span class="tag">${KINDS[kind]}</span>` : nothing);

/** All rows are links to their receipts. */
export function transferTable(label, transfers) {
  return html`<table class="transfers lines" aria-label=${label}>
    <thead><tr><th>Time<th>From<th>To<th class="num">Amount<th class="wide">Reference
      <th class="widest">Transaction<th>Outcome</tr></thead>
    <tbody>${transfers.map(transferRow)}</tbody></table>`;
}

/** A transaction is one row, with a line for each of its transfers. */
function transferRow(record) {
  const lines = (text) => (record.transfers ?? [record]).map((leg, index) => html`<div>${text(leg, index)}</div>`);
  const tag = kindTag((record.refund_of && "refund") || (record.force && "forced")
    || (record.transfers ? "transaction" : record.hold_id && "capture"));
  return html`<tr>
    <td class="when"><a href=${transferAddress(record)}
      aria-label="Receipt of ${record.transaction_id}">${timestamp(record.at)}</a></td>
    <td class="from">${lines((leg) => leg.from_account_id)}</td>
    <td class="to">${lines((leg) => leg.to_account_id)}</td>
    <td class="num">${lines((leg) => money(leg.amount, leg.currency))}</td>
    <td class="wide">${lines((leg, index) => html`${index === 0 ? tag : nothing} ${leg.reference}`)}</td>
    <td class="widest id">${record.transaction_id}</td>
    <td class="last">${outcome(record)}</td></tr>`;
}

export function accountStatus({ status }) {
  if (status === "open") return html`<span class="note">Open</span>`;
  return html`<span class="tag warn">${status === "frozen" ? "Frozen" : "Closed"}</span>`;
}

/** The end of a list: why it is empty, or a button for the next page. */
export function listEnd(list, emptyText) {
  if (list.problem) return html`<p class="note" role="status">${list.feedback}</p>`;
  if (list.items === null) return html`<p class="note">Loading …</p>`;
  if (list.items.length === 0) return html`<p class="note">${emptyText}</p>`;
  if (list.next === null) return nothing;
  return html`<button class="quiet" type="button" @click=${() => list.more()}>Show more</button>`;
}

// The tables of transfers and accounts, which several views show.

import { html, nothing } from "../vendor/lit-html/lit-html.js";
import { money, timestamp } from "./format.js";
import { reason } from "./labels.js";

export function outcome({ status, code }) {
  if (status === "completed") return html`<span class="tag good">Completed</span>`;
  if (status === "pending") return html`<span class="tag warn">Pending</span>`;
  return html`<span class="tag bad" title=${code}>${reason(code)}</span>`;
}

export const transferAddress = ({ from_account_id: payer, transaction_id: id }) =>
  `#/transfers/${payer}/${id}`;

/** All rows are links to their receipts. */
export function transferTable(label, transfers) {
  return html`<table class="transfers lines" aria-label=${label}>
    <thead><tr><th>Time<th>From<th>To<th class="num">Amount<th class="wide">Reference
      <th class="widest">Transaction<th>Outcome</tr></thead>
    <tbody>${transfers.map((each) => html`<tr>
      <td class="when"><a href=${transferAddress(each)}
        aria-label="Receipt of ${each.transaction_id}">${timestamp(each.at)}</a></td>
      <td class="from">${each.from_account_id}</td>
      <td class="to">${each.to_account_id}</td>
      <td class="num">${money(each.amount, each.currency)}</td>
      <td class="wide">${each.reference}</td>
      <td class="widest id">${each.transaction_id}</td>
      <td class="last">${outcome(each)}</td></tr>`)}</tbody></table>`;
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

// The sum of the accounts whose ids have a prefix. All pages are read at one timestamp, so they agree.

import { pagesOf, problemText } from "../api.js";
import { amount, count, sum } from "../parts/format.js";
import { html } from "../vendor/lit-html/lit-html.js";

export class PrefixTotals {
  #prefix;
  #update;
  #at = null; // null before the first reading, and once closed
  #totals = []; // empty until all pages are read, so that no partial sum is shown
  #feedback = "Loading …";

  constructor(prefix, update) {
    this.#prefix = prefix;
    this.#update = update;
  }

  close() {
    this.#at = null;
  }

  /** Sum the balances at a closed timestamp. */
  async read(at) {
    if (at === this.#at) return undefined;
    this.#at = at;
    this.#show("Loading …");
    const isWanted = () => at === this.#at;
    const totals = new Map();
    let read = 0;
    for await (const { ok, body } of pagesOf("/wallet/accounts", { prefix: this.#prefix, at }, isWanted)) {
      if (!ok) return this.#show(problemText(body));
      for (const account of body.accounts) add(totals, account);
      read += body.accounts.length;
      this.#show(`Adding up … ${count(read)} accounts so far`);
    }
    if (!isWanted()) return undefined;
    return this.#show("There were none at that time.", [...totals.keys()].sort().map((each) => totals.get(each)));
  }

  #show(feedback, totals = []) {
    this.#feedback = feedback;
    this.#totals = totals;
    this.#update();
  }

  template() {
    return html`<section class="card totals" aria-labelledby="prefixed">
      <h2 id="prefixed">Accounts that begin with “${this.#prefix}” <span>at the same instant, without money in transit</span></h2>
      ${this.#totals.length > 0 ? table(this.#totals) : html`<p class="note" role="status">${this.#feedback}</p>`}</section>`;
  }
}

function add(totals, { currency, balance }) {
  if (!totals.has(currency)) {
    const zero = balance.replace(/^-?\d+/, "0").replace(/\d/g, "0");
    totals.set(currency, { currency, accounts: 0, positive: zero, negative: zero });
  }
  const total = totals.get(currency);
  const side = balance.startsWith("-") ? "negative" : "positive";
  total[side] = sum(total[side], balance);
  total.accounts += 1;
}

function table(totals) {
  return html`<table aria-labelledby="prefixed">
    <thead><tr><th>Currency<th class="num">Accounts<th class="num">Positive balances<th class="num">Negative balances
      <th class="num">Net</tr></thead>
    <tbody>${totals.map((each) => html`<tr><td>${each.currency}</td>
      <td class="num" data-label="Accounts">${count(each.accounts)}</td>
      <td class="num" data-label="Positive">${amount(each.positive)}</td>
      <td class="num" data-label="Negative">${amount(each.negative)}</td>
      <td class="num" data-label="Net"><b>${amount(sum(each.positive, each.negative))}</b></td></tr>`)}</tbody></table>`;
}

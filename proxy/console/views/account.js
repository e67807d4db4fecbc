// One account: its balance as it changes, its balance over time, its open holds, and its statement.

import { AccountSubscription } from "../account_subscription.js";
import { accountPath, request, problemText, UnreachableError, retryUntilResponse } from "../api.js";
import { BalanceHistory, RANGES, rangeSince } from "../parts/balance_history.js";
import { formDialog } from "../parts/dialog.js";
import { amountField } from "../parts/fields.js";
import { amount, change, timestamp, timestampText, money } from "../parts/format.js";
import { PagedList } from "../parts/paged_list.js";
import { facts } from "../parts/receipts.js";
import { Returns } from "../parts/returns.js";
import { accountStatus, kindTag, listEnd } from "../parts/tables.js";
import { wholeScale } from "../parts/time_chart.js";
import { reason } from "../parts/labels.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";
import { Holds } from "./holds.js";
import { limitFacts, limitFields, Spent, withLimits } from "./limits.js";
import { StatementDownload } from "./statement_download.js";

const FALLBACK_MS = 2000;
const PAGE = 20;

export class AccountView {
  area = "accounts";
  #id;
  #app;
  #account = null; // its newest state
  #isLive = false;
  #problem = null;
  #subscription;
  #statement;
  #balances;
  #returns;
  #holds;
  #spent;
  #download;
  #fallback; // a timer; null once the view is closed
  #past = "Any time, to the millisecond."; // or the result of a lookup
  #changeFeedback = "";

  constructor(app, accountId) {
    this.title = this.#id = accountId;
    this.#app = app;
    this.#subscription = new AccountSubscription(
      accountId, (message) => this.#apply(message), (state) => this.#setState(state));
    this.#balances = new BalanceHistory(accountId, app.update);
    this.#returns = new Returns(accountId, app.update);
    this.#holds = new Holds(app, accountId);
    this.#spent = new Spent(accountId, app.update);
    this.#download = new StatementDownload(accountId, app.update);
    this.#statement = new PagedList(
      (sequence) => `${accountPath(accountId)}/entries?limit=${PAGE}&min_sequence=${sequence}&consistency=stale`,
      "entries", () => this.#onStatementLoaded());
    this.#fallback = setTimeout(() => this.#showLastKnown(), FALLBACK_MS);
  }

  /** Show a stale state if the subscription has sent none, as when NATS has no quorum. */
  async #showLastKnown() {
    const isWanted = () => this.#account === null && this.#fallback !== null;
    const response = await retryUntilResponse(
      () => request("GET", `${accountPath(this.#id)}?consistency=stale`), undefined, isWanted);
    if (!response?.ok || !isWanted()) return;
    this.#account = response.body;
    this.#refreshParts(response.body.sequence);
    this.#app.update();
  }

  /** Reload what live messages don't carry. The lists then include every entry up to a sequence,
   * however many share it. */
  #refreshParts(sequence) {
    this.#statement.refresh(sequence);
    this.#holds.refresh(sequence);
    if (this.#account.spending_limit) this.#spent.refresh(sequence);
  }

  setVisible(isVisible) {
    this.#subscription.want(isVisible && this.#problem === null);
  }

  close() {
    clearTimeout(this.#fallback);
    this.#fallback = null;
    this.#subscription.want(false);
    this.#app.reportState("account", null);
    this.#statement.close();
    this.#holds.close();
    this.#spent.close();
    this.#balances.close();
  }

  #setState(state) {
    if (state !== "up") this.#isLive = false;
    this.#app.reportState("account", state);
    this.#app.update();
  }

  /** Handle a `state` or `change` message. Missed changes arrive before the state. */
  #apply(message) {
    if (message.type === "error") {
      this.#problem = message;
      this.close();
    } else {
      const isAgain = message.type === "state" && this.#account !== null;
      this.#account = { ...this.#account, ...message };
      if (message.type === "state") this.#isLive = true;
      this.#balances.add(message.at, message.balance);
      if (isAgain && this.#balances.range !== null) this.#balances.read(this.#balances.range);
      this.#refreshParts(message.sequence);
    }
    this.#app.update();
  }

  #onStatementLoaded() {
    const { items } = this.#statement;
    if (items !== null) {
      if (this.#balances.range === null) {
        const oldest = items.length > 0 ? Date.parse(items.at(-1).at) : Date.now();
        this.#balances.read(rangeSince(oldest));
      }
      this.#returns.check(items);
    }
    this.#app.update();
  }

  template() {
    if (this.#problem) {
      return html`<h1>${this.#id}</h1><p role="status">${problemText(this.#problem)}</p>
        <p><a href="#/accounts">All accounts</a></p>`;
    }
    if (this.#account === null) return html`<h1>${this.#id}</h1><p class="note">Loading …</p>`;
    const { currency, owner } = this.#account;
    return html`<div class="head">
        <h1>${this.#id} <small>${accountStatus(this.#account)} · ${currency}
          ${owner ? `· owner ${owner}` : ""}</small></h1>
        <div class="row">${this.#download.template()}
          ${this.#app.session.may("operate") ? this.#changeForm() : nothing}</div></div>
      <div class="aside account">${this.#now()}${this.#overTime()}</div>
      ${this.#holds.template()}${this.#entries()}`;
  }

  #now() {
    const { balance, currency, available, held, overdraft_limit: limit } = this.#account;
    const isOverdrawn = available.startsWith("-");
    return html`<section class="card ${this.#isLive ? "" : "stale"}" aria-label="Balance now">
      <h2>Balance now <span>${this.#isLive ? "live" : "last known"}</span></h2>
      <p class="total" aria-live="polite">${amount(balance)} <small>${currency}</small></p>
      ${facts({
        Available: html`<span class=${isOverdrawn ? "bad" : ""}>${amount(available)}</span>`,
        Held: amount(held), "Overdraft limit": amount(limit), ...limitFacts(this.#account, this.#spent.amount),
      })}
      ${isOverdrawn ? html`<p class="note">A forced debit took this account below its limit. It can't spend until
        it has recovered.</p>` : nothing}
      ${this.#app.session.may("transfer") ? html`<p class="actions">
        <a class="button" href="#/new/${this.#id}">Send from here</a></p>` : nothing}</section>`;
  }

  #overTime() {
    const { currency } = this.#account;
    const { range } = this.#balances;
    const { data, balances } = this.#balances.columns();
    const describePoint = (index) =>
      `${timestampText(new Date(data[0][index] * 1000))} · ${money(balances[index], currency)}`;
    return html`<section class="card" aria-label="Balance over time">
      <time-chart .content=${{
        name: "Balance over time", isTitled: true, note: "hover for details", describe: describePoint,
        data, range: wholeScale(data[1]), series: [{ color: "--accent", isStepped: true }],
      }}></time-chart>
      <div class="row">
        <label class="short">Show <select @change=${(event) => this.#balances.read(event.target.value)}>
          ${Object.keys(RANGES).map((name) => html`
            <option .selected=${name === range}>${name}</option>`)}</select></label>
        <label>Balance exactly at <input type="datetime-local" step="0.001"
          @change=${(event) => this.#lookAt(new Date(event.target.value))}></label>
        <output>${this.#past}</output></div></section>`;
  }

  /** Fetch the balance at a point in time. */
  async #lookAt(at) {
    if (Number.isNaN(at.getTime())) return;
    try {
      const response = await request("GET", `${accountPath(this.#id)}?at=${at.toISOString()}`);
      const { balance, currency, sequence, code } = response.body;
      if (response.ok) this.#past = html`<b>${money(balance, currency)}</b> after event ${sequence}`;
      else if (at > new Date()) this.#past = "This time is in the future.";
      else this.#past = code === "account_not_yet_open" ? "Not open yet." : problemText(response.body);
    } catch (error) {
      if (!(error instanceof UnreachableError)) throw error;
      this.#past = `${error.message} Choose the time again.`;
    }
    this.#app.update();
  }

  #entries() {
    const list = this.#statement;
    return html`<section class="card list" aria-labelledby="statement">
      <h2 id="statement">Statement <span class="follows">newest first</span></h2>
      ${list.items?.length ? html`<table class="statement lines" aria-label="Statement">
        <thead><tr><th>Time<th>With<th class="wide">Reference<th class="widest">Transaction
          <th class="num">Amount<th class="num">Balance</tr></thead>
        <tbody>${list.items.map((each) => this.#entry(each))}</tbody></table>` : ""}
      ${listEnd(list, "No entries yet.")}</section>`;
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
      <td class=${tag === nothing ? "wide" : "kind"}>${tag} ${rejection ? nothing : entry.reference}</td>
      <td class="widest id">${id}</td>
      <td class="num ${direction}">${change(entry)}</td>
      <td class="num last">${amount(entry.balance)}</td></tr>`;
  }

  #changeForm() {
    const { overdraft_limit: limit, status, owner } = this.#account;
    return formDialog({
      title: "Change account", button: "Change", feedback: this.#changeFeedback, onSubmit: this.#change,
      onClose: () => this.#showChangeFeedback(""),
      fields: html`
        ${amountField({ label: "Overdraft limit", name: "overdraft_limit", value: limit, like: limit })}
        <label>Status <select name="status">${["open", "frozen", "closed"].map((each) => html`
          <option ?selected=${each === status}>${each}</option>`)}</select></label>
        <label>Owner <input name="owner" maxlength="256" value=${owner}></label>
        ${limitFields(this.#account)}`,
    });
  }

  #change = async (event) => {
    event.preventDefault();
    const body = withLimits(Object.fromEntries(new FormData(event.target)));
    // Sent only once: a change has no idempotency key, so a retry could undo someone else's later change.
    const response = await request("PATCH", accountPath(this.#id), { body }).catch((error) => {
      if (!(error instanceof UnreachableError)) throw error;
    });
    if (!response || response.status === 202) {
      this.#showChangeFeedback("The outcome is unknown. Check the account before you change it again.");
    } else if (response.ok) event.target.closest("dialog").close();
    else this.#showChangeFeedback(problemText(response.body));
  };

  #showChangeFeedback(text) {
    this.#changeFeedback = text;
    this.#app.update();
  }
}

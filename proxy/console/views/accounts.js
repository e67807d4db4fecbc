// All accounts, or those whose ids begin with what is typed into the search field.

import { accountPath, ask, problemText, untilSettled } from "../api.js";
import { formDialog } from "../parts/dialog.js";
import { amountField, currencyField, idField } from "../parts/fields.js";
import { amount, money } from "../parts/format.js";
import { PagedList } from "../parts/paged_list.js";
import { beginningWith } from "../parts/suggestions.js";
import { accountStatus, listEnd } from "../parts/tables.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";

const PAGE = 50;

export class AccountsView {
  title = "Accounts";
  area = "accounts";
  #app;
  #list;
  beginning; // of the ids that are shown
  #says = "";

  constructor(app, beginning = "") {
    this.#app = app;
    this.filter(beginning);
  }

  close() {
    this.#list.close();
  }

  follow() {
    this.#list.follow(this.#app.status.tips);
  }

  /** Show only ids that begin with a text. */
  filter(beginning) {
    this.#list?.close();
    this.beginning = beginning;
    this.#list = new PagedList(
      () => beginningWith(beginning, PAGE), "accounts", this.#app.update);
    this.follow();
  }

  template() {
    const list = this.#list;
    const empty = this.beginning ? "None. Ids are case-sensitive. Transfers have their own search." : "There are no accounts yet.";
    return html`<div class="head"><h1>Accounts</h1>
      ${this.#app.session.may("open") ? this.#form() : nothing}</div>
      <section class="card list" aria-labelledby="all">
        ${this.beginning
          ? html`<h2 id="all">Accounts that begin with “${this.beginning}”
            <a href="#/accounts">All accounts</a></h2>`
          : html`<h2 id="all">All accounts <span>by id</span></h2>`}
        ${list.items?.length ? accountTable(list.items) : ""}
        ${listEnd(list, empty)}</section>`;
  }

  #form() {
    return formDialog({
      title: "Open an account", button: "Open", says: this.#says, onSubmit: this.#open,
      onClose: () => this.#tell(""),
      fields: html`${idField({ label: "Account id", name: "account_id" })}
        ${currencyField()}
        ${this.#app.session.may("issue") ? html`
        ${amountField({ label: "May go below zero by", name: "overdraft_limit", value: "0" })}
        <p class="note">Money enters the wallet through an account that may go below zero, such as a
          bank's. Leave 0 for all others.</p>` : nothing}`,
    });
  }

  #open = async (event) => {
    event.preventDefault();
    const { account_id: accountId, ...body } = Object.fromEntries(new FormData(event.target));
    this.#tell(`Opening ${accountId} …`);
    const answer = await untilSettled(
      () => ask("PUT", accountPath(accountId), { body }), (text) => this.#tell(text));
    if (answer.ok) location.hash = `#/accounts/${accountId}`;
    else this.#tell(this.#whyNot(answer.body, accountId));
  };

  #whyNot(problem, accountId) {
    if (problem.code !== "account_exists") return problemText(problem);
    return html`${problemText(problem)} <a href="#/accounts/${accountId}">Look at ${accountId}</a>`;
  }

  #tell(text) {
    this.#says = text;
    this.#app.update();
  }
}

function accountTable(accounts) {
  return html`<table class="accounts lines" aria-label="Accounts">
    <thead><tr><th>Account<th>Status<th class="wide">Owner<th class="num wide">Available
      <th class="num">Balance</tr></thead>
    <tbody>${accounts.map((each) => html`<tr>
      <td class="with"><a href="#/accounts/${each.account_id}">${each.account_id}</a></td>
      <td class="when">${accountStatus(each)}</td>
      <td class="wide">${each.owner || "–"}</td>
      <td class="num wide">${amount(each.available)}</td>
      <td class="num">${money(each.balance, each.currency)}</td></tr>`)}</tbody></table>`;
}

// All accounts, and the custom assets.

import { accountPath, request, problemText, retryUntilSettled } from "../api.js";
import { formDialog } from "../parts/dialog.js";
import { currencyField, idField, overdraftField } from "../parts/fields.js";
import { decimals, timestamp } from "../parts/format.js";
import { PagedList } from "../parts/paged_list.js";
import { accountTable, listEnd } from "../parts/tables.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";

const PAGE = 50;

export class AccountsView {
  title = "Accounts";
  area = "accounts";
  #app;
  #list;
  #assets;
  #feedback = "";

  constructor(app) {
    this.#app = app;
    this.#assets = new PagedList(() => "/wallet/assets", "assets", app.update);
    this.#assets.refresh("once");
    this.#list = new PagedList(() => `/wallet/accounts?limit=${PAGE}`, "accounts", app.update);
  }

  close() {
    this.#list.close();
    this.#assets.close();
  }

  refresh() {
    this.#list.refresh(this.#app.status.tips);
  }

  template() {
    const list = this.#list;
    return html`<div class="head"><h1>Accounts</h1>
      ${this.#app.session.may("open") ? this.#form() : nothing}</div>
      <section class="card list" aria-labelledby="all">
        <h2 id="all">All accounts <span>by id</span></h2>
        ${list.items?.length ? accountTable(list.items) : ""}
        ${listEnd(list, "There are no accounts yet.")}</section>
      ${this.#assets.items?.length ? assetTable(this.#assets.items) : nothing}`;
  }

  #form() {
    return formDialog({
      title: "Open an account", button: "Open", feedback: this.#feedback, onSubmit: this.#open,
      onClose: () => this.#showFeedback(""),
      fields: html`${idField({ label: "Account id", name: "account_id" })}
        ${currencyField()}
        ${this.#app.session.may("issue") ? html`
        ${overdraftField("0")}
        <p class="note">Money enters the wallet through an account that may go below zero, such as a
          bank's. Enter <code>unlimited</code> for that one, and leave 0 for all others.</p>` : nothing}`,
    });
  }

  #open = async (event) => {
    event.preventDefault();
    const { account_id: accountId, ...body } = Object.fromEntries(new FormData(event.target));
    this.#showFeedback(`Opening ${accountId} …`);
    const response = await retryUntilSettled(
      () => request("PUT", accountPath(accountId), { body }), (text) => this.#showFeedback(text));
    if (response.ok) location.hash = `#/accounts/${accountId}`;
    else this.#showFeedback(this.#whyNot(response.body, accountId));
  };

  #whyNot(problem, accountId) {
    if (problem.code !== "account_exists") return problemText(problem);
    return html`${problemText(problem)} <a href="#/accounts/${accountId}">Look at ${accountId}</a>`;
  }

  #showFeedback(text) {
    this.#feedback = text;
    this.#app.update();
  }
}

function assetTable(assets) {
  return html`<section class="card" aria-labelledby="assets">
    <h2 id="assets">Custom assets <span>use the code as a currency</span></h2>
    <table aria-labelledby="assets">
      <thead><tr><th>Code<th>Precision<th class="num">Defined</tr></thead>
      <tbody>${assets.map((each) => html`<tr><td>${each.code}</td><td>${decimals(each.decimals)}</td>
        <td class="num">${timestamp(each.defined_at)}</td></tr>`)}</tbody></table></section>`;
}

// The totals of all accounts and of those with a prefix, now or at the end of a day in the browser's time zone.

import { idField } from "../parts/fields.js";
import { endOf, exactTimestamp, TIME_ZONE, today } from "../parts/format.js";
import { PagedList } from "../parts/paged_list.js";
import { listEnd, totalsTable } from "../parts/tables.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";
import { PrefixTotals } from "./prefix_totals.js";

export class TotalsView {
  title = "Totals";
  area = "totals";
  #status;
  #day;
  #end; // of that day; empty for now
  #prefix;
  #prefixed; // null without a prefix
  #list;

  constructor({ status, update }, day = "", prefix = "") {
    this.#status = status;
    this.#day = /^\d{4}-\d\d-\d\d$/.test(day) ? day : ""; // the address may be typed by hand
    this.#end = endOf(this.#day);
    this.#prefix = prefix;
    this.#prefixed = prefix ? new PrefixTotals(prefix, update) : null;
    this.#list = new PagedList(() => `/wallet/totals${this.#end && `?at=${this.#end}`}`, "totals", () => {
      if (this.#list.page) this.#prefixed?.read(this.#list.page.at);
      update();
    });
  }

  close() {
    this.#prefixed?.close();
    this.#list.close();
  }

  refresh() {
    if (this.#prefixed && this.#list.page) return; // reading all its accounts is too costly to repeat unasked
    this.#list.refresh(this.#end || this.#prefix || this.#status.tips);
  }

  template() {
    const list = this.#list;
    return html`<h1>Totals</h1>
      <section class="card totals" aria-label="Totals">
        <form class="row filters" aria-label="Filters" autocomplete="off" @submit=${this.#show}>
          <label class="day">At the end of <input name="day" type="date" value=${this.#day} min="1970-01-02" max=${today()}></label>
          ${idField({ label: "Sum ids that begin with", name: "prefix", value: this.#prefix, ifEmpty: "such as customer-" })}
          <button class="quiet">Show</button></form>
        ${list.page ? html`<h2>${exactTimestamp(list.page.at)} <span>each line adds up to zero</span></h2>` : nothing}
        ${list.items?.length ? totalsTable(list.items) : listEnd(list, "No account had been opened by then.")}</section>
      ${list.page ? this.#prefixed?.template() : nothing}
      <p class="note">Days are in ${TIME_ZONE}. Choose today, or no day, for the totals now. Those of a past day
        never change.</p>`;
  }

  #show = (event) => {
    event.preventDefault();
    const { day, prefix } = Object.fromEntries(new FormData(event.target));
    const isSame = day === this.#day && prefix === this.#prefix;
    if (isSame) this.#list.refresh(Date.now()); // only the scope monitor brings live updates
    else location.hash = prefix ? `#/totals/${day || "now"}/${prefix}` : `#/totals/${day}`;
  };
}

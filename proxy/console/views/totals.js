// The totals of all accounts, now or at the end of a day in the browser's time zone.

import { endOf, exactTimestamp, TIME_ZONE, today } from "../parts/format.js";
import { PagedList } from "../parts/paged_list.js";
import { listEnd, totalsTable } from "../parts/tables.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";

export class TotalsView {
  title = "Totals";
  area = "totals";
  #status;
  #day;
  #end; // of that day; empty for now
  #list;

  constructor({ status, update }, day = "") {
    this.#status = status;
    this.#day = /^\d{4}-\d\d-\d\d$/.test(day) ? day : ""; // the address may be typed by hand
    this.#end = endOf(this.#day);
    this.#list = new PagedList(() => `/wallet/totals${this.#end && `?at=${this.#end}`}`, "totals", update);
  }

  close() {
    this.#list.close();
  }

  refresh() {
    this.#list.refresh(this.#end || this.#status.tips);
  }

  template() {
    const list = this.#list;
    return html`<h1>Totals</h1>
      <section class="card totals" aria-label="Totals">
        <form class="row filters" aria-label="Date" @submit=${this.#show}>
          <label>At the end of <input name="day" type="date" value=${this.#day} min="1970-01-02" max=${today()}></label>
          <button class="quiet">Show</button></form>
        ${list.page ? html`<h2>${exactTimestamp(list.page.at)} <span>each line adds up to zero</span></h2>` : nothing}
        ${list.items?.length ? totalsTable(list.items) : listEnd(list, "No account had been opened by then.")}</section>
      <p class="note">Days are in ${TIME_ZONE}. Choose today, or no day, for the totals now. Those of a past day
        never change.</p>`;
  }

  #show = (event) => {
    event.preventDefault();
    const { value } = event.target.day;
    if (value === this.#day) this.#list.refresh(Date.now()); // only the scope monitor brings live updates
    else location.hash = `#/totals/${value}`;
  };
}

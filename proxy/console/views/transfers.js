// All transfers, newest first.

import { count } from "../parts/format.js";
import { unfinishedIn } from "../parts/health.js";
import { PagedList } from "../parts/paged_list.js";
import { listEnd, transferTable } from "../parts/tables.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";

const PAGE = 25;

export class TransfersView {
  title = "Transfers";
  area = "transfers";
  #status;
  #list;

  constructor({ status, update }) {
    this.#status = status;
    this.#list = new PagedList(() => `/wallet/transfers?limit=${PAGE}`, "transfers", update);
  }

  close() {
    this.#list.close();
  }

  refresh() {
    this.#list.refresh(this.#status.tips);
  }

  template() {
    const list = this.#list;
    return html`<h1>Transfers</h1>
      <section class="card list" aria-labelledby="all">
        <h2 id="all">All transfers <span class="follows">newest first</span>
          ${unfinishedLink(this.#status.report)}</h2>
        ${list.items?.length ? transferTable("All transfers", list.items) : ""}
        ${listEnd(list, "None yet.")}</section>`;
  }
}

/** Unfinished transfers are not in the list yet. */
function unfinishedLink(report) {
  return report ? html`<a href="#/system">Unfinished: ${count(unfinishedIn(report))}</a>` : nothing;
}

// The operator's view: partitions with their hash chains, coordinators, groups and unfinished transfers.

import { count, duration, money, timestamp } from "../parts/format.js";
import { healthLine, unfinishedIn } from "../parts/health.js";
import { PagedList } from "../parts/paged_list.js";
import { transferAddress } from "../parts/tables.js";
import { stepLabel, PROTOCOLS } from "../parts/labels.js";
import { html, nothing } from "../vendor/lit-html/lit-html.js";

export class SystemView {
  title = "System";
  area = "system";
  #status;
  #unfinished = null; // the oldest unfinished transfers, for those who may see all

  constructor({ status, session, update }) {
    this.#status = status;
    if (session.may("every-account")) {
      const path = "/wallet/transfers/unfinished?limit=20";
      this.#unfinished = new PagedList(() => path, "transfers", update);
    }
  }

  close() {
    this.#unfinished?.close();
  }

  refresh() {
    this.#unfinished?.refresh(this.#status.report?.at);
  }

  template() {
    const { report, isLive } = this.#status;
    return html`<div class="view ${isLive || report === null ? "" : "stale"}">
      ${healthLine(this.#status)}
      ${report ? this.#parts(report) : nothing}</div>`;
  }

  #parts(report) {
    return html`
      ${card("Partitions", "one writer leads each, and readers consume its journal", ["Partition", "Leader",
        "Standbys", "#Epoch", "#Event", "Reader", "#Read to", "#Lag", "#Stored to", "Chain"],
      report.partitions.flatMap(partitionRows))}
      ${card("Coordinators", "they drive some cross-partition transfers", ["Coordinator", "Leader",
        "Standbys", "#Epoch", "#Event", "#In progress"], report.coordinators.map((each) => [
        each.name, each.writer, each.standbys.join(", ") || "none", count(each.epoch),
        count(each.sequence), count(each.unfinished)]))}
      ${card("Groups", "each serves some of the partitions", ["Serves", "Writers", "Readers"],
        report.groups.map((each) => [each.serves, each.writers.join(", ") || bad("none"),
          each.readers.join(", ") || bad("none")]))}
      ${unfinishedCard(report, this.#unfinished)}`;
  }
}

/** A table in a card, or `empty` if it has no rows. Headings that start with `#` mark numeric columns. */
function card(title, note, heads, rows, empty = "None.") {
  const isNumber = heads.map((head) => head.startsWith("#"));
  return html`<section class="card" aria-label=${title}><h2>${title} <span>${note}</span></h2>
    ${rows.length === 0 ? html`<p class="note">${empty}</p>` : html`
    <div class="scroll" tabindex="0" role="region" aria-label="${title}, table"><table>
      <thead><tr>${heads.map((head, index) => html`
        <th class=${isNumber[index] ? "num" : ""}>${head.replace("#", "")}</th>`)}</tr></thead>
      <tbody>${rows.map((cells) => html`<tr>${cells.map((cell, index) => html`
        <td class=${isNumber[index] ? "num" : ""}>${cell}</td>`)}</tr>`)}</tbody>
    </table></div>`}</section>`;
}

const bad = (text) => html`<span class="bad">${text}</span>`;

/** Return one row for each reader, with its lag and chain. */
function partitionRows({ partition, writer, standbys, readers }) {
  const lead = [partition, writer?.id ?? bad("none"), standbys.join(", ") || "none",
    writer ? count(writer.epoch) : "–", writer ? count(writer.sequence) : "–"];
  if (readers.length === 0) return [[...lead, bad("none"), "–", "–", "–", "–"]];
  return readers.map((reader) => [...lead, reader.id, count(reader.sequence),
    writer ? count(Math.max(0, writer.sequence - reader.sequence)) : "–",
    count(reader.stored_sequence), html`<span class="chain">${chain(writer, reader)}</span>`]);
}

/** Compare the chains of writer and reader if both are at the same sequence. */
function chain(writer, reader) {
  const dropped = reader.unchained_frames;
  const at = `at ${reader.tip_hash.slice(0, 8)}`
    + (dropped ? `, ${count(dropped)} frames dropped that did not chain` : "");
  if (writer?.sequence !== reader.sequence) return `catching up, ${at}`;
  if (writer.tip_hash === reader.tip_hash) return `intact, ${at}`;
  return bad(`writer at ${writer.tip_hash.slice(0, 8)}, reader ${at}: they differ`);
}

function unfinishedCard(report, list) {
  const all = unfinishedIn(report);
  const transfers = list?.items ?? [];
  const note = all === 0 ? "" : `${count(all)} in all${transfers.length ? ", the oldest first" : ""}`;
  return card("Unfinished transfers", note, ["Started", "#Age", "From", "To", "#Amount", "Last step",
    "Commit protocol"], transfers.map((each) => [
    html`<a href=${transferAddress(each)}>${timestamp(each.started_at)}</a>`, duration(each.age_ms),
    each.from_account_id, each.to_account_id, money(each.amount, each.currency),
    stepLabel({ name: each.last_step }, each.coordination), PROTOCOLS[each.coordination]]),
  whyEmpty(report, list));
}

function whyEmpty(report, list) {
  if (!list) return "Not shown: your key lacks the scope every-account.";
  if (report.partitions.some((each) => each.readers.length === 0)) {
    return "Not shown: a partition has no reader.";
  }
  return list.items === null || unfinishedIn(report) > 0 ? "Loading …" : "None.";
}

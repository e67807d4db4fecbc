// A transfer's timeline: its two branches, and bars for the stages of its request and for its steps.

import { change, duration } from "../parts/format.js";
import { stepLabel } from "../parts/labels.js";
import { html } from "../vendor/lit-html/lit-html.js";

/** The stages that the wallet measures, in their order. */
const STAGES = {
  batch: ["Received", "by the proxy, until its frame left for the queue"],
  resend: ["Resent", "because the first copy got no result"],
  queue: ["Queued", "until the writer took it"],
  decide: ["Decided", "by the writer"],
  append: ["Stored", "on disk in the journal, and delivered to a reader"],
  project: ["Readable", "applied by a reader"],
  settle: ["Settled", "with the other partition"],
  push: ["Reported", "from the reader back to the proxy"],
  wallet: ["Decided, stored, readable", "together, because the machines' clocks disagree"],
  respond: ["Responded", "by the proxy"],
};

const UNMOVED = { rejected: "unchanged", pending: "no outcome yet" };

/** Return the debit and credit branches. */
export function branches(transfer) {
  const { from_account_id: payer, to_account_id: payee, partition, to_partition: other } = transfer;
  const branch = (text, direction) => html`<div><dt>${text}</dt><dd>${UNMOVED[transfer.status]
    ?? `${change({ ...transfer, direction })} ${transfer.currency}`}</dd></div>`;
  return html`<dl>${branch(`Payer ${payer}, partition ${partition}`, "debit")}
    ${branch(`Payee ${payee}, partition ${other}`, "credit")}</dl>`;
}

/** Return bars for the request that sent a transfer. */
export function stageBars({ headers, elapsedMs }) {
  const durations = timesOf(headers.get("Server-Timing"));
  const names = Object.keys(STAGES).filter((name) => name in durations
    && (name !== "wallet" || durations.queue === undefined));
  let from = 0;
  const stages = names.map((name) => {
    const [words, title] = STAGES[name];
    const ms = durations[name];
    from += ms;
    return { words, title, from: from - ms, ms };
  });
  const times = `${duration(durations.total)}, including the network ${duration(elapsedMs)}`;
  return bars(`Stages of the request: ${times}`, stages, durations.total);
}

/** Return bars for the steps of a cross-partition transfer, each measured from the previous one. The
 * first step has no duration. */
export function stepBars({ steps, coordination }) {
  const times = steps.map((each) => Date.parse(each.at) - Date.parse(steps[0].at));
  const all = times.at(-1);
  return bars(`Cross-partition steps: ${duration(all)}`, steps.map((each, index) => ({
    words: html`${stepLabel(each, coordination)} <small>partition ${each.partition}</small>`,
    title: each.name, from: times[index - 1], ms: times[index] - times[index - 1],
  })), all);
}

function bars(label, rows, all) {
  const share = (ms) => `${(100 * ms / (all || 1)).toFixed(2)}%`;
  return html`<h3>${label}</h3>
    <ol class="bars">${rows.map(({ words, title, from, ms }) => html`
      <li title=${title}><span>${words}</span>
        ${from === undefined ? html`<span></span>` : html`<span class="bar" aria-hidden="true">
          <i .style=${`left: min(${share(from)}, 100% - 3px); width: ${share(ms)}`}></i></span>`}
        <span class="num">${from === undefined ? "start" : duration(ms)}</span></li>`)}</ol>`;
}

/** Return the header `Server-Timing` as milliseconds by name. */
function timesOf(header) {
  const found = header.matchAll(/(\w+);dur=([0-9.-]+)/g);
  return Object.fromEntries([...found].map(([, name, ms]) => [name, Number(ms)]));
}

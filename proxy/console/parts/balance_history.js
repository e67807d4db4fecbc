// An account's balance over time, as chart points. Floats are used only for plotting; displayed amounts
// stay strings.

import { accountPath, request, UnreachableError } from "../api.js";
import { walletNow } from "./wallet_clock.js";

const ENTRIES_MAX = 500;
const SAMPLES = 60;
const POINTS_MAX = 2000; // with more, every second point is dropped

export const RANGES = {
  "1 minute": 60_000, "1 hour": 3_600_000, "1 day": 86_400_000, "30 days": 2_592_000_000,
  "1 year": 31_536_000_000, "10 years": 315_360_000_000,
};

/** Return the name of the shortest range that includes `atMs`. */
export function rangeSince(atMs) {
  return Object.keys(RANGES).find((name) => RANGES[name] > walletNow() - atMs) ?? "10 years";
}

export class BalanceHistory {
  range = null; // its name
  #accountId;
  #onChange;
  #points = []; // times in ms and balances
  #reading = null;

  constructor(accountId, onChange) {
    this.#accountId = accountId;
    this.#onChange = onChange;
  }

  /** Load the balances for a range that ends now. A newer call cancels an older one. */
  async read(range) {
    this.range = range;
    this.close();
    const { signal } = this.#reading = new AbortController();
    try {
      const points = await this.#pointsSince(walletNow() - RANGES[range], RANGES[range], signal);
      const newest = points.at(-1)?.[0] ?? 0;
      this.#points = [...points, ...this.#points.filter(([at]) => at > newest)];
      this.#onChange();
    } catch (error) {
      if (!signal.aborted && !(error instanceof UnreachableError)) throw error;
    }
  }

  close() {
    this.#reading?.abort();
  }

  /** Append a live balance. */
  add(at, balance) {
    this.#points.push([Date.parse(at), balance]);
    if (this.#points.length > POINTS_MAX) this.#points = this.#points.filter((_, index) => index % 2);
  }

  /** Return columns for a chart, up to now, and the balance of each point. */
  columns() {
    if (this.range === null) return { data: [[], []], balances: [] };
    const now = walletNow();
    const from = now - RANGES[this.range];
    const first = Math.max(this.#points.findLastIndex(([at]) => at <= from), 0);
    const shown = this.#points.slice(first).map(([at, balance]) => [Math.max(at, from), balance]);
    const last = shown.at(-1);
    if (last) shown.push([Math.max(now, last[0]), last[1]]);
    return {
      data: [shown.map(([at]) => at / 1000), shown.map(([, balance]) => Number(balance))],
      balances: shown.map(([, balance]) => balance),
    };
  }

  /** Return every change, and the one before them. If there are too many, return samples. */
  async #pointsSince(fromMs, lastsMs, signal) {
    const path = `${accountPath(this.#accountId)}/entries?limit=${ENTRIES_MAX}`;
    const { ok: isKnown, body } = await request("GET", path, { signal });
    if (!isKnown) return [];
    // A transaction's entries share a sequence, and only the newest has a balance that the account ever had.
    const states = body.entries.filter((each, index) => each.sequence !== body.entries[index - 1]?.sequence);
    const changes = states.map((each) => [Date.parse(each.at), each.balance]).reverse();
    if (body.next_page_token === null) return changes;
    const before = changes.findLastIndex(([at]) => at <= fromMs);
    if (before >= 0) return [[fromMs, changes[before][1]], ...changes.slice(before + 1)];
    const timestamps = Array.from({ length: SAMPLES }, (_, index) => fromMs + index * lastsMs / SAMPLES);
    return (await Promise.all(timestamps.map((at) => this.#balanceAt(at, signal)))).flat();
  }

  /** Return one point, or none if the account was not open then. */
  async #balanceAt(atMs, signal) {
    const at = new Date(atMs).toISOString();
    const response = await request("GET", `${accountPath(this.#accountId)}?at=${at}`, { signal });
    return response.ok ? [[atMs, response.body.balance]] : [];
  }
}

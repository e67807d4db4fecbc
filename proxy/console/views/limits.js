// An account's maximum balance and spending limit: how they are shown, and the fields that change them.

import { accountPath, request, retryUntilResponse } from "../api.js";
import { amountField } from "../parts/fields.js";
import { amount } from "../parts/format.js";
import { html } from "../vendor/lit-html/lit-html.js";

const BETWEEN_MS = 1000; // people can't read numbers that change faster
const WINDOWS = { day: "today", month: "this month" };

/** What an account has spent of its limit, which live messages don't say. */
export class Spent {
  amount = null;
  #path;
  #onChange;
  #wanted = null; // a sequence that is yet to be read
  #isReading = false;
  #isOpen = true;

  constructor(accountId, onChange) {
    this.#path = accountPath(accountId);
    this.#onChange = onChange;
  }

  close() {
    this.#isOpen = false;
  }

  /** Read it as of a sequence of the account's partition, or later. */
  async refresh(sequence) {
    this.#wanted = sequence;
    if (this.#isReading) return;
    this.#isReading = true;
    while (this.#isOpen && this.#wanted !== null) {
      const path = `${this.#path}?min_sequence=${this.#wanted}&consistency=stale`;
      this.#wanted = null;
      const response = await retryUntilResponse(() => request("GET", path), undefined, () => this.#isOpen);
      this.amount = response?.body.spent ?? null;
      this.#onChange();
      await new Promise((done) => setTimeout(done, BETWEEN_MS));
    }
    this.#isReading = false;
  }
}

/** Return the limits that are set, by their names. */
export function limitFacts({ max_balance: max, spending_limit: limit }, spent) {
  return {
    ...(max && { "Maximum balance": amount(max) }),
    ...(limit && {
      "Spending limit": `${amount(limit.amount)} a ${limit.per}`,
      [`Spent ${WINDOWS[limit.per]} (UTC)`]: spent ? amount(spent) : "…",
    }),
  };
}

export function limitFields({ max_balance: max, spending_limit: limit, balance: like }) {
  return html`${amountField({ label: "Maximum balance", name: "max_balance", value: max ?? "", like, ifEmpty: "none" })}
    <div class="row">
      ${amountField({ label: "Spending limit", name: "spending", value: limit?.amount, like, ifEmpty: "none" })}
      <label class="short">Per <select name="per">${Object.keys(WINDOWS).map((each) => html`
        <option ?selected=${each === (limit?.per ?? "day")}>${each}</option>`)}</select></label></div>
    <p class="note">Leave either empty for no limit. Days and months are in UTC, and switching between them
      restarts the count.</p>`;
}

/** Return a form's values with those of `limitFields` as the API takes them. */
export function withLimits({ max_balance: max, spending, per, ...others }) {
  return { ...others, max_balance: max || null, spending_limit: spending ? { amount: spending, per } : null };
}

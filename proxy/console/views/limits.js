// An account's maximum balance and spending limit: how they are shown, and the fields that change them.

import { amountField } from "../parts/fields.js";
import { amount } from "../parts/format.js";
import { html } from "../vendor/lit-html/lit-html.js";

const WINDOWS = { day: "today", month: "this month" };

/** Return the limits that are set, by their names. */
export function limitFacts({ max_balance: max, spending_limit: limit }, spent) {
  return {
    ...(max && { "Maximum balance": amount(max) }),
    ...(limit && {
      "Spending limit": `${amount(limit.amount)} a ${limit.per}`,
      [`Spent ${WINDOWS[limit.per]} (UTC${limit.utc_offset ?? ""})`]: spent ? amount(spent) : "…",
    }),
  };
}

export function limitFields({ max_balance: max, spending_limit: limit, balance: like }) {
  return html`${amountField({ label: "Maximum balance", name: "max_balance", value: max ?? "", like, ifEmpty: "none" })}
    <div class="row">
      ${amountField({ label: "Spending limit", name: "spending", value: limit?.amount, like, ifEmpty: "none" })}
      <label class="short">Per <select name="per">${Object.keys(WINDOWS).map((each) => html`
        <option ?selected=${each === (limit?.per ?? "day")}>${each}</option>`)}</select></label></div>
    <p class="note">Leave either empty for no limit. Switching between day and month restarts the count.</p>
    <label>UTC offset <input name="utc_offset" placeholder="+00:00" value=${limit?.utc_offset ?? ""}></label>
    <p class="note">Days and months begin at midnight at this offset, such as +09:00 for Seoul.</p>`;
}

/** Return a form's values with those of `limitFields` as the API takes them. */
export function withLimits({ max_balance: max, spending, per, utc_offset: offset, ...others }, account) {
  const limit = { amount: spending, per };
  // The API keeps an omitted offset, so a field that was emptied has to name UTC.
  if (offset || account.spending_limit?.utc_offset) limit.utc_offset = offset || "+00:00";
  return { ...others, max_balance: max || null, spending_limit: spending ? limit : null };
}

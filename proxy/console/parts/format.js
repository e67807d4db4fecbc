// Display formatting. Amounts are strings and stay strings: no float ever holds money.

import { html } from "../vendor/lit-html/lit-html.js";

const MINUS = "\u2212";

/** Group the digits of an amount. */
export function amount(text) {
  const [whole, ...cents] = text.replace("-", MINUS).split(".");
  return [whole.replace(/\B(?=(\d{3})+$)/g, ","), ...cents].join(".");
}

export const money = (text, currency) => `${amount(text)} ${currency}`;

const LARGEST_MINOR = "9223372036854775807";

/** Return whether an account has the largest overdraft limit, which a request calls `unlimited`. */
export const isUnlimited = (account) => account.overdraft_limit.replace(".", "") === LARGEST_MINOR;

/** Format an account's `available` or `overdraft_limit`. */
export const funds = (account, field) => (isUnlimited(account) ? "Unlimited" : amount(account[field]));

/** Return a text with amounts for a `.total`, in a size at which its longest word fits on one line. */
export function fitted(text) {
  const length = Math.max(...text.split(" ").map((word) => word.length));
  return html`<span .style=${`--length: ${length}`}>${text}</span>`;
}

export const isZero = (text) => !/[1-9]/.test(text);

/** Add signed amounts exactly. The result has as many decimals as the most precise of them. */
export function sum(...texts) {
  const parts = texts.map((text) => text.split("."));
  const places = Math.max(...parts.map(([, fraction = ""]) => fraction.length));
  const minor = parts.reduce((total, [whole, fraction = ""]) => total + BigInt(whole + fraction.padEnd(places, "0")), 0n);
  const digits = String(minor).replace("-", "").padStart(places + 1, "0");
  return (minor < 0n ? "-" : "") + (places ? `${digits.slice(0, -places)}.${digits.slice(-places)}` : digits);
}

/** Return a signed amount, as a statement shows it. */
export function change({ direction, amount: text }) {
  return (direction === "debit" ? MINUS : "+") + amount(text);
}

export const decimals = (places) => (places === 1 ? "1 decimal" : `${places} decimals`);

export const count = (value) => value.toLocaleString("en");

/** Format numbers compactly for a chart axis. */
export function short(values) {
  const notation = values.every((each) => Math.abs(each) < 10_000) ? "standard" : "compact";
  return values.map((each) => each.toLocaleString("en", { notation, maximumFractionDigits: 3 }).replace("-", MINUS));
}

/** Format a rate per second. */
export const rate = (value) => (value < 1 && value > 0 ? value.toFixed(1) : count(Math.round(value)));

/** Return a duration with its unit. */
export function duration(ms) {
  if (ms >= 120_000) return `${count(Math.round(ms / 60_000))} min`;
  if (ms >= 1000) return `${(ms / 1000).toFixed(1)} s`;
  return `${ms < 10 && ms % 1 ? ms.toFixed(1) : Math.round(ms)} ms`;
}

/** The browser's time zone, in which all times are shown and entered. */
export const TIME_ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;

const OFFSET = new Intl.DateTimeFormat("en", { timeZoneName: "shortOffset" });
const offset = (date) => OFFSET.formatToParts(date).at(-1).value.replace("GMT", "UTC").replace(/\+0$/, "");

/** Return the local midnight that begins a day (YYYY-MM-DD), or one that is `daysLater`. */
export function midnight(day, daysLater = 0) {
  const [year, month, date] = day.split("-").map(Number);
  return new Date(year, month - 1, date + daysLater);
}

export function today() {
  const now = new Date();
  return new Date(now - now.getTimezoneOffset() * 60_000).toISOString().slice(0, 10);
}

/** Return the last millisecond of a past local day as a timestamp. For no day or any other, return "". */
export const endOf = (day) => (day && day < today() ? new Date(midnight(day, 1) - 1).toISOString() : "");

/** Turn the local days `from` and `until` among a form's values into timestamps, and drop empty values. */
export function queryOf({ from, until, ...others }) {
  const values = { ...others, from: from && midnight(from).toISOString(), until: endOf(until) };
  return Object.fromEntries(Object.entries(values).filter(([, value]) => value));
}

const CLOCK = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" }); // slow to make
export const clock = (date) => CLOCK.format(date);

const exactClock = (date) => `${clock(date)}.${String(date.getMilliseconds()).padStart(3, "0")}`;

const day = (date, year) => date.toLocaleDateString("en-GB", { day: "numeric", month: "short", year });

/** Format a timestamp in local time: with milliseconds if it is today, otherwise with its date. */
export function timestampText(date) {
  const now = new Date();
  if (date.toDateString() === now.toDateString()) return exactClock(date);
  const year = date.getFullYear() === now.getFullYear() ? undefined : "numeric";
  return `${day(date, year)}, ${clock(date)}`;
}

export function timestamp(text) {
  const at = new Date(text);
  return html`<time datetime=${text} title=${text}>${timestampText(at)}</time>`;
}

/** Return a link that shows a timestamp. Its accessible name adds `purpose`, and keeps the visible
 * text, which users of voice control say. */
export function timestampLink(text, address, purpose) {
  return html`<a href=${address} aria-label="${timestampText(new Date(text))}, ${purpose}">${timestamp(text)}</a>`;
}

/** Format a timestamp with its date, milliseconds and offset from UTC. */
export function exactTimestamp(text) {
  const at = new Date(text);
  return html`<time datetime=${text} title=${text}>${day(at, "numeric")}, ${exactClock(at)} ${offset(at)}</time>`;
}

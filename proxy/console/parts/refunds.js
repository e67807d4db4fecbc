// What has been refunded of a payment, and what is left.

import { request, retryUntilResponse, transferPath } from "../api.js";
import { isZero, sum } from "./format.js";

/** Return whether the user's key may make refunds, and void holds. */
export const mayRefund = (session) => session.may("refund") || session.may("transfer");

/** Return a record's `amount` and what is `refunded` of it for each pair of accounts, with what is `left`.
 * Only a completed payment that is not a refund has any. */
export function refundsOf(record) {
  if (isLegacyRefund(record)) return [];
  const pairs = record.refunds ?? (record.refunded ? [record] : []);
  return pairs.map((each) => ({ ...each, left: sum(each.amount, `-${each.refunded}`) }));
}

/** Return the pairs of accounts between which something is left to refund. */
export const refundable = (record) => refundsOf(record).filter((each) => !isZero(each.left));

// The console of release 1.0 refunded in full with a plain transfer, which the ledger doesn't count as a
// refund. It derived that transfer's id from the payment, and numbered its attempts.

export const isLegacyRefund = (record) => /^refund-[0-9a-f]{32}-\d+$/.test(record.transaction_id);

/** 128-bit FNV-1a of an ASCII text, in hexadecimal. */
function hash(text) {
  const step = (sum, letter) => BigInt.asUintN(128, (sum ^ BigInt(letter.charCodeAt(0))) * (2n ** 88n + 0x13bn));
  return [...text].reduce(step, 0x6c62272e07bb014262b821756295c58dn).toString(16).padStart(32, "0");
}

/** Return the record of such a refund of a payment, or null if the user can see none. */
export async function findLegacyRefund({ from_account_id: payer, transaction_id: id }, payee) {
  for (let attempt = 1; ; attempt += 1) {
    const path = transferPath({ from_account_id: payee, transaction_id: `refund-${hash(`${payer}/${id}`)}-${attempt}` });
    const { ok, body } = await retryUntilResponse(() => request("GET", path));
    if (!ok) return null;
    if (body.status !== "rejected") return body;
  }
}

/** `Attempts.refund` returns credit first, once for each claim. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { Attempts } from "ewallet-client";

import { WALLET_URL, balanceOf, clientOf, twoAccounts, wallet } from "./wallet.js";

const attempts = new Attempts(new Uint8Array([1]));

/** Pay 10: 4 and 3 from two sources, and 3 in cash. `books` has their balances, in that order. */
async function order() {
  const { payer, payee, route } = await twoAccounts();
  const sources = [`${payer}@first`, `${payer}@last`] as const;
  await wallet.openAccount(sources[0], { currency: "USD", overdraft_limit: "4" });
  await wallet.openAccount(sources[1], { currency: "USD", overdraft_limit: "3" });
  const transfers = [{ ...route, amount: "10" }];
  await wallet.transaction({ transaction_id: "order", transfers, draw_from: [...sources] });

  function refund(claimId: string, amount: string, client = wallet, transaction_id = "order") {
    const leg = { from_account_id: payee, to_account_id: payer, amount, currency: "USD" };
    const refund_of = { from_account_id: payer, transaction_id };
    return attempts.refund(client, { transfers: [leg], refund_of }, claimId);
  }
  return { refund, books: () => Promise.all([...sources, payer].map(balanceOf)) };
}

/** Return a client whose first write is sent only after `rival` has run. */
function overtakenBy(rival: () => Promise<unknown>) {
  let overtaken: Promise<unknown> | undefined;
  return clientOf(WALLET_URL, {
    async fetch(url, init) {
      if (init.method === "POST") await (overtaken ??= rival());
      return fetch(url, init);
    },
  });
}

test("the last source is refunded first, and a repeat replays after later refunds", async () => {
  const { refund, books } = await order();
  await refund("a", "3.5");
  assert.deepEqual(await books(), ["-3.50", "0.00", "-3.00"]);
  await refund("b", "4");
  assert.equal((await refund("a", "3.50")).replayed, true);
  await assert.rejects(refund("a", "1"), { code: "idempotency_conflict" });
  await assert.rejects(refund("c", "2.51"), { code: "refund_exceeded" });
  await assert.rejects(refund("c", "0.001"), { code: "invalid_request" });
  await assert.rejects(refund("c", "1", wallet, "missing"), { code: "original_not_found" });
  assert.deepEqual(await books(), ["0.00", "0.00", "-2.50"]);
});

for (const rivals of [["b"], ["b", "a"]]) {
  test(`claim a is refunded once if ${rivals.join(" and ")} came first`, async () => {
    const { refund, books } = await order();
    const slow = overtakenBy(async () => {
      for (const claimId of rivals) await refund(claimId, "4");
    });
    await refund("a", "4", slow);
    assert.deepEqual(await books(), ["0.00", "0.00", "-2.00"]);
  });
}

test("a refund is computed again after another worker's pending attempt fails", async () => {
  const { refund, books } = await order();
  const secondId = await attempts.id("refund", "a", 2);
  let writes = 0;
  let pendingRecords = 0;
  const racing = clientOf(WALLET_URL, {
    async fetch(url, init) {
      if (init.method === "POST" && ++writes === 1) {
        await refund("b", "3");
        // The other worker has computed the same stale transfers, and takes the second attempt.
        const stale = { ...JSON.parse(String(init.body)), transaction_id: secondId };
        await assert.rejects(wallet.transaction(stale), { code: "refund_exceeded" });
      }
      const response = await fetch(url, init);
      if (writes > 1 || !url.includes(secondId)) return response;
      // The second attempt's record, as it was just before its rejection.
      pendingRecords++;
      return Response.json({ ...((await response.json()) as object), status: "pending" });
    },
  });
  await refund("a", "3", racing);
  assert.ok(pendingRecords > 0, "the client retries whatever `fetch` throws");
  assert.deepEqual(await books(), ["-1.00", "0.00", "-3.00"]);
});

test("nothing is computed from a record that lacks its refunds", async () => {
  const { refund, books } = await order();
  const partial = clientOf(WALLET_URL, {
    async fetch(url, init) {
      const response = await fetch(url, init);
      if (!url.includes("/transfers/order")) return response;
      return Response.json({ ...((await response.json()) as object), refunds: undefined });
    },
  });
  await assert.rejects(refund("a", "1", partial), { name: "UnavailableError", message: /known/ });
  assert.deepEqual(await books(), ["-4.00", "-3.00", "-3.00"]);
});

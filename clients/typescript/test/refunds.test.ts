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
  return { payer, refund, books: () => Promise.all([...sources, payer].map(balanceOf)) };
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

for (const rivalAmount of ["3", "4"]) {
  test(`a claim of 3 moves past an attempt of ${rivalAmount} that another worker lost`, async () => {
    const { payer, refund, books } = await order();
    await refund("b", "3"); // repays the last source
    let writes = 0;
    const racing = clientOf(WALLET_URL, {
      async fetch(url, init) {
        if (init.method === "POST" && ++writes === 1) {
          const body = JSON.parse(String(init.body));
          const [leg] = body.transfers;
          const stale = { ...leg, from_account_id: payer, to_account_id: `${payer}@last` };
          const transfers = [{ ...leg, amount: rivalAmount }, stale];
          await wallet.transaction({ ...body, transfers }).catch(() => {});
        }
        return fetch(url, init);
      },
    });
    const paid = await refund("a", "3", racing);
    assert.equal(paid.transaction_id, await attempts.id("refund", "a", 2));
    assert.deepEqual(await books(), ["-1.00", "0.00", "-3.00"]);
  });
}

test("a refund is not resent without return_credit after an old proxy's 400", async () => {
  const { refund, books } = await order();
  const old = clientOf(WALLET_URL, {
    fetch(url, init) {
      if (init.method !== "POST") return fetch(url, init);
      const body = String(init.body).replace('"return_credit":true', '"unknown":true');
      return fetch(url, { ...init, body });
    },
  });
  await assert.rejects(refund("a", "1", old), { name: "UnknownOutcomeError", status: 400 });
  assert.deepEqual(await books(), ["-4.00", "-3.00", "-3.00"]);
});

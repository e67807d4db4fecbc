/** Live balances have every change once and in order. These tests run with both kinds of WebSocket. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import type { AccountUpdate } from "ewallet-client";

import { Relay } from "./relay.js";
import { KEY, MONITOR_KEY, WALLET_URL, clientOf, twoAccounts, wallet } from "./wallet.js";

const ids = (count: number) => Array.from({ length: count }, (_, n) => `t${n}`);

/** Return the transaction ids of the next changes. */
async function changes(live: AsyncIterator<AccountUpdate, void>, count: number) {
  const found = [];
  while (found.length < count) {
    const { value } = await live.next();
    assert.ok(value && !value.conflated);
    if (value.type === "change") found.push(value.transaction_id);
  }
  return found;
}

test("dropped connections lose and repeat no change, even within a transaction", async (t) => {
  const { payer, payee, route } = await twoAccounts();
  const relay = await Relay.start(t);
  const balances = [];
  const leg = { ...route, amount: "1.00" };
  let payments = 0;
  for await (const update of clientOf(relay.url).subscribe([payer, payee])) {
    if (update.account_id !== payee) continue;
    if (update.type === "change") balances.push(update.balance);
    else if (payments > 0) continue;
    if (balances.length === 8) break;
    relay.dropWebSockets();
    if (payments === 4) continue;
    await wallet.transaction({ transaction_id: `t${payments++}`, transfers: [leg, leg] });
  }
  assert.deepEqual(
    balances,
    ids(8).map((_, n) => `${n + 1}.00`),
  );
  assert.ok(relay.handshakes > 1);
});

test("a consumer whose buffer is full misses nothing", async (t) => {
  const { payee, payment } = await twoAccounts();
  const first = wallet.subscribe([payee]);
  const fromCursor = { [payee]: (await first.next()).value!.cursor };
  await first.return();
  await wallet.transferBatch(ids(20).map((id) => payment(id)));
  const relay = await Relay.start(t);
  const live = clientOf(relay.url).subscribe([payee], { fromCursor, bufferSize: 2 });
  const found = [];
  while (found.length < 20) {
    found.push(...(await changes(live, 1)));
    await wallet.account(payee); // a slow consumer
  }
  await live.return();
  assert.deepEqual(found, ids(20));
  assert.ok(relay.handshakes > 1);
});

test("a connection that has gone silent is replaced", async (t) => {
  const { payee, payment } = await twoAccounts();
  const relay = await Relay.start(t);
  const losses: string[] = [];
  const onLoss = ({ message }: Error) => (losses.push(message), t.mock.timers.reset());
  const live = clientOf(relay.url).subscribe([payee], { onLoss });
  await live.next();
  relay.freezeWebSockets();
  await wallet.transfer(payment("t0"));
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const found = changes(live, 1);
  for (const _ of ["ping", "give up"]) {
    await setImmediate();
    t.mock.timers.tick(10_000);
  }
  assert.deepEqual(await found, ["t0"]);
  await live.return();
  assert.match(losses[0]!, /silent for 20 s/);
});

test("more accounts than one message takes each get their state", async () => {
  const accounts = ids(201).map((id) => `many-${id}`);
  await wallet.openAccounts(accounts.map((id) => ({ account_id: id, currency: "USD" })));
  const unseen = new Set(accounts);
  for await (const update of wallet.subscribe(accounts, { bufferSize: 1 })) {
    assert.ok(unseen.delete(update.account_id));
    if (unseen.size === 0) break;
  }
});

test("a wrong key, a missing scope and an unknown account are rejections", async () => {
  for (const [client, code] of [
    [clientOf(WALLET_URL, { key: "wrong" }), "unauthenticated"],
    [clientOf(WALLET_URL, { key: MONITOR_KEY }), "insufficient_scope"],
    [wallet, "account_not_found"],
  ] as const) {
    await assert.rejects(client.subscribe(["nobody"]).next(), { name: "RejectedError", code });
  }
});

test("an outage beyond the deadline loses nothing, whatever responds meanwhile", async (t) => {
  const { payee, payment } = await twoAccounts();
  for (const status of [200, 403, 404, 502]) {
    const relay = await Relay.start(t, { status });
    const onLoss = () => (relay.handshakeStatus = relay.handshakes < 2 ? status : undefined);
    const live = clientOf(relay.url, { timeoutMs: 1 }).subscribe([payee], { onLoss });
    await live.next();
    relay.dropWebSockets();
    await wallet.transfer(payment(`t${status}`));
    assert.deepEqual(await changes(live, 1), [`t${status}`]);
    assert.equal((await live.next()).value?.type, "state");
    await live.return();
    assert.equal(relay.handshakes, 3);
  }
});

test("a key function may fail offline, and return an expired token at first", async (t) => {
  const { payee, payment } = await twoAccounts();
  const relay = await Relay.start(t);
  const keys = [KEY, undefined, "expired", "expired"];
  const key = async () => (keys.length > 0 ? (keys[0] ?? assert.fail("offline")) : KEY);
  const live = clientOf(relay.url, { key }).subscribe([payee], { onLoss: () => keys.shift() });
  await live.next();
  relay.dropWebSockets();
  await wallet.transfer(payment("t0"));
  assert.deepEqual(await changes(live, 1), ["t0"]);
  await live.return();
});

test("a key that stays rejected, or loses its scope, ends the subscription", async (t) => {
  const { payee } = await twoAccounts();
  for (const [later, code] of [
    ["expired", "unauthenticated"],
    [MONITOR_KEY, "insufficient_scope"],
  ] as const) {
    const relay = await Relay.start(t);
    const key = () => (relay.handshakes === 0 ? KEY : later);
    const live = clientOf(relay.url, { key, timeoutMs: 1 }).subscribe([payee]);
    await live.next();
    relay.dropWebSockets();
    await assert.rejects(live.next(), { name: "RejectedError", code });
  }
});

test("more missed changes than the wallet replays give one conflated state", async (t) => {
  const { payee, payment } = await twoAccounts();
  const relay = await Relay.start(t);
  const live = clientOf(relay.url).subscribe([payee]);
  await live.next();
  relay.dropWebSockets();
  await wallet.transferBatch(ids(1_001).map((id) => payment(id, "0.01")));
  const { value } = await live.next();
  await live.return();
  assert.deepEqual([value?.type, value?.conflated, value?.balance], ["state", true, "10.01"]);
});

test("a signal ends a subscription that is offline", async (t) => {
  const [relay, controller] = [await Relay.start(t), new AbortController()];
  const options = { signal: controller.signal, onLoss: () => controller.abort() };
  const live = clientOf(relay.url).subscribe([(await twoAccounts()).payee], options);
  await live.next();
  relay.stop();
  await assert.rejects(live.next(), { name: "AbortError" });
});

test("a wrong address fails at the start", async (t) => {
  const relay = await Relay.start(t);
  relay.stop();
  const live = clientOf(relay.url, { timeoutMs: 200 }).subscribe(["alice"]);
  await assert.rejects(live.next(), { name: "UnavailableError" });
});

test("a signal ends the wait for the next update", async () => {
  const { payee } = await twoAccounts();
  const controller = new AbortController();
  const live = wallet.subscribe([payee], { signal: controller.signal });
  await live.next();
  const next = live.next();
  controller.abort();
  await assert.rejects(next, { name: "AbortError" });
});

test("a signal closes the connection even if nobody waits for an update", async (t) => {
  const [relay, controller] = [await Relay.start(t), new AbortController()];
  const { signal } = controller;
  await clientOf(relay.url).subscribe([(await twoAccounts()).payee], { signal }).next();
  const closed = relay.webSocketClosed();
  controller.abort();
  await closed;
});

test("an error of the consumer ends the subscription", async () => {
  const live = wallet.subscribe([(await twoAccounts()).payee]);
  await live.next();
  await assert.rejects(live.throw(new Error("destroyed")), { message: "destroyed" });
});

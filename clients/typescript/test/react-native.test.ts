/**
 * The client works with the packages that give React Native its `fetch` and its signals:
 * whatwg-fetch and abort-controller. xhr2 provides the XMLHttpRequest under that `fetch`.
 */

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";

const require = createRequire(import.meta.url);
const { fetch, Headers, Request, Response } = require("whatwg-fetch");
const { AbortController, AbortSignal } = require("abort-controller");
const XMLHttpRequest = require("xhr2");
Object.assign(globalThis, { fetch, Headers, Request, Response, XMLHttpRequest });
Object.assign(globalThis, { AbortController, AbortSignal, DOMException: undefined });

// These modules create a client, which must find the globals above.
const { Relay } = await import("./relay.js");
const { WALLET_URL, balanceOf, clientOf, twoAccounts, wallet } = await import("./wallet.js");

test("a balance is read, and no cache may serve or keep it", async (t) => {
  const { payee, payment } = await twoAccounts();
  const { signal } = new AbortController();
  await wallet.transfer(payment("t"), { signal });
  const relay = await Relay.start(t);
  const directives: unknown[] = [];
  relay.onRequest = ({ headers }) => directives.push(headers["cache-control"]);
  assert.equal((await clientOf(relay.url).account(payee, { signal })).balance, "1.00");
  assert.deepEqual([...new Set(directives)], ["no-cache, no-store"]);
  assert.match(await wallet.statementCsv(payee, { signal }), /closing_balance/);
});

test("concurrent payments and batches work without streams", async () => {
  const { payee, payment } = await twoAccounts();
  const client = clientOf(WALLET_URL, { coalesce: true });
  await Promise.all([..."abcdefgh"].map((id) => client.transfer(payment(id))));
  await client.transferBatch([payment("i")]);
  assert.equal(await balanceOf(payee), "9.00");
});

test("an abort is an AbortError, unless a write was sent", async (t) => {
  const relay = await Relay.start(t, { status: 503 });
  const client = clientOf(relay.url);
  const abortedOnRequest = () => {
    const controller = new AbortController();
    relay.onRequest = () => controller.abort();
    return { signal: controller.signal };
  };
  await assert.rejects(client.account("a", abortedOnRequest()), { name: "AbortError" });
  const options = abortedOnRequest();
  await assert.rejects(client.voidHold("a", "h", options), { name: "UnknownOutcomeError" });
  await assert.rejects(client.voidHold("a", "h", options), { name: "AbortError" });
});

test("a timeout is named as the reason", async () => {
  const client = clientOf(WALLET_URL, { key: () => new Promise(() => {}), timeoutMs: 1 });
  await assert.rejects(client.account("a"), { name: "UnavailableError", message: /in time/ });
});

test("a write that a redirect has turned into a read is not reported as done", async (t) => {
  const body = await wallet.changeAccount((await twoAccounts()).payee, { status: "frozen" });
  const location = (await Relay.start(t, { status: 200, body })).url;
  const relay = await Relay.start(t, { status: 303, location });
  const change = clientOf(relay.url).changeAccount(body.account_id, { status: "frozen" });
  await assert.rejects(change, { name: "UnknownOutcomeError", message: /redirect/ });
});

test("a subscription reconnects, and its signal ends it", async (t) => {
  const { payee, payment } = await twoAccounts();
  const [relay, controller] = [await Relay.start(t), new AbortController()];
  const live = clientOf(relay.url).subscribe([payee], { signal: controller.signal });
  await live.next();
  relay.dropWebSockets();
  await wallet.transfer(payment("t"));
  assert.equal((await live.next()).value?.balance, "1.00");
  controller.abort();
  await assert.rejects(live.next(), { name: "AbortError" });
});

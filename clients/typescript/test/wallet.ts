/** The wallet that `make typescript` starts: two partitions, with authentication. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";

import { WalletClient } from "ewallet-client";
import type { ClientOptions } from "ewallet-client";

function setting(name: string): string {
  return process.env[name] ?? assert.fail(`${name} is not set. Run \`make typescript\`.`);
}

export const WALLET_URL = setting("EWALLET_URL");
/** The same wallet behind an nginx that adds a path prefix, and limits bodies to 2 KB. */
export const NGINX_URL = setting("EWALLET_NGINX_URL");
/** Has every scope. */
export const KEY = setting("EWALLET_KEY");
/** Has only the scope `monitor`. */
export const MONITOR_KEY = setting("EWALLET_MONITOR_KEY");

export function clientOf(url: string, options: ClientOptions = {}): WalletClient {
  return new WalletClient(url, { key: KEY, timeoutMs: 120_000, ...options });
}

export const wallet = clientOf(WALLET_URL);

/** Open a payer that may overdraw by 1,000 USD, and a payee in the other partition. */
export async function twoAccounts() {
  const [payer, settings] = [randomUUID(), { currency: "USD", overdraft_limit: "1000.00" }];
  const { partition } = await wallet.openAccount(payer, settings);
  for (let tries = 0; tries < 100; tries++) {
    const payee = randomUUID();
    if ((await wallet.openAccount(payee, { currency: "USD" })).partition === partition) continue;
    const route = { from_account_id: payer, to_account_id: payee, currency: "USD" };
    const payment = (transaction_id: string, amount = "1.00") => ({
      ...route,
      transaction_id,
      amount,
    });
    return { payer, payee, route, payment };
  }
  assert.fail(`all accounts are in partition ${partition}`);
}

export async function balanceOf(accountId: string): Promise<string> {
  return (await wallet.account(accountId)).balance;
}

export async function collect<Item>(items: AsyncIterable<Item>): Promise<Item[]> {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

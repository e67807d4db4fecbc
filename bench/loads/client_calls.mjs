// The same application as client_calls.py, for the TypeScript client. Its first argument is the
// client's module.

import { randomInt, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

const [clientModule, url, currency, accountsPath, setting] = process.argv.slice(2);
const { WalletClient } = await import(clientModule);
const accountIds = readFileSync(accountsPath, "utf8").trim().split(/\s+/);
const wallet = new WalletClient(url, { coalesce: setting === "coalesce" });

async function task(untilMs) {
  let count = 0;
  while (performance.now() < untilMs) {
    const payer = randomInt(accountIds.length);
    const payee = (payer + randomInt(1, accountIds.length)) % accountIds.length;
    const accounts = { from_account_id: accountIds[payer], to_account_id: accountIds[payee] };
    await wallet.transfer({ ...accounts, amount: "1", currency, transaction_id: randomUUID() });
    count++;
  }
  return count;
}

for await (const line of createInterface({ input: process.stdin })) {
  const [calls, seconds] = line.split(" ").map(Number);
  const startedMs = performance.now();
  const startedCpu = process.cpuUsage();
  const tasks = Array.from({ length: calls }, () => task(startedMs + 1_000 * seconds));
  const count = (await Promise.all(tasks)).reduce((sum, each) => sum + each);
  const { user, system } = process.cpuUsage(startedCpu);
  console.log(`${count} ${(performance.now() - startedMs) / 1_000} ${(user + system) / 1e6}`);
}

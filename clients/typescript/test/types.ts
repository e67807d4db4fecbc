/** Claims about the types. The compiler checks them, and nothing here runs. */

import type { FeedEvent, Schemas, WalletClient, WalletError, operations } from "ewallet-client";

declare const wallet: WalletClient;
const leg = { from_account_id: "a", to_account_id: "b", amount: "1.00", currency: "USD" };
const transfer = { ...leg, transaction_id: "t" };

// Optional fields are optional, and the others are required.
await wallet.openAccount("a", { currency: "USD" });
await wallet.placeHold("a", "h", { amount: "1.00" });
await wallet.transaction({ transaction_id: "t", transfers: [leg, leg] });
({ op: "subscribe", accounts: ["a"] }) satisfies Schemas["ClientMessage"];
// @ts-expect-error no idempotency key
await wallet.transfer(leg);
// @ts-expect-error misspelt
await wallet.account("a", { consistancy: "stale" });

// Amounts are strings.
(await wallet.transfer(transfer)).balance satisfies string;
// @ts-expect-error a number
await wallet.transfer({ ...transfer, amount: 1 });

// Codes and statuses are unions.
declare const error: WalletError;
error.code === "insufficient_funds";
// @ts-expect-error misspelt
error.code === "insufficient_fund";
for (const outcome of await wallet.transferBatch([transfer])) {
  outcome.status satisfies "completed" | "rejected" | "conflict" | "pending";
  // @ts-expect-error misspelt
  outcome.code === "insufficient_fund";
}

// No format of a batch response is `unknown`, which would swallow the others in a union.
type Formats = operations["create_transfer_batch"]["responses"][200]["content"];
declare const batch: Formats[keyof Formats];
batch satisfies Schemas["TransferOutcome"][] | Schemas["TransferOutcome"] | string;

// One field narrows each union.
declare const event: FeedEvent;
if (event.type === "transfer_rejected") event.code satisfies Schemas["RejectionCode"] | null;
// @ts-expect-error only transfers have a payer
if (event.type === "hold_placed") event.from_account_id;
const record = await wallet.recordedTransfer("a", "t");
if (record.status === "rejected") record.code satisfies Schemas["RejectionCode"];
if ("transfers" in record) record.transfers satisfies Schemas["Leg"][];
for await (const update of wallet.subscribe(["a"])) {
  if (update.type === "change") update.amount satisfies string;
  else update.overdraft_limit satisfies string;
}

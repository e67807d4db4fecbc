// Finds the statement entries of rejected transfers: the payer was debited, the payee's partition
// rejected the credit, and the money was returned.

import { request, transferPath, UnreachableError } from "../api.js";

export class Returns {
  #accountId;
  #onChange;
  #codes = new Map(); // transaction id to the reason, or to null while it is looked up

  constructor(accountId, onChange) {
    this.#accountId = accountId;
    this.#onChange = onChange;
  }

  /** Return why the transfer of an entry was rejected, or null. */
  codeOf({ transaction_id: id, direction, kind }) {
    if (direction === "credit" && kind !== "return") return null; // another payer may use the same id
    return this.#codes.get(id) ?? null;
  }

  /** Look up why each returned transfer was rejected. */
  async check(entries) {
    for (const { transaction_id: id } of entries.filter((entry) => entry.kind === "return")) {
      if (this.#codes.has(id)) continue;
      this.#codes.set(id, null);
      try {
        const path = transferPath({ from_account_id: this.#accountId, transaction_id: id });
        const { body } = await request("GET", path);
        if (body.status === "rejected") this.#codes.set(id, body.code);
      } catch (error) {
        if (!(error instanceof UnreachableError)) throw error;
        this.#codes.delete(id); // the next check retries
      }
      this.#onChange();
    }
  }
}

// Finds the entries of a statement that belong to rejected transfers: the payer paid, the payee's
// partition rejected, and the payer got the amount back.

import { ask, transferPath, Unreachable } from "../api.js";

export class Refunds {
  #accountId;
  #onChange;
  #codes = new Map(); // transaction id to the reason, or to null if it is no refund

  constructor(accountId, onChange) {
    this.#accountId = accountId;
    this.#onChange = onChange;
  }

  /** Return why the transfer of an entry was rejected, or null. */
  codeOf({ transaction_id: id }) {
    return this.#codes.get(id) ?? null;
  }

  /** Ask about each credit that looks like the return of a debit. */
  async check(entries) {
    const isReturn = (entry) => entry.direction === "credit" && entries.some((other) =>
      other.direction === "debit" && other.transaction_id === entry.transaction_id
      && other.counterparty_id === entry.counterparty_id && other.amount === entry.amount);
    for (const { transaction_id: id } of entries.filter(isReturn)) {
      if (this.#codes.has(id)) continue;
      this.#codes.set(id, null);
      try {
        const path = transferPath({ from_account_id: this.#accountId, transaction_id: id });
        const { body } = await ask("GET", path);
        if (body.status === "rejected") this.#codes.set(id, body.code);
      } catch (fault) {
        if (!(fault instanceof Unreachable)) throw fault;
        this.#codes.delete(id); // the next check asks again
      }
      this.#onChange();
    }
  }
}

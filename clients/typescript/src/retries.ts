/** The retry policy: which responses are retried, how soon, and for how long. */

import type { RejectionCode } from "./types.js";

const BACKOFF_MS_FIRST = 100;
const BACKOFF_MS_MAX = 2_000;

/** Return whether an HTTP status leaves the outcome of a request open. */
export function isRetryable(status: number): boolean {
  return status === 202 || status === 408 || status === 429 || status >= 500;
}

const DECISIONS: Record<RejectionCode, true> = {
  wrong_partition: true,
  account_not_owned: true,
  idempotency_conflict: true,
  asset_exists: true,
  too_many_assets: true,
  account_exists: true,
  account_limit_reached: true,
  account_changed: true,
  account_in_use: true,
  same_account: true,
  from_account_not_found: true,
  to_account_not_found: true,
  from_account_not_open: true,
  to_account_closed: true,
  currency_mismatch: true,
  insufficient_funds: true,
  balance_limit_exceeded: true,
  hold_expired: true,
  coordination_timed_out: true,
  cancelled: true,
  hold_binding: true,
  hold_not_found: true,
  hold_captured: true,
  hold_voided: true,
  hold_exceeded: true,
  expiry_in_past: true,
  too_many_holds: true,
  spending_limit_exceeded: true,
  max_balance_exceeded: true,
  original_not_found: true,
  refund_exceeded: true,
};

/**
 * Return whether a writer gave this rejection, after its idempotency check. Any other comes from a
 * proxy or from a server in between, and says nothing about earlier attempts.
 */
export function isDecision(code: string | undefined): boolean {
  return code !== undefined && Object.hasOwn(DECISIONS, code);
}

/** Exponential backoff with jitter, up to a deadline. */
export class Backoff {
  #deadlineMs: number;
  #extensions: number;
  #delayMs = BACKOFF_MS_FIRST;

  /** The first `extensions` waits that a rate limit demands don't count towards the deadline. */
  constructor(timeoutMs: number, extensions = 0) {
    this.#deadlineMs = performance.now() + timeoutMs;
    this.#extensions = extensions;
  }

  get remainingMs(): number {
    return Math.max(0, this.#deadlineMs - performance.now());
  }

  /** Note a `429`, and postpone the deadline by its `Retry-After` if an extension is left. */
  rateLimited(retryAfterMs: number): void {
    if (this.#extensions-- > 0) this.#deadlineMs += retryAfterMs;
  }

  /** Sleep until the next attempt, and return whether to make it: not after the deadline or an abort. */
  async wait(signal: AbortSignal | undefined, retryAfterMs = 0): Promise<boolean> {
    // Jitter prevents a thundering herd after a failover.
    const delayMs = retryAfterMs + (0.5 + Math.random() / 2) * this.#delayMs;
    this.#delayMs = Math.min(this.#delayMs * 2, BACKOFF_MS_MAX);
    const isInTime = delayMs < this.remainingMs;
    const never = () => new Promise<never>(() => {});
    await within(Math.min(delayMs, this.remainingMs), signal, never).catch(() => {});
    return isInTime && !signal?.aborted;
  }
}

/** Run `work`. Abort it and throw after `timeoutMs` (a TimeoutError), or when `signal` aborts. */
export async function within<T>(
  timeoutMs: number,
  signal: AbortSignal | undefined,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  signal?.throwIfAborted();
  const limit = new AbortController();
  const ended = new Promise<never>((_, reject) => {
    limit.signal.onabort = () => reject(limit.signal.reason);
  });
  const abort = () => limit.abort(signal?.reason);
  const expire = () => limit.abort(new DOMException("no response in time", "TimeoutError"));
  const timer = setTimeout(expire, Math.min(timeoutMs, 2 ** 31 - 1)); // longer timers fire at once
  signal?.addEventListener("abort", abort);
  try {
    return await Promise.race([ended, work(limit.signal)]);
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
}

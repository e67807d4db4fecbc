/** HTTP requests to one wallet: retries, and errors for failed responses. */

import { RejectedError, UnavailableError, UnknownOutcomeError, describeProblem } from "./errors.js";
import type { WalletError } from "./errors.js";
import { Backoff, isDecision, isRetryable, within } from "./retries.js";
import type { CallOptions, ClientOptions, Problem, TransferOptions } from "./types.js";

const TIMEOUT_MS = 30_000;

/** The longest `Prefer: wait` that the API accepts. */
const WAIT_S_MAX = 60;

/** Returns the document in a successful response, or undefined if no wallet would have sent it. */
export type Parser<T> = (text: string) => T | undefined;

/** A request that changes the wallet. */
export interface Write extends TransferOptions {
  method: "POST" | "PUT" | "PATCH" | "DELETE";
  path: string;
  body?: unknown;
  transactionId?: string;
}

export type QueryValues = CallOptions & Record<string, unknown>;

type Attempt<T> = { document: T } | { error: WalletError; retryAfterMs: number };

export class Transport {
  readonly url: string;
  readonly timeoutMs: number;
  readonly #key: ClientOptions["key"];

  constructor(url: string | URL, { key, timeoutMs = TIMEOUT_MS }: ClientOptions) {
    const { href, protocol, username, password } = new URL(url);
    // fetch rejects such a URL, and every error would quote it.
    if (username || password) throw new TypeError("The URL must not hold credentials. Use `key`.");
    if (!/^https?:$/.test(protocol)) throw new TypeError(`${url} must start with http(s)://`);
    if (!(timeoutMs > 0)) throw new RangeError("timeoutMs must be above zero");
    this.url = href.replace(/\/+$/, "");
    this.timeoutMs = timeoutMs;
    this.#key = key;
  }

  async key(): Promise<string | undefined> {
    return typeof this.#key === "function" ? this.#key() : this.#key;
  }

  /**
   * Retry a GET until it succeeds. Throw RejectedError, or UnavailableError at the deadline.
   *
   * The wallet may hold the first attempt for `waitS`, which doesn't count towards the deadline.
   */
  async query<T>(path: string, parse: Parser<T>, values: QueryValues, waitS = 0): Promise<T> {
    const { signal, ...parameters } = values;
    const search = new URLSearchParams();
    for (const [name, value] of Object.entries(parameters)) {
      if (value !== undefined) search.set(name, String(value));
    }
    const target = `${path}?${search}`.replace(/\?$/, "");
    const backoff = new Backoff(this.timeoutMs + waitS * 1_000);
    let failure: WalletError | undefined;
    for (;;) {
      const headers = waitS && !failure ? { Prefer: `wait=${waitS}` } : {};
      const attempt = await this.attempt(target, { headers }, parse, backoff.remainingMs, signal);
      if ("document" in attempt) return attempt.document;
      if (attempt.error instanceof RejectedError) throw attempt.error;
      failure = moreTelling(attempt.error, failure);
      if (!(await backoff.wait(signal, attempt.retryAfterMs))) {
        signal?.throwIfAborted();
        throw failure;
      }
    }
  }

  /** Retry a write until its outcome is known. Throw RejectedError or UnknownOutcomeError. */
  async write<T>(
    write: Write,
    parse: Parser<T>,
    backoff = new Backoff(this.timeoutMs),
  ): Promise<T> {
    const { method, path, coordination, signal } = write;
    signal?.throwIfAborted();
    // Encoded once, so that a retry is the same request even if the caller changes its object.
    const body = JSON.stringify(write.body) ?? null;
    let failure: WalletError | undefined;
    let isInDoubt = false;
    for (;;) {
      const waitS = Math.max(1, Math.min(Math.floor(backoff.remainingMs / 1_000) - 1, WAIT_S_MAX));
      const headers = {
        "Content-Type": "application/json",
        Prefer: `wait=${waitS}`,
        ...(coordination && { "Wallet-Coordination": coordination }),
      };
      const request = { method, headers, body };
      const attempt = await this.attempt(path, request, parse, backoff.remainingMs, signal);
      if ("document" in attempt) return attempt.document;
      const { error, retryAfterMs } = attempt;
      if (error instanceof RejectedError) {
        throw isInDoubt && !isDecision(error.code) ? unknownOutcome(write, error) : error;
      }
      if (error.status === 429) backoff.rateLimited(retryAfterMs);
      else isInDoubt = true;
      failure = moreTelling(error, failure);
      // A PATCH has no idempotency key: a retry could undo someone else's later change.
      const mayRetry = method !== "PATCH" || !isInDoubt;
      if (!mayRetry || !(await backoff.wait(signal, retryAfterMs))) {
        throw unknownOutcome(write, failure);
      }
    }
  }

  /** Send a request once. Failures are returned, not thrown. */
  async attempt<T>(
    path: string,
    request: RequestInit,
    parse: Parser<T>,
    timeoutMs: number,
    signal: AbortSignal | undefined,
  ): Promise<Attempt<T>> {
    try {
      return await within(timeoutMs, signal, async (signal) => {
        const headers = new Headers(request.headers);
        const key = await this.key();
        if (key) headers.set("Authorization", `Bearer ${checkedKey(key)}`);
        // Following a redirect could turn a write into a GET.
        const options = { ...request, headers, signal, redirect: "manual" } as const;
        const response = await fetch(this.url + path, options);
        return resultOf(response, await response.text(), parse);
      });
    } catch (cause) {
      const error = cause instanceof RejectedError ? cause : this.unreachable(cause);
      return { error, retryAfterMs: 0 };
    }
  }

  /** Return the error for a connection that failed. */
  unreachable(cause: unknown): UnavailableError {
    const reason = (cause instanceof Error && cause.cause) || cause; // Node's fetch wraps it
    return new UnavailableError(`No wallet responds at ${this.url} (${reason})`, { cause });
  }
}

/** Return a parser that checks one field only, so that client and wallet versions may differ. */
export function documentWith<T>(field: keyof T & string): Parser<T> {
  return (text) => {
    const document = parseJson(text);
    return document instanceof Object && field in document ? (document as T) : undefined;
  };
}

export function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** Return a key. Throw RejectedError if a header can't hold it, since that error would quote it. */
export function checkedKey(key: string): string {
  if (/^[!-~]+$/.test(key)) return key;
  const detail = "The key has a space, a line break or a character outside ASCII. Check it.";
  throw new RejectedError(detail, { problem: { code: "unauthenticated", detail } });
}

function resultOf<T>({ status, headers }: Response, text: string, parse: Parser<T>): Attempt<T> {
  const document = status === 200 || status === 201 ? parse(text) : undefined;
  if (document !== undefined) return { document };
  const problem = status >= 400 ? documentWith<Problem>("code")(text) : undefined;
  let message = `The response (HTTP status ${status}) does not come from a wallet. Check the URL`;
  if (problem) message = describeProblem(problem);
  else if (status === 202) message = "The wallet has accepted the request, but not yet decided it";
  else if (status >= 400) message = `HTTP status ${status}, without a problem document`;
  const Kind = status >= 400 && !isRetryable(status) ? RejectedError : UnavailableError;
  const requestId = headers.get("X-Request-Id") ?? undefined;
  const retryAfterMs = Math.max(0, Number(headers.get("Retry-After")) * 1_000 || 0);
  return { error: new Kind(message, { status, problem, requestId }), retryAfterMs };
}

/** A timeout at the deadline says less than the failure before it. */
function moreTelling(latest: WalletError, earlier: WalletError | undefined): WalletError {
  const isTimeout = latest.cause instanceof DOMException && latest.cause.name === "TimeoutError";
  return isTimeout && earlier ? earlier : latest;
}

function unknownOutcome({ signal, transactionId }: Write, last: WalletError): UnknownOutcomeError {
  const of = transactionId === undefined ? "" : ` of ${transactionId}`;
  const why = signal?.aborted ? "The call was aborted" : last.message;
  const cause = signal?.aborted ? signal.reason : last;
  const details = { ...last, transactionId, cause };
  return new UnknownOutcomeError(`The outcome${of} is not known: ${why}`, details);
}

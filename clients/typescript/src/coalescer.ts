/**
 * Request coalescing: concurrent payments share an HTTP request.
 *
 * As in Nagle's algorithm, a call that finds the client idle is sent at once. Others gather while
 * requests are in flight, and share the next one. The wallet streams back the response that each
 * would have got alone. Only first attempts are coalesced, so every call keeps its own retries.
 */

import { isNextSignal } from "./errors.js";
import { isRetryable } from "./retries.js";
import type { Schemas } from "./types.js";

/** The API's limits for a coalesced request. */
const LINES_MAX = 256;
const BYTES_MAX = 64 * 1_024;

/** With this many in flight, calls gather until one of them ends, or for `LINGER_MS`. */
const REQUESTS_IN_FLIGHT = 2;

/** Bounds the delay that a stalled partition or a distant wallet adds to other calls. */
const LINGER_MS = 10;

/** Further calls wait in the client. A caller's quota in the wallet is twice as large. */
const CALLS_IN_FLIGHT_MAX = 512;

/** After this long a call no longer counts as in flight, or a stalled partition could block all. */
const STALLED_MS = 1_000;

/** How long calls go alone after a 1.x wallet or a gateway did not support a coalesced request. */
const PAUSE_MS = 60_000;

const JSON_LINES = "application/x-ndjson";
const PROBLEM_JSON = "application/problem+json";

/** An HTTP request. Its `signal` aborts when the caller stops waiting. */
export interface HttpRequest {
  method: string;
  path: string;
  headers: Record<string, string>;
  body: string | null;
  signal: AbortSignal;
}

/** An HTTP response, read in full. */
export interface HttpResponse {
  status: number;
  text: string;
  isRedirect: boolean;
  requestId: string | undefined;
  retryAfter: string | undefined;
}

type Send = (request: HttpRequest) => Promise<Response>;

interface Call {
  request: HttpRequest;
  /** The size of its line in UTF-8. */
  bytes: number;
  /** Sends the coalesced request, if this call is its first. */
  send: Send;
  /** `undefined` tells the call to send a request of its own. */
  resolve(response: HttpResponse | undefined): void;
  reject(cause: unknown): void;
  onAbort?: () => void;
}

export async function readResponse(response: Response): Promise<HttpResponse> {
  const { status, headers } = response;
  return {
    status,
    text: await response.text(),
    isRedirect: isRedirect(response),
    requestId: headers.get("X-Request-Id") ?? undefined,
    retryAfter: headers.get("Retry-After") ?? undefined,
  };
}

/** Browsers hide a redirect's status, and a custom `fetch` may have followed it. */
function isRedirect({ status, type, redirected }: Response): boolean {
  return (status >= 300 && status < 400) || type === "opaqueredirect" || redirected;
}

function hasType({ headers }: Response, type: string): boolean {
  return headers.get("Content-Type")?.startsWith(type) ?? false;
}

/**
 * Return a function that calls `send` once, in the current async context. Instrumentation takes
 * headers such as `traceparent` from that context.
 */
function inThisContext(send: Send): Send {
  let start!: (request: HttpRequest) => void;
  const response = new Promise<HttpRequest>((resolve) => (start = resolve)).then(send);
  return (request) => {
    start(request);
    return response;
  };
}

/** Makes the first attempts of one client's payments. */
export class Coalescer {
  readonly send: Send;
  readonly #queues = new Map<string, Queue>();
  #pausedUntilMs = 0;

  constructor(send: Send) {
    this.send = send;
  }

  get isPaused(): boolean {
    return performance.now() < this.#pausedUntilMs;
  }

  /** Send calls alone for a while. */
  pause(): void {
    this.#pausedUntilMs = performance.now() + PAUSE_MS;
  }

  /** Send a payment once. It shares a request only with those of equal path and headers. */
  async attempt(request: HttpRequest): Promise<HttpResponse> {
    request.signal.throwIfAborted();
    if (this.isPaused) return readResponse(await this.send(request));
    const key = request.path + JSON.stringify(request.headers);
    const queue = this.#queues.get(key) ?? new Queue(this);
    this.#queues.set(key, queue);
    queue.callCount++;
    try {
      return await queue.attempt(request);
    } finally {
      queue.callCount--;
      if (queue.callCount === 0) this.#queues.delete(key);
    }
  }
}

/** The calls in progress that can share a request. */
class Queue {
  callCount = 0;
  readonly #coalescer: Coalescer;
  readonly #gathered = new Set<Call>();
  readonly #inFlight = new Set<Call>();
  #requestCount = 0;
  #isFlushQueued = false;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(coalescer: Coalescer) {
    this.#coalescer = coalescer;
  }

  async attempt(request: HttpRequest): Promise<HttpResponse> {
    const response = this.callCount > 1 ? await this.#coalesce(request) : undefined;
    if (response) return response;
    request.signal.throwIfAborted();
    this.#requestCount++;
    try {
      return await readResponse(await this.#coalescer.send(request));
    } finally {
      this.#endRequest();
    }
  }

  async #coalesce(request: HttpRequest): Promise<HttpResponse | undefined> {
    const bytes = new TextEncoder().encode(`${request.body}\n`).length;
    if (bytes > BYTES_MAX) return undefined;
    let call!: Call;
    const response = new Promise<HttpResponse | undefined>((resolve, reject) => {
      call = { request, bytes, send: inThisContext(this.#coalescer.send), resolve, reject };
    });
    request.signal.addEventListener("abort", () => {
      call.reject(request.signal.reason);
      call.onAbort?.();
    });
    this.#gathered.add(call);
    this.#scheduleFlush();
    try {
      return await response;
    } finally {
      this.#gathered.delete(call);
      this.#inFlight.delete(call);
      this.#scheduleFlush();
    }
  }

  #endRequest(): void {
    this.#requestCount--;
    this.#scheduleFlush();
  }

  #scheduleFlush(): void {
    if (this.#gathered.size === 0 || this.#isFlushQueued) return;
    if (this.#requestCount < REQUESTS_IN_FLIGHT) {
      this.#isFlushQueued = true;
      queueMicrotask(() => this.#flush());
    } else {
      this.#timer ??= setTimeout(() => this.#flush(), LINGER_MS);
    }
  }

  /** Send the calls that have gathered. */
  #flush(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#isFlushQueued = false;
    for (let calls = this.#nextCalls(); calls.length > 0; calls = this.#nextCalls()) {
      if (calls.length === 1 || this.#coalescer.isPaused) {
        for (const call of calls) call.resolve(undefined);
      } else {
        void this.#send(calls);
      }
    }
  }

  async #send(calls: Call[]): Promise<void> {
    const stalled = setTimeout(() => {
      for (const call of calls) this.#inFlight.delete(call);
      this.#scheduleFlush();
    }, STALLED_MS);
    this.#requestCount++;
    await sendCoalesced(this.#coalescer, calls);
    clearTimeout(stalled);
    this.#endRequest();
  }

  /** Take as many calls as fit into a request. */
  #nextCalls(): Call[] {
    const calls: Call[] = [];
    let bytes = 0;
    for (const call of this.#gathered) {
      if (call.request.signal.aborted) continue;
      bytes += call.bytes;
      const isFull = bytes > BYTES_MAX || calls.length === LINES_MAX;
      if (isFull || this.#inFlight.size === CALLS_IN_FLIGHT_MAX) break;
      this.#gathered.delete(call);
      this.#inFlight.add(call);
      calls.push(call);
    }
    return calls;
  }
}

/** Send calls in one request, and settle each of them. */
async function sendCoalesced(coalescer: Coalescer, calls: Call[]): Promise<void> {
  const unresolved = new Map(calls.entries());
  const controller = new AbortController();
  const abortIfAbandoned = () => {
    for (const call of unresolved.values()) if (!call.request.signal.aborted) return;
    if (unresolved.size > 0) controller.abort();
  };
  const resolveAll = (response: HttpResponse | undefined) => {
    for (const call of calls) call.resolve(response);
  };
  for (const call of calls) call.onAbort = abortIfAbandoned;
  const first = calls[0]!;
  const { path, headers } = first.request;
  try {
    const response = await first.send({
      method: "POST",
      path: `${path}/coalesced`,
      headers: { ...headers, "Content-Type": JSON_LINES },
      body: calls.map((call) => call.request.body).join("\n"),
      signal: controller.signal,
    });
    const { status } = response;
    if (isRetryable(status) && status !== 501) {
      resolveAll(await readResponse(response));
      return;
    }
    if (status !== 200 || !hasType(response, JSON_LINES)) {
      // One key's failure says nothing about the others, but a gateway may deny the path to all.
      const isAboutKey = (status === 401 || status === 403) && hasType(response, PROBLEM_JSON);
      if (!isAboutKey) coalescer.pause();
      const isNothingDone = status >= 300 || isRedirect(response);
      if (!isNothingDone) throw new Error("the response does not come from a wallet");
      resolveAll(undefined); // alone they may pass
      await response.text();
      return;
    }
    const requestId = response.headers.get("X-Request-Id") ?? undefined;
    for await (const lines of linesOf(response)) {
      for (const line of lines) {
        const { index, status, headers, body }: Schemas["CoalescedResponse"] = JSON.parse(line);
        const text = JSON.stringify(body);
        const retryAfter = headers["Retry-After"];
        unresolved.get(index)?.resolve({ status, text, isRedirect: false, requestId, retryAfter });
        unresolved.delete(index);
      }
      abortIfAbandoned();
    }
    if (unresolved.size > 0) throw new Error("the response is incomplete");
  } catch (cause) {
    controller.abort();
    if (isNextSignal(cause)) resolveAll(undefined); // it belongs to the context of only one call
    else for (const call of unresolved.values()) call.reject(cause);
  }
}

/** Yield the complete lines of each chunk of a body, as it arrives. */
async function* linesOf(response: Response): AsyncGenerator<string[]> {
  // React Native has no streams.
  if (!response.body) return yield (await response.text()).split("\n").slice(0, -1);
  const reader = response.body.getReader();
  const decoder = new TextDecoder();
  let incomplete = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (incomplete + decoder.decode(chunk.value, { stream: true })).split("\n");
    incomplete = lines.pop()!;
    yield lines;
  }
}

/** The transport's requests and responses, and how it reads them from `fetch`. */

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

/** The source text of a browser's `fetch`. A bound function or a Proxy has no name there. */
const NATIVE_FETCH = /^function fetch\(\) \{\s*\[native code\]\s*\}$/;

/** Node's `fetch` is JavaScript, which loads a module that no application can. */
const NODE_FETCH = /require\('internal\/deps\/undici\/undici'\)/;

/** Return whether a `fetch` is the platform's own. One that isn't recognised counts as a wrapper. */
export function isBuiltIn(send: typeof fetch): boolean {
  const source = Function.prototype.toString.call(send);
  return NATIVE_FETCH.test(source) || NODE_FETCH.test(source);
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
export function isRedirect({ status, type, redirected }: Response): boolean {
  return (status >= 300 && status < 400) || type === "opaqueredirect" || redirected;
}

export function hasType({ headers }: Response, type: string): boolean {
  return headers.get("Content-Type")?.startsWith(type) ?? false;
}

/** Yield the complete lines of each chunk of a body, as it arrives. */
export async function* linesOf(response: Response): AsyncGenerator<string[]> {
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

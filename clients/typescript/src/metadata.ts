/** Checking metadata before JSON or a URL could change it. */

import { invalidRequest } from "./errors.js";
import type { Metadata } from "./types.js";

/**
 * Return a copy of metadata. Throw RejectedError unless it is a plain object of strings.
 *
 * `JSON.stringify` would drop an `undefined` and all of a Map, and turn a Date into a string.
 */
export function checkedMetadata(metadata: unknown): Metadata {
  if (Object.prototype.toString.call(metadata) !== "[object Object]") {
    throw invalidRequest("metadata must be a plain object of strings.");
  }
  const pairs = Object.entries(metadata as object);
  for (const [key, value] of pairs) {
    if (typeof value !== "string") throw invalidRequest(`metadata.${key} must be a string.`);
  }
  return Object.fromEntries(pairs);
}

/** Return a copy of a request, with its metadata checked and copied too. */
export function withCheckedMetadata<Body>(body: Body): Body {
  const { metadata } = body as { metadata?: unknown };
  return metadata === undefined ? { ...body } : { ...body, metadata: checkedMetadata(metadata) };
}

// The API reference. Scalar shows /openapi.json, and sends the requests that users try.

import "../vendor/scalar/standalone.js";

const TRANSACTION_ID = "order-4711";

/** The wallet's URL, with the path prefix that a reverse proxy may add. */
const ROOT = new URL(".", location.href).href.slice(0, -1);

const response = await fetch(`${ROOT}/openapi.json`);
const text = (await response.text()).replaceAll("](/", `](${ROOT}/`); // Markdown links
// An idempotency key is consumed permanently, so each visit uses a new one.
const content = text.replaceAll(TRANSACTION_ID, `try-${Date.now().toString(36)}`);

if (!location.hash) history.replaceState(null, "", "#tag/transfers");

globalThis.Scalar.createApiReference("#reference", {
  content,
  servers: [{ url: ROOT }],
  featuredClients: ["shell/curl", "python/requests"],
  hideClientButton: true,
  showDeveloperTools: "never",
  documentDownloadType: "none",
  hideModels: true,
  // Nothing leaves this host.
  withDefaultFonts: false,
  telemetry: false,
  agent: { disabled: true },
  mcp: { disabled: true },
});
document.getElementById("loading").remove();

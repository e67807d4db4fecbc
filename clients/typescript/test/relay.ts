/** A proxy in front of the wallet that drops connections, or responds as a failing wallet would. */

import { once } from "node:events";
import { createServer, request } from "node:http";
import type { IncomingMessage, ServerResponse } from "node:http";
import { connect } from "node:net";
import type { AddressInfo } from "node:net";
import type { Duplex } from "node:stream";
import { text } from "node:stream/consumers";
import type { TestContext } from "node:test";

import { WALLET_URL } from "./wallet.js";

/** `lose`: the wallet handles the request, and the connection drops instead of its response. */
export type Fault =
  | "lose"
  | "pass"
  | { status: number; body?: unknown; retryAfter?: string; location?: string };

export class Relay {
  url = "";
  /** The bodies of all HTTP requests so far. */
  readonly bodies: string[] = [];
  /** The number of WebSocket handshakes so far. */
  handshakes = 0;
  /** While set, handshakes get this HTTP status. */
  handshakeStatus: number | undefined;
  onRequest = (_request: IncomingMessage) => {};
  readonly #faults: Fault[];
  readonly #sockets = new Set<Duplex>();
  readonly #server = createServer((incoming, response) => void this.#relay(incoming, response));

  private constructor(faults: Fault[]) {
    this.#faults = faults;
    this.#server.on("upgrade", (incoming, client) => this.#tunnel(incoming, client));
  }

  /** Start a relay for one test. Each request meets the next fault, and the last fault repeats. */
  static async start(t: TestContext, ...faults: Fault[]): Promise<Relay> {
    const relay = new Relay(faults);
    await once(relay.#server.listen(0, "127.0.0.1"), "listening");
    relay.url = `http://127.0.0.1:${(relay.#server.address() as AddressInfo).port}`;
    t.after(() => relay.stop());
    return relay;
  }

  stop(): void {
    this.#server.close().closeAllConnections();
    this.dropWebSockets();
  }

  dropWebSockets(): void {
    for (const socket of this.#sockets) socket.destroy();
  }

  /** Wait until the first client ends its WebSocket. */
  async webSocketClosed(): Promise<void> {
    const [client] = this.#sockets;
    await once(client!, "end", { signal: AbortSignal.timeout(60_000) });
  }

  /** Keep the WebSockets open, but forward nothing more. */
  freezeWebSockets(): void {
    for (const socket of this.#sockets) socket.unpipe();
  }

  async #relay(incoming: IncomingMessage, response: ServerResponse): Promise<void> {
    const body = await text(incoming).catch(() => undefined);
    if (body === undefined) return; // the client gave up
    const fault = this.#faults[this.bodies.length] ?? this.#faults.at(-1) ?? "pass";
    this.bodies.push(body);
    this.onRequest(incoming);
    if (typeof fault === "object") {
      const { status, retryAfter = "0", location = "/" } = fault;
      response.writeHead(status, { "Retry-After": retryAfter, Location: location });
      response.end(JSON.stringify(fault.body));
      return;
    }
    const { method, headers } = incoming;
    const forwarded = request(WALLET_URL + incoming.url, { method, headers, agent: false });
    forwarded.on("error", () => response.destroy());
    response.on("close", () => forwarded.destroy()); // or it would keep the process alive
    forwarded.on("response", (real) => {
      if (fault === "lose") real.resume().on("end", () => response.destroy());
      else real.pipe(response.writeHead(real.statusCode!, real.headers));
    });
    forwarded.end(body);
  }

  #tunnel({ url, headers }: IncomingMessage, client: Duplex): void {
    this.handshakes++;
    if (this.handshakeStatus) {
      client.on("error", () => {}).resume();
      client.end(`HTTP/1.1 ${this.handshakeStatus} Failed\r\nContent-Length: 0\r\n\r\n`);
      return;
    }
    const wallet = connect(Number(new URL(WALLET_URL).port), "127.0.0.1");
    const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}\r\n`);
    wallet.write(`GET ${url} HTTP/1.1\r\n${lines.join("")}\r\n`);
    client.pipe(wallet).pipe(client);
    for (const socket of [client, wallet]) this.#sockets.add(socket.on("error", () => {}));
  }
}

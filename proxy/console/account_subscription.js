// A live WebSocket subscription to one account. After a reconnect it resumes from the last cursor, so no
// change is missed or shown twice.
//
//   resting                                  the connection is not wanted
//   connecting ─▶ up                         the first message came
//   connecting, up ─▶ lost                   closed, silent for too long, or the proxy is full
//   lost ─▶ up                               a new connection works
//
// With packet loss, a browser may take minutes to notice a dead connection, and scripts cannot see
// WebSocket's own pings. So this class sends its own heartbeat and requires a response.

import { PREFIX } from "./api.js";

const PING_EVERY_MS = 2000;
const SILENCE_MS = 5000;
const BACKOFF_MIN_MS = 250;
const BACKOFF_MAX_MS = 5000;

export class AccountSubscription {
  #accountId;
  #onMessage;
  #onState;
  #state = "resting";
  #socket = null;
  #pinging = 0;
  #timer = 0; // until the silence is too long, or until the next attempt
  #pause = BACKOFF_MIN_MS;
  #seen = null; // the last cursor

  /** `onMessage` is called with the account's state, then with each change; an `error` is the last call.
   * `onState(state)` is called whenever the connection state changes, and after each failed attempt. */
  constructor(accountId, onMessage, onState) {
    this.#accountId = accountId;
    this.#onMessage = onMessage;
    this.#onState = onState;
  }

  /** Keep a connection open, or close it. */
  want(isWanted) {
    if (isWanted === (this.#state !== "resting")) return;
    this.#end();
    this.#setState(isWanted ? "connecting" : "resting");
    this.#pause = BACKOFF_MIN_MS;
    if (isWanted) this.#connect();
  }

  #connect() {
    const scheme = location.protocol === "https:" ? "wss:" : "ws:";
    this.#socket = new WebSocket(`${scheme}//${location.host}${PREFIX}/wallet/subscribe`);
    this.#socket.onopen = () => this.#subscribe(); // only a message proves that it is alive
    this.#socket.onmessage = (event) => this.#receive(JSON.parse(event.data));
    this.#socket.onclose = () => this.#lose();
    this.#pinging = setInterval(() => this.#send({ op: "ping" }), PING_EVERY_MS);
    this.#resetSilenceTimer();
  }

  #send(message) {
    if (this.#socket.readyState === WebSocket.OPEN) this.#socket.send(JSON.stringify(message));
  }

  #subscribe() {
    const cursors = this.#seen === null ? {} : { [this.#accountId]: this.#seen };
    this.#send({ op: "subscribe", accounts: [this.#accountId], from_cursor: cursors });
  }

  #resetSilenceTimer() {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#lose(), SILENCE_MS);
  }

  #receive(message) {
    if (message.code === "too_many_subscriptions") {
      this.#lose();
      return;
    }
    this.#resetSilenceTimer();
    this.#pause = BACKOFF_MIN_MS;
    this.#setState("up");
    if (message.type === "pong") return;
    if (["history_replaced", "sequence_not_reached"].includes(message.code) && this.#seen !== null) {
      this.#seen = null; // the wallet was restored from a backup: start again
      this.#subscribe();
      return;
    }
    this.#seen = message.cursor ?? null;
    this.#onMessage(message);
  }

  #lose() {
    this.#end();
    this.#setState("lost");
    this.#timer = setTimeout(() => this.#connect(), this.#pause);
    this.#pause = Math.min(2 * this.#pause, BACKOFF_MAX_MS);
  }

  #end() {
    clearTimeout(this.#timer);
    clearInterval(this.#pinging);
    if (this.#socket === null) return;
    this.#socket.onopen = this.#socket.onmessage = this.#socket.onclose = null;
    this.#socket.close();
    this.#socket = null;
  }

  #setState(state) {
    if (state === this.#state && state !== "lost") return;
    this.#state = state;
    this.#onState(state);
  }
}

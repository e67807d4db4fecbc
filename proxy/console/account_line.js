// One account, live over a WebSocket. After a reconnect it sends the last cursor that it has seen, so
// no change is missed or shown twice.
//
//   resting                                  the connection is not wanted
//   connecting ─▶ up                         the first message came
//   connecting, up ─▶ lost                   closed, or silent for too long
//   lost ─▶ up                               a new connection works
//
// When packets get lost, a browser may need minutes to notice a dead connection, and pages can't see the
// pings of WebSocket itself. So this one asks every few seconds, and an answer has to come.

const PING_EVERY_MS = 2000;
const SILENCE_MS = 5000;
const PAUSE_FIRST_MS = 250;
const PAUSE_MOST_MS = 5000;

export class AccountLine {
  #accountId;
  #take;
  #onState;
  #state = "resting";
  #socket = null;
  #pinging = 0;
  #timer = 0; // until the silence is too long, or until the next attempt
  #pause = PAUSE_FIRST_MS;
  #seen = null; // the last cursor

  /** `take` is called with the account's state, and then with each change. An `error` is the last call.
   * `onState(state)` is called with each new state of the connection. */
  constructor(accountId, take, onState) {
    this.#accountId = accountId;
    this.#take = take;
    this.#onState = onState;
  }

  /** Keep a connection open, or close it. */
  want(isWanted) {
    if (isWanted === (this.#state !== "resting")) return;
    this.#end();
    this.#become(isWanted ? "connecting" : "resting");
    this.#pause = PAUSE_FIRST_MS;
    if (isWanted) this.#connect();
  }

  #connect() {
    const scheme = location.protocol === "https:" ? "wss:" : "ws:";
    this.#socket = new WebSocket(`${scheme}//${location.host}/wallet/subscribe`);
    this.#socket.onopen = () => this.#subscribe(); // only messages show that it is not a silent one
    this.#socket.onmessage = (event) => this.#hear(JSON.parse(event.data));
    this.#socket.onclose = () => this.#lose();
    this.#pinging = setInterval(() => this.#say({ op: "ping" }), PING_EVERY_MS);
    this.#listen();
  }

  #say(message) {
    if (this.#socket.readyState === WebSocket.OPEN) this.#socket.send(JSON.stringify(message));
  }

  #subscribe() {
    const places = this.#seen === null ? {} : { [this.#accountId]: this.#seen };
    this.#say({ op: "subscribe", accounts: [this.#accountId], from_cursor: places });
  }

  #listen() {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#lose(), SILENCE_MS);
  }

  #hear(message) {
    this.#listen();
    this.#pause = PAUSE_FIRST_MS;
    this.#become("up");
    if (message.type === "pong") return;
    if (["history_replaced", "sequence_not_reached"].includes(message.code) && this.#seen !== null) {
      this.#seen = null; // the wallet was restored from a backup: start again
      this.#subscribe();
      return;
    }
    this.#seen = message.cursor ?? null;
    this.#take(message);
  }

  #lose() {
    this.#end();
    this.#become("lost");
    this.#timer = setTimeout(() => this.#connect(), this.#pause);
    this.#pause = Math.min(2 * this.#pause, PAUSE_MOST_MS);
  }

  #end() {
    clearTimeout(this.#timer);
    clearInterval(this.#pinging);
    if (this.#socket === null) return;
    this.#socket.onopen = this.#socket.onmessage = this.#socket.onclose = null;
    this.#socket.close();
    this.#socket = null;
  }

  #become(state) {
    if (state === this.#state) return;
    this.#state = state;
    this.#onState(state);
  }
}

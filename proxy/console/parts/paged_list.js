// A list that is read page by page. Its first page can be read again whenever the wallet changes.
//
// That waits while a person points at the list or has the focus in it. So no row moves away from a click.

import { ask, problemText, untilAnswered } from "../api.js";

const BETWEEN_MS = 1000; // people can't read rows that change faster
const HELD = ".list:is(:hover, :focus-within)";

export class PagedList {
  items = null; // null until the first page has come
  problem = null; // the document of a rejection
  next = null; // token of the next page
  #path;
  #name;
  #onChange;
  #isOpen = true;
  #isReading = false;
  #isLong = false; // shows more than the first page
  #read = null;
  #wanted = null;

  /** `path(version)` is the address of the first page, and `name` the field that holds the items. */
  constructor(path, name, onChange) {
    this.#path = path;
    this.#name = name;
    this.#onChange = onChange;
  }

  close() {
    this.#isOpen = false;
  }

  /** Read the first page, and read it again whenever the version is another one. */
  async follow(version) {
    this.#wanted = version;
    if (this.#isReading) return;
    this.#isReading = true;
    try {
      while (this.#isOpen && !this.#isLong && this.#read !== this.#wanted) {
        if (this.items === null || !document.querySelector(HELD)) {
          const asked = this.#wanted;
          await this.#readPage(this.#path(asked), []);
          this.#read = asked;
        }
        await new Promise((done) => setTimeout(done, BETWEEN_MS));
      }
    } finally {
      this.#isReading = false;
    }
  }

  /** Add the next page. The list no longer follows the wallet. */
  async more() {
    this.#isLong = true;
    const path = this.#path(this.#read);
    await this.#readPage(`${path}&page_token=${encodeURIComponent(this.next)}`, this.items);
  }

  async #readPage(path, before) {
    const answer = await untilAnswered(() => ask("GET", path), undefined, () => this.#isOpen);
    if (!this.#isOpen || !answer) return;
    this.problem = answer.ok ? null : answer.body;
    if (answer.ok) {
      this.items = [...before, ...answer.body[this.#name]];
      this.next = answer.body.next_page_token;
    }
    this.#onChange();
  }

  /** Why there is no list, as a text. */
  get says() {
    return this.problem ? problemText(this.problem) : "";
  }
}

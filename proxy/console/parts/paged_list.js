// A paginated list whose first page can be reloaded whenever the wallet changes.
//
// Reloading pauses while the list is hovered or focused, so that no row moves away from a click.

import { request, problemText, retryUntilResponse } from "../api.js";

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

  /** Load the first page, and reload it whenever the version changes. */
  async refresh(version) {
    this.#wanted = version;
    if (this.#isReading) return;
    this.#isReading = true;
    try {
      while (this.#isOpen && !this.#isLong && this.#read !== this.#wanted) {
        if (this.items === null || !document.querySelector(HELD)) {
          const requested = this.#wanted;
          await this.#readPage(this.#path(requested), []);
          this.#read = requested;
        }
        await new Promise((done) => setTimeout(done, BETWEEN_MS));
      }
    } finally {
      this.#isReading = false;
    }
  }

  /** Append the next page. From then on the list is no longer refreshed. */
  async more() {
    this.#isLong = true;
    const path = this.#path(this.#read);
    await this.#readPage(`${path}&page_token=${encodeURIComponent(this.next)}`, this.items);
  }

  async #readPage(path, before) {
    const response = await retryUntilResponse(() => request("GET", path), undefined, () => this.#isOpen);
    if (!this.#isOpen || !response) return;
    this.problem = response.ok ? null : response.body;
    if (response.ok) {
      this.items = [...before, ...response.body[this.#name]];
      this.next = response.body.next_page_token;
    }
    this.#onChange();
  }

  /** The error that prevented loading, as text. */
  get feedback() {
    return this.problem ? problemText(this.problem) : "";
  }
}

// Searches the keys by glob pattern and type. Each request examines a limited number of keys, so a search shows its
// progress and can be stopped. It pauses whenever it has found another page of keys.

import { h, set, text } from "./dom.js";
import { keysOf } from "./folders.js";
import { integer } from "./format.js";
import { momentOf, rangeOf, readJson } from "./key_requests.js";

const ROWS = 50;
const [STEP_KEYS_MIN, STEP_KEYS_MAX] = [500, 10000]; // the first steps are small, because most keys may match
const BUSY_PAUSE_MS = 1000;

/** Split what the user has typed into {prefix, match}. Without a wildcard, it is only a prefix. */
export function parsePattern(typed) {
  if (!/[*?[]/.test(typed)) return { prefix: typed, match: "" };
  const [literal] = typed.match(/^(?:\\.|[^*?[\\])*/s);
  return { prefix: literal.replace(/\\(.)/gs, "$1"), match: literal === typed ? "" : typed };
}

/** Return the text that `parsePattern` reads as this prefix. */
export const escapePrefix = (prefix) => (/[*?[]/.test(prefix) ? prefix.replace(/[*?[\\]/g, "\\$&") : prefix);

export class KeySearch {
  #onRows;
  #search = null; // {query, rows, wanted, scanned, cursor, restart, total, revision, isComplete}
  #run = null; // identifies the loop that is running
  #bar = h("progress", { "aria-label": "Progress of the search" });
  #note = h("span", { class: "note" });
  #button = h("button", { type: "button", class: "tool" });
  root = h("div", { class: "keys-progress", hidden: true }, this.#button, this.#note, this.#bar);

  /** `onRows` is called with {keys, revision} after each step. `attempt` runs an action and shows its error. */
  constructor(onRows, attempt) {
    this.#onRows = onRows;
    this.#button.addEventListener("click", () => (this.#run ? this.stop() : attempt(() => this.#continue())));
  }

  clear() {
    this.#run = this.#search = null;
    this.root.hidden = true;
  }

  stop() {
    this.#run = null;
    if (this.#search) this.#show();
  }

  /** Search the keys with `prefix`, until a page is full. `match` applies to whole keys. Throws a Refusal. */
  async start(query) {
    const restart = { start: "", count: 0, scanned: 0 };
    const search = (this.#search = { query, rows: [], wanted: 0, scanned: 0, cursor: null, restart, total: null, isComplete: false });
    if (!query.at) readJson("api/key/usage", { prefix: query.prefix, separators: "/:", limit: 1 }).then((usage) => (search.total = usage), () => {});
    await this.#continue();
  }

  async #continue() {
    const [search, run] = [this.#search, (this.#run = {})];
    if (search.rows.length >= search.wanted) search.wanted += ROWS;
    this.#show();
    try {
      for (let limit = STEP_KEYS_MIN; !search.isComplete && search.rows.length < search.wanted; limit = Math.min(4 * limit, STEP_KEYS_MAX)) {
        const page = await this.#request(search, limit).catch((refusal) => refusal);
        if (run !== this.#run) return;
        if (page.status === 410 && search.cursor) rewind(search);
        else if (!(page instanceof Error)) advance(search, page);
        else if (page.status !== 429) throw page;
        this.#show(page.status === 429 ? ` (waiting: ${page.message})` : "");
        this.#showRows();
        if (page.status === 429) await new Promise((resolve) => setTimeout(resolve, BUSY_PAUSE_MS));
        if (run !== this.#run) return;
      }
      this.#showRows();
    } finally {
      if (run === this.#run) this.stop();
    }
  }

  #request({ query: { prefix, match, type, at }, cursor, restart }, limit) {
    const filter = { ...(match && { match }), ...(type && { type }) };
    return readJson("api/keys", cursor ? { cursor, limit } : { ...rangeOf(prefix, restart), ...filter, ...momentOf(at, "at_revision"), limit });
  }

  #showRows() {
    const { rows, wanted, revision, isComplete } = this.#search;
    this.#onRows({ keys: rows.slice(0, wanted), revision }, isComplete);
  }

  #show(remark = "") {
    const { rows, wanted, scanned, total, isComplete } = this.#search;
    const isKnown = !isComplete && total?.keys > scanned;
    const outOf = isKnown ? ` of ${keysOf(total)}` : "";
    const isFull = rows.length >= wanted;
    this.root.hidden = false;
    text(this.#note, `${this.#run ? "Searching:" : isComplete ? "Searched all" : "Searched"} ${integer(scanned)}${outOf} keys${remark}`);
    set(this.#bar, { max: isKnown && total.keys, value: isKnown && scanned, hidden: isComplete || !(isKnown || this.#run) });
    text(this.#button, this.#run ? "Stop" : isFull ? "Show more" : "Continue");
    this.#button.hidden = isComplete && rows.length <= wanted;
  }
}

function advance(search, page) {
  search.rows.push(...page.keys);
  Object.assign(search, { scanned: search.scanned + page.scanned, cursor: page.cursor, revision: page.revision, isComplete: !page.more });
  if (page.last_key !== undefined) search.restart = { start: `${page.last_key}\0`, count: search.rows.length, scanned: search.scanned };
}

/** Go back to the last key that a request can name, because the cursor has expired. */
function rewind(search) {
  search.rows.length = search.restart.count;
  Object.assign(search, { scanned: search.restart.scanned, cursor: null });
}

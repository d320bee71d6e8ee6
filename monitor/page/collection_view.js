// Shows a Redis collection: its elements, a page at a time, and the consumer groups of a stream.

import { h, text } from "./dom.js";
import { integer } from "./format.js";
import { fault, readJson } from "./key_requests.js";
import { asRow, preview, previewOf, valueOf } from "./plain_text.js";
import { StreamGroups, timeOf } from "./stream_groups.js";
import { show, Table } from "./table.js";
import { ValueView } from "./value_view.js";

const MARKER = '{"vaultdb_collection":"c7f3a91e5d20b846"';
const PAGE_ELEMENTS = 25;
const FIELDS_MAX = 50;
const [FIRST, LAST] = [{}, { reverse: true }];

/** Return the summary that a value's text is, or null for a plain value. */
export const summaryOf = (value) => (value?.startsWith(MARKER) ? parseObject(value) : null);

/** Return {type, length} if a value has the form of a small hash, which is a JSON object of strings, and otherwise null. */
export function smallHashOf(value) {
  const values = Object.values(parseObject(value) ?? {});
  return values.length && values.every((one) => typeof one === "string") ? { type: "hash", length: values.length } : null;
}

function parseObject(value) {
  try {
    return value?.startsWith("{") && value.endsWith("}") ? JSON.parse(value) : null;
  } catch {
    return null;
  }
}

export const typeName = ({ type }) => (type === "zset" ? "sorted set" : type);

/** Return a one-line preview for the key list, which describes a collection instead of showing its summary. */
export function previewOfKey(row) {
  const summary = summaryOf(row.value);
  return summary ? h("i", {}, `${typeName(summary)} of ${integer(summary.length)}`) : preview(row);
}

const cell = (value) => h("button", { type: "button", class: "element", value: JSON.stringify(value) }, previewOf(value));

function entryName({ element: [id], isChosen }) {
  const time = timeOf(id);
  return h("div", { "aria-current": isChosen && "true" }, time ?? id, time ? h("div", { class: "note" }, id) : "");
}

function fields(flat) {
  const more = flat.length / 2 - FIELDS_MAX;
  return h("div", { class: "element-fields" }, ...flat.slice(0, 2 * FIELDS_MAX).map(cell), more > 0 ? `and ${integer(more)} more` : "");
}

const COLUMNS = {
  list: [["Index", ({ index }) => integer(index), "number"], ["Element", ({ element }) => cell(element), "wide"]],
  set: [["Member", ({ element }) => cell(element)]],
  hash: [["Field", ({ element }) => cell(element[0])], ["Value", ({ element }) => cell(element[1])]],
  zset: [["Member", ({ element }) => cell(element[0]), "wide"], ["Score", ({ element }) => String(element[1]), "number"]],
  stream: [["Entry", entryName, "entry"], ["Fields", ({ element }) => fields(element[1]), "wide"]],
};

export class CollectionView {
  #key;
  #start = null; // the parameters that select the page. FIRST and LAST stay at their end when the collection changes.
  #page = null; // the latest reply, with its elements in ascending order from `offset`
  #asked = 0;
  #isCurrent = false;
  #isRefreshing = false;
  #entry = null; // the id of the pending entry that the user has asked for
  #mustScroll = false;
  #table = null;
  #groups;
  #fault = h("div");
  #elements = h("div");
  #chosen = h("div");
  #range = h("span", { class: "note" });
  #moves = [() => FIRST, () => this.#earlier(), () => this.#later(), () => LAST];
  #buttons = this.#moves.map(() => h("button", { type: "button", class: "tool" }));
  #turner = h("div", { class: "key-tools", hidden: true }, ...this.#buttons, this.#range);
  root = h("div", { class: "key-collection" }, this.#fault, this.#turner, this.#elements, this.#chosen);

  /** `group` is the name of the consumer group to select first, or null. */
  constructor(key, group) {
    this.#key = key;
    this.#groups = new StreamGroups(key, group, (id) => this.#go({ reverse: true, id }, id));
    this.root.prepend(this.#groups.root);
    this.#buttons.forEach((button, index) => button.addEventListener("click", () => this.#go(this.#moves.at(this.#isStream ? -1 - index : index)())));
    this.#elements.addEventListener("click", ({ target }) => {
      const value = target.closest(".element")?.value;
      if (!value) return;
      this.#chosen.replaceChildren(new ValueView().show(valueOf(asRow(JSON.parse(value)))));
      this.#chosen.scrollIntoView({ block: "nearest" });
    });
  }

  /** Fetch the elements again, unless those of this revision are shown. A stream opens at its newest entries. */
  async refresh(revision, type) {
    if (this.#isRefreshing) return; // a slow reply would always be superseded
    this.#isRefreshing = true;
    if (!this.#start || (this.#page && type !== this.#page.type)) this.#start = type === "stream" ? LAST : FIRST;
    try {
      if (!this.#isCurrent || revision !== this.#page?.revision) await this.#fetch(this.#start);
      await this.#groups.refresh();
    } finally {
      this.#isRefreshing = false;
    }
  }

  get #isStream() {
    return this.#page.type === "stream";
  }

  // A page of large elements is short, so its neighbours are read outwards from its ends. Streams are addressed by id,
  // because trimming changes their positions.
  #earlier() {
    const { offset, elements } = this.#page;
    return { reverse: true, ...(this.#isStream ? { id: `(${elements[0][0]}` } : { offset: offset - 1 }) };
  }

  #later() {
    const { offset, elements } = this.#page;
    return this.#isStream ? { id: `(${elements.at(-1)[0]}` } : { offset: offset + elements.length };
  }

  /** Show the page at `start`, and highlight the stream entry with the id `entry`. */
  #go(start, entry = null) {
    [this.#entry, this.#mustScroll] = [entry, entry !== null];
    this.#fetch(start);
  }

  async #fetch(start) {
    const asked = (this.#asked += 1);
    this.#start = start;
    const page = await readJson("api/key/elements", { key: this.#key, ...start, limit: PAGE_ELEMENTS }).catch((refusal) => refusal);
    if (asked !== this.#asked) return;
    this.#isCurrent = !(page instanceof Error);
    show(this.#fault, this.#isCurrent ? "" : fault(page));
    if (page.status === 400 && start === LAST && !this.#page) await this.#fetch(FIRST); // a node of an earlier release
    else if (!this.#isCurrent) return;
    else if (page.length && !page.elements.length) await this.#fetch(start.reverse ? FIRST : LAST); // the collection has shrunk
    else if (start.reverse) this.#show({ ...page, offset: page.next === null ? 0 : page.next + 1, elements: page.elements.reverse() });
    else this.#show({ offset: start.offset ?? 0, ...page });
  }

  #show(page) {
    const { type, offset, length, elements } = page;
    if (type !== this.#page?.type) {
      this.#table = new Table("Elements", COLUMNS[type], "keys-table key-elements");
      this.#elements.replaceChildren(this.#table.root);
    }
    this.#page = page;
    const rows = elements.map((element, index) => ({ element, index: offset + index, isChosen: this.#isStream && element[0] === this.#entry }));
    const isAtEnd = [offset === 0, offset + elements.length === length];
    if (this.#isStream) for (const ascending of [rows, isAtEnd]) ascending.reverse();
    this.#table.update(rows, "The stream has no entries.");
    this.#groups.update(page.groups ?? []);
    this.#turner.hidden = isAtEnd.every(Boolean);
    this.#buttons.forEach((button, index) => {
      text(button, (this.#isStream ? ["Newest", "Newer", "Older", "Oldest"] : ["First", "Earlier", "Later", "Last"])[index]);
      button.disabled = isAtEnd[index < 2 ? 0 : 1];
    });
    text(this.#range, `${integer(offset + 1)} to ${integer(offset + elements.length)}`);
    if (!this.#isStream || this.#entry === null) return;
    const chosen = this.#elements.querySelector("[aria-current]");
    if (!chosen) show(this.#fault, h("p", { class: "keys-notice" }, `The entry ${this.#entry} has been deleted from the stream.`));
    if (this.#mustScroll) (chosen ?? this.#fault).scrollIntoView({ block: "center" });
    this.#mustScroll = false;
  }
}

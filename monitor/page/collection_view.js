// Shows a Redis collection: its elements, a page at a time, and the consumer groups of a stream.

import { h, text } from "./dom.js";
import { integer } from "./format.js";
import { fault, readJson } from "./key_requests.js";
import { preview, valueOf } from "./plain_text.js";
import { show, Table } from "./table.js";
import { ValueView } from "./value_view.js";

const MARKER = '{"vaultdb_collection":"c7f3a91e5d20b846"';
const PAGE_ELEMENTS = 25;
const FIELDS_MAX = 50;

/** Return the summary that a value's text is, or null for a plain value. */
export function summaryOf(value) {
  try {
    return value?.startsWith(MARKER) ? JSON.parse(value) : null;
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

const asRow = (value) => (typeof value === "string" ? { value } : { value_base64: value.base64 });
const cell = (value) => h("button", { type: "button", class: "element", value: JSON.stringify(value) }, value === "" ? h("i", {}, "empty") : preview(asRow(value)));

function fields(flat) {
  const more = flat.length / 2 - FIELDS_MAX;
  return h("div", { class: "element-fields" }, ...flat.slice(0, 2 * FIELDS_MAX).map(cell), more > 0 ? `and ${integer(more)} more` : "");
}

const COLUMNS = {
  list: [["Index", ({ index }) => integer(index), "number"], ["Element", ({ element }) => cell(element), "wide"]],
  set: [["Member", ({ element }) => cell(element)]],
  hash: [["Field", ({ element }) => cell(element[0])], ["Value", ({ element }) => cell(element[1])]],
  zset: [["Member", ({ element }) => cell(element[0]), "wide"], ["Score", ({ element }) => String(element[1]), "number"]],
  stream: [["Id", ({ element }) => element[0], "number"], ["Fields", ({ element }) => fields(element[1]), "wide"]],
};
const GROUP_COLUMNS = [
  ["Group", (group) => preview(asRow(group.name)), "wide"],
  ["Consumers", (group) => integer(group.consumers), "number"],
  ["Pending", (group) => integer(group.pending), "number"],
  ["Lag", (group) => (group.lag === null ? "unknown" : integer(group.lag)), "number"],
];

export class CollectionView {
  #key;
  #offset = 0;
  #page = null;
  #asked = 0;
  #isCurrent = false;
  #table = null;
  #fault = h("div");
  #elements = h("div");
  #chosen = h("div");
  #range = h("span", { class: "note" });
  #groups = new Table("Consumer groups", GROUP_COLUMNS, "keys-table key-groups");
  #buttons = ["First", "Earlier", "Later", "Last"].map((name) => h("button", { type: "button", class: "tool" }, name));
  #turner = h("div", { class: "key-tools", hidden: true }, ...this.#buttons, this.#range);
  root = h("div", { class: "key-collection" }, this.#fault, this.#groups.root, this.#turner, this.#elements, this.#chosen);

  constructor(key) {
    this.#key = key;
    const offsets = [() => 0, () => this.#offset - PAGE_ELEMENTS, () => this.#page.next, () => this.#page.length - PAGE_ELEMENTS];
    this.#buttons.forEach((button, index) => button.addEventListener("click", () => this.#fetch(offsets[index]())));
    this.#elements.addEventListener("click", ({ target }) => {
      const value = target.closest(".element")?.value;
      if (!value) return;
      this.#chosen.replaceChildren(new ValueView().show(valueOf(asRow(JSON.parse(value)))));
      this.#chosen.scrollIntoView({ block: "nearest" });
    });
  }

  /** Fetch the elements again, unless those of this revision are shown. */
  async refresh(revision) {
    if (!this.#isCurrent || revision !== this.#page.revision) await this.#fetch(this.#offset);
  }

  async #fetch(wanted) {
    const [asked, offset] = [(this.#asked += 1), (this.#offset = Math.max(0, wanted))];
    const page = await readJson("/api/key/elements", { key: this.#key, offset, limit: PAGE_ELEMENTS }).catch((refusal) => refusal);
    if (asked !== this.#asked) return;
    this.#isCurrent = !(page instanceof Error);
    show(this.#fault, this.#isCurrent ? "" : fault(page));
    if (!this.#isCurrent) return;
    if (offset && !page.elements.length) await this.#fetch(page.length - PAGE_ELEMENTS); // the collection has shrunk
    else this.#show(page, offset);
  }

  #show(page, offset) {
    if (page.type !== this.#page?.type) {
      this.#table = new Table("Elements", COLUMNS[page.type], "keys-table key-elements");
      this.#elements.replaceChildren(this.#table.root);
    }
    this.#page = page;
    this.#table.update(page.elements.map((element, index) => ({ element, index: offset + index })), "The stream has no entries.");
    this.#groups.update(page.groups ?? []);
    this.#turner.hidden = !offset && page.next === null;
    this.#buttons.forEach((button, index) => (button.disabled = index < 2 ? !offset : page.next === null));
    text(this.#range, `${integer(offset + 1)} to ${integer(offset + page.elements.length)}`);
  }
}

// The folders under the key browser's prefix, by size or by name, with the number and the size of their keys.
// A folder ends at the next "/" or ":".

import { databaseOf, nameIn } from "./databases.js";
import { h, text } from "./dom.js";
import { bytes, integer } from "./format.js";
import { addressOf, readJson } from "./key_requests.js";
import { bar, panel, Table } from "./table.js";

const [FEW, ENTRIES_MAX, RANGES_MAX] = [8, 500, 8];
const QUALIFIERS = { exact: "", estimate: "about\u00a0", at_least: "at least\u00a0" };

export const keysOf = (usage) => QUALIFIERS[usage.accuracy] + integer(usage.keys);
const sizeOf = (usage) => QUALIFIERS[usage.accuracy] + bytes(usage.bytes);

const byName = new Intl.Collator("en", { numeric: true }).compare;

/** Whether a row of a scan is directly in the folder `prefix`, and not in a subfolder. */
export const isOwnKey = (prefix, row) => !/[/:]/.test(row.key?.slice(prefix.length) ?? atob(row.key_base64).slice(new Blob([prefix]).size));

export class Folders {
  #usage = null;
  #showsAll = false;
  #sortsByName = false;
  #sort = h("button", { type: "button", class: "as-link" });
  #asked = 0;
  #total = h("span", { class: "note" });
  #all = h("button", { type: "button", class: "as-link" });
  #table = new Table("Folders", [
    ["Folder", ({ name }) => h("a", { href: addressOf({ prefix: name }) }, nameIn(databaseOf(this.#usage.prefix), name)), "name"],
    ["Share", (entry) => bar(entry.bytes, this.#usage.bytes), "share"],
    ["Keys", keysOf, "number"],
    ["Size", sizeOf, "number"],
  ]);
  root = panel("Folders", "folders", this.#table.root, this.#all);

  constructor() {
    this.root.firstChild.append(this.#sort, this.#total);
    this.#sort.addEventListener("click", () => {
      this.#sortsByName = !this.#sortsByName;
      this.#show();
    });
    this.#all.addEventListener("click", () => {
      this.#showsAll = !this.#showsAll;
      this.#show();
    });
  }

  clear() {
    this.#asked += 1;
    this.#showsAll = false;
    this.#usage = null;
    this.root.hidden = true;
  }

  async load(prefix) {
    const asked = (this.#asked += 1);
    const measure = (split) => readJson("api/key/usage", { prefix, ...split, limit: ENTRIES_MAX });
    let usage = null;
    try {
      // Nodes of earlier releases split only at one separator.
      usage = await measure({ separators: "/:" }).catch((refusal) => (refusal.status === 400 ? measure({}) : Promise.reject(refusal)));
    } catch (refusal) {
      if (refusal.status === undefined) throw refusal; // the list of keys shows why reads fail
    }
    if (asked !== this.#asked) return;
    this.#usage = usage;
    this.root.hidden = !usage?.keys;
    if (usage) this.#show();
  }

  /** Read up to `limit` of the folder's own keys after the key `last`, with one scan for each gap between subfolders. */
  async ownKeysAfter(last, limit) {
    const { prefix, entries = [] } = this.#usage ?? {};
    const later = entries.filter(({ name }) => name > last).sort((one, other) => (one.name < other.name ? -1 : 1));
    const [ranges, rows] = [[], []];
    later.forEach(({ name, folder }, index) => {
      if (folder) return;
      if (index === 0 || later[index - 1].folder) ranges.push({ start: name });
      ranges.at(-1).end = `${name}\0`;
    });
    for (const range of ranges.slice(0, RANGES_MAX)) {
      if (rows.length >= limit) break;
      const { keys = [] } = await readJson("api/keys", { ...range, limit, final: true }).catch(() => ({})); // later pages have them
      rows.push(...keys.filter((row) => row.key !== undefined && isOwnKey(prefix, row)));
    }
    return rows.slice(0, limit);
  }

  #show() {
    const usage = this.#usage;
    const folders = usage.entries.filter((entry) => entry.folder && entry.name !== undefined);
    if (this.#sortsByName) folders.sort((one, other) => byName(one.name, other.name));
    text(this.#sort, this.#sortsByName ? "Sort by size" : "Sort by name");
    this.#sort.hidden = folders.length < 2;
    this.#table.update(this.#showsAll ? folders : folders.slice(0, FEW));
    text(this.#total, `${folders.length ? "" : "No folders here · "}${keysOf(usage)} ${usage.keys === 1 ? "key" : "keys"} and ${sizeOf(usage)} in total`);
    text(this.#all, this.#showsAll ? "Show fewer" : `Show ${usage.other.keys ? "the largest" : "all"} ${folders.length}`);
    this.#all.hidden = folders.length <= FEW;
  }
}

// The folders under the key browser's prefix, the largest first, with the number and the size of their keys.
// A folder ends at the next "/" or ":".

import { databaseOf, nameIn } from "./databases.js";
import { h, text } from "./dom.js";
import { bytes, integer } from "./format.js";
import { addressOf, readJson } from "./key_requests.js";
import { bar, panel, Table } from "./table.js";

const [FEW, ENTRIES_MAX] = [8, 500];
const QUALIFIERS = { exact: "", estimate: "about\u00a0", at_least: "at least\u00a0" };

export const keysOf = (usage) => QUALIFIERS[usage.accuracy] + integer(usage.keys);
const sizeOf = (usage) => QUALIFIERS[usage.accuracy] + bytes(usage.bytes);

export class Folders {
  #usage = null;
  #showsAll = false;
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
    this.root.firstChild.append(this.#total);
    this.#all.addEventListener("click", () => {
      this.#showsAll = !this.#showsAll;
      this.#show();
    });
  }

  clear() {
    this.#asked += 1;
    this.#showsAll = false;
    this.root.hidden = true;
  }

  async load(prefix) {
    const asked = (this.#asked += 1);
    const measure = (split) => readJson("/api/key/usage", { prefix, ...split, limit: ENTRIES_MAX });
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

  #show() {
    const usage = this.#usage;
    const folders = usage.entries.filter((entry) => entry.folder && entry.name !== undefined);
    this.#table.update(this.#showsAll ? folders : folders.slice(0, FEW));
    text(this.#total, `${folders.length ? "" : "No folders here · "}${keysOf(usage)} ${usage.keys === 1 ? "key" : "keys"} and ${sizeOf(usage)} in total`);
    text(this.#all, this.#showsAll ? "Show fewer" : `Show ${usage.other.keys ? "the largest" : "all"} ${folders.length}`);
    this.#all.hidden = folders.length <= FEW;
  }
}

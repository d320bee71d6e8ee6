// The longest lists and the consumer groups with the most lag, under the key browser's prefix.

import { databaseOf, nameIn } from "./databases.js";
import { h, text } from "./dom.js";
import { integer, NONE } from "./format.js";
import { addressOf, readJson } from "./key_requests.js";
import { previewOf } from "./plain_text.js";
import { panel, Table } from "./table.js";

const FEW = 4; // of each kind

export class Backlog {
  #prefix = "";
  #asked = 0;
  #note = h("span", { class: "note" });
  #table = new Table("Backlog", [
    ["List or stream", (queue) => this.#link(queue)],
    ["Group", ({ name }) => (name === undefined ? NONE : previewOf(name))],
    ["Waiting", ({ length, undelivered }) => integer(length ?? undelivered), "number"],
    ["Pending", ({ pending }) => integer(pending), "number"],
  ], "keys-table");
  root = panel("Backlog", "backlog", this.#table.root);

  constructor() {
    this.root.firstChild.append(this.#note);
  }

  clear() {
    this.#asked += 1;
    this.root.hidden = true;
  }

  async load(prefix) {
    const asked = (this.#asked += 1);
    const { lists = [], groups = [], complete } = await readJson("api/keys", { prefix, backlog: true }).catch((refusal) => {
      if (refusal.status === undefined) throw refusal;
      return {}; // the list of keys shows why reads fail
    });
    if (asked !== this.#asked) return;
    const waiting = (queue) => queue.length ?? queue.undelivered;
    const queues = [...lists.slice(0, FEW), ...groups.slice(0, FEW)].sort((one, other) => waiting(other) - waiting(one));
    this.#prefix = prefix;
    this.#table.update(queues);
    text(this.#note, complete ? "" : "Some keys were skipped. Open a folder to see more.");
    this.root.hidden = !queues.length;
  }

  #link({ key, name }) {
    if (typeof key !== "string") return previewOf(key);
    const place = { prefix: this.#prefix || databaseOf(key), key, group: typeof name === "string" && name };
    return h("a", { href: addressOf(place) }, nameIn(databaseOf(this.#prefix), key));
  }
}

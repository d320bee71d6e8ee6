// The tapes under the key browser's prefix, with the position and the lag of each consumer.
// Only tapes that have a consumer, or an entry among the listed keys, are shown.

import { h } from "./dom.js";
import { integer, NONE } from "./format.js";
import { addressOf, askJson, reads, readJson } from "./key_requests.js";
import { plain } from "./plain_text.js";
import { panel, Table } from "./table.js";

const [POSITIONS, LOCKS] = ["consumer/", "lock/consumer/"]; // see vaultdb/client/consumers.py
const CONSUMERS_MAX = 1000;
const TAPES_MAX = 50; // as in monitor/limits.py
const ENTRY = /^(.+)0\d{19}$/s;

export class Tapes {
  #table = new Table("Tapes", [
    ["Tape", ({ tape }) => h("a", { href: addressOf({ prefix: tape }) }, plain(tape))],
    ["Last entry", ({ last }) => integer(last), "number"],
    ["Consumer", ({ name }) => plain(name ?? NONE)],
    ["Position", ({ position }) => integer(position), "number"],
    ["Lag", ({ last, position }) => integer(Math.max(0, last - position)), "number"],
    ["Active process", ({ owner }) => plain(owner ?? NONE)],
  ]);
  #note = h("p", { class: "note" });
  #asked = 0;
  #forbidden = new Map(); // the refusals of scans, which are not repeated
  root = panel("Tapes", "tapes", this.#table.root, this.#note);

  clear() {
    this.#asked += 1;
    this.#forbidden.clear();
    this.root.hidden = true;
  }

  /** Show the tapes under `prefix` that have a consumer, or an entry among the listed `keys`. */
  async load(prefix, keys) {
    const asked = (this.#asked += 1);
    const notes = new Set();
    const noting = (what, fallback) => (refusal) => {
      notes.add(`${what} unknown: ${refusal.message.replaceAll("`", "")}.`);
      return fallback;
    };
    const scan = async (start) => {
      const page = await this.#scan(start).catch(noting("Consumers are", { keys: [] }));
      if (page.more) notes.add("There are more consumers; vaultdb consumers lists them all.");
      return page.keys.filter((row) => row.key !== undefined).map((row) => [row.key.slice(start.length), row.value]);
    };
    const positions = (await scan(POSITIONS)).flatMap(([id, value]) => {
      const [, name, tape] = id.match(/^([^/]+)\/(.+)$/s) ?? [];
      return tape?.startsWith(prefix) && /^\s*\d+\s*$/.test(value) ? [{ id, name, tape, position: Number(value) }] : [];
    });
    const owners = new Map(positions.length ? await scan(LOCKS) : []);
    const listed = keys.map((row) => row.key?.match(ENTRY)?.[1]).filter((tape) => tape?.startsWith(prefix));
    const all = [...new Set([...positions.map((one) => one.tape), ...listed])].sort();
    const tapes = all.slice(0, TAPES_MAX);
    if (all.length > TAPES_MAX) notes.add(`Only the first ${TAPES_MAX} tapes are shown.`);
    const { results } = tapes.length && !reads.staleNode
      ? await askJson("api/key/tapes", tapes.map((tape) => ["prefix", tape])).catch(noting("The last entries are", { results: [] }))
      : { results: [] };
    if (asked !== this.#asked) return;
    const rows = tapes.flatMap((tape, index) => {
      const last = results[index]?.number;
      const consumers = positions.filter((one) => one.tape === tape).map((one) => ({ ...one, last, owner: owners.get(one.id) }));
      return consumers.length || last === 0 ? consumers : [{ tape, last }]; // keys can look like entries without being any
    });
    this.#table.update(rows);
    this.#note.replaceChildren(plain([...notes].join(" ")));
    this.root.hidden = !rows.length;
  }

  async #scan(prefix) {
    if (this.#forbidden.has(prefix)) throw this.#forbidden.get(prefix);
    try {
      return await readJson("api/keys", { prefix, limit: CONSUMERS_MAX });
    } catch (refusal) {
      if (refusal.status === 403) this.#forbidden.set(prefix, refusal);
      throw refusal;
    }
  }
}

// The page of the load: the busiest clients, keys and prefixes, the slow requests, and the limits of tokens.

import { h, message, text } from "./dom.js";
import { bytes, decimal, eventTime, integer, milliseconds, NONE, utc } from "./format.js";
import { addressOf, askJson } from "./key_requests.js";
import { plain } from "./plain_text.js";
import { repeat } from "./repeat.js";
import { bar, panel, Table } from "./table.js";

const EVERY_MS = 1000;
const [CLIENTS_MAX, KEYS_MAX, SLOW_MAX] = [20, 10, 25];
const NOTHING = { clients: [], keys: [], prefixes: [], slow: [], limits: [] };

const rate = (name, field) => [name, (row) => decimal(row[field]), "number"];
const failures = (name, field) => [name, (row) => h("span", { "data-notable": row[field] > 0 }, decimal(row[field])), "number"];
const traffic = (name, field) => [name, (row) => `${bytes(Math.round(row[field]))}/s`, "number"];
const limit = (name, field, format = integer) => [name, (row) => (row[field] === null ? h("span", { class: "note" }, "no limit") : format(row[field])), "number"];
const share = ["Share", (row) => bar(row.weight, row.total), "share"];
const uses = [share, rate("Reads/s", "reads_per_s"), rate("Writes/s", "writes_per_s")];
const notUtf8 = (escaped) => h("span", { class: "escape", title: "This name is not UTF-8, so the key browser cannot search for it." }, plain(escaped));
const prefixLink = ({ prefix, prefix_base64: base64 }) => (base64 ? notUtf8(prefix) : h("a", { href: addressOf({ prefix }) }, plain(prefix)));

/** Return a link to the key of a row. An append counts for its tape, so a name that ends with a slash opens as a folder. */
function keyLink({ key, key_base64: base64 }) {
  if (base64) return notUtf8(key);
  const prefix = key.slice(0, key.lastIndexOf("/") + 1);
  return h("a", { href: addressOf({ prefix, key: key !== prefix && key }) }, plain(key));
}

/** Return the first rows, at `most` that many, each with its `weight` and the `total` weight of all. */
function top(rows, most, weigh = (row) => row.reads_per_s + row.writes_per_s) {
  const total = rows.reduce((sum, row) => sum + weigh(row), 0);
  return rows.slice(0, most).map((row) => ({ ...row, weight: weigh(row), total }));
}

export class LoadPage {
  #state = h("p", { class: "note", id: "load-state" });
  #fault = h("p", { "data-fault": true, role: "status" });
  #hidden = h("p", { class: "note" });
  #isRefused = false;
  #clients = new Table("Top clients", [
    ["Client", (row) => plain(row.label), "name"],
    share,
    rate("Requests/s", "requests_per_s"),
    rate("Writes/s", "write_requests_per_s"),
    traffic("Received", "received_bytes_per_s"),
    traffic("Sent", "sent_bytes_per_s"),
    failures("Errors/s", "errors_per_s"),
    failures("Refused/s", "refused_per_s"),
    ["Connections", (row) => integer(row.connections), "number"],
  ]);
  #keys = new Table("Hot keys", [["Key", keyLink, "name"], ...uses]);
  #prefixes = new Table("Hot prefixes", [["Prefix", prefixLink, "name"], ...uses]);
  #slow = new Table("Slow requests", [
    ["Time", (row) => h("time", { title: utc(row.time_ms) }, eventTime(row.time_ms, Date.now()))],
    ["Duration", (row) => milliseconds(row.duration_ms), "number"],
    ["Request", (row) => plain(row.request)],
    ["Key", (row) => (row.key === null ? NONE : keyLink(row)), "name"],
    ["Client", (row) => plain(row.token ?? ([row.address, row.name].filter(Boolean).join(" ") || NONE)), "name"],
    ["Status", (row) => String(row.status), "number"],
    ["Node", (row) => row.node],
  ]);
  #limits = new Table("Limits per node", [
    ["Token", (row) => plain(row.token), "name"],
    limit("Reads/s", "reads"),
    limit("Writes/s", "writes"),
    limit("Written bytes/s", "written_bytes", bytes),
    limit("Connections", "connections"),
  ]);

  constructor(root) {
    root.replaceChildren(
      h("section", { class: "panel", "aria-label": "Load" }, h("div", { class: "page-head" }, h("h1", {}, "Load"), this.#state), this.#fault),
      panel("Top clients", "", this.#clients.root),
      h("div", { class: "halves" }, panel("Hot keys", "", this.#keys.root, this.#hidden), panel("Hot prefixes", "", this.#prefixes.root)),
      panel("Limits per node", "", this.#limits.root),
      panel("Slow requests", "", this.#slow.root),
    );
    repeat(root, EVERY_MS, () => this.load());
  }

  get notLive() {
    return this.#isRefused ? "no data" : null;
  }

  async load() {
    let load = NOTHING;
    try {
      load = await askJson("api/load", {});
      text(this.#state, `Averages over the last ${integer(load.window_s)} s on ${load.nodes.length} ${load.nodes.length === 1 ? "node" : "nodes"}. The rates of keys are sampled.`);
      const missing = Object.keys(load.missing);
      const reasons = [...new Set(Object.values(load.missing))];
      message(this.#fault, reasons.map((reason) => `Not included: ${missing.filter((node) => load.missing[node] === reason).join(", ")} (${reason}).`).join(" "));
    } catch (refusal) {
      if (refusal.status === undefined) throw refusal;
      text(this.#state, "");
      message(this.#fault, refusal.message);
    }
    this.#isRefused = load === NOTHING;
    const ifKnown = (words) => (this.#isRefused ? "Unknown." : words);
    this.#clients.update(top(load.clients, CLIENTS_MAX, (row) => row.requests_per_s), ifKnown("No client is active."));
    this.#keys.update(top(load.keys, KEYS_MAX), load.hidden_keys ? "" : ifKnown("There are no hot keys."));
    this.#prefixes.update(top(load.prefixes, KEYS_MAX), ifKnown("There are no hot prefixes that you may read."));
    this.#slow.update(load.slow.slice(0, SLOW_MAX), ifKnown("There are no slow requests."));
    this.#limits.update(load.limits, ifKnown("No token has a limit. Set one with `vaultdb token limit NAME --writes 100`."));
    text(this.#hidden, load.hidden_keys ? `Hot keys that your token cannot read: ${load.hidden_keys}.` : "");
  }
}

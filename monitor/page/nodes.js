// The table of nodes. Rows are created once and then updated in place.

import { h, message, set, text } from "./dom.js";
import { bytes, decimal, integer, keys, milliseconds, percent } from "./format.js";
import { badgeOf, conditionOf, pageOf } from "./state.js";

const FIGURES = [
  ["Lag", (node) => integer(node.lag), "Entries that the leader has committed and this node has not applied yet", (node) => node.lag > 1000],
  ["Writes/s", (node) => decimal(node.writes_per_s), "Successful writes by the clients of this node"],
  ["Reads/s", (node) => decimal(node.reads_per_s), "Reads requested by the clients of this node"],
  ["Keys", (node) => keys(node.status ?? {}), "The number of keys, which is an estimate above 16,384"],
  ["Data size", (node) => bytes(node.status?.data_bytes), "The size of the database files, including the history"],
  ["Disk sync", (node) => milliseconds(node.status?.disk.sync_ms), "The typical time to sync the log to disk", (node) => node.status?.disk.is_slow],
  ["Disk free", (node) => bytes(node.status?.disk.free_bytes), "Free space on the disk that holds the data directory", (node) => node.status?.disk.is_full],
  ["CPU", (node) => percent(node.status?.cpu_percent), "CPU usage of all the node's processes, as a share of one core"],
  ["Memory", (node) => bytes(node.status?.memory_bytes), "Memory used by all the node's processes"],
  ["Revision", (node) => integer(node.status?.revision), "The latest revision that this node has applied"],
];

export class NodeTable {
  #body = h("tbody", { role: "rowgroup" });
  #rows = new Map();

  constructor(table) {
    set(table, { role: "table" });
    const heads = FIGURES.map(([name, , meaning]) => h("th", { scope: "col", role: "columnheader", class: "number", title: meaning }, name));
    const names = ["Node", "State"].map((name) => h("th", { scope: "col", role: "columnheader" }, name));
    table.append(h("thead", { role: "rowgroup" }, h("tr", { role: "row" }, ...names, ...heads)), this.#body);
  }

  /** Update the rows. `sinceMs` is the age of the report, which is added to the ages in it. */
  update(nodes, sinceMs, pollMs) {
    for (const [name, row] of this.#rows) {
      if (!nodes.some((node) => node.name === name)) {
        row.item.remove();
        this.#rows.delete(name);
      }
    }
    nodes.forEach((node, index) => {
      const row = this.#rows.get(node.name) ?? makeRow(node);
      this.#rows.set(node.name, row);
      const place = this.#body.children[index] ?? null;
      if (place !== row.item) this.#body.insertBefore(row.item, place);
      set(row.head, { class: `node-name hue-${index % 7}` }); // the same colour as in the charts
      fillRow(row, node, sinceMs, pollMs);
    });
  }
}

function makeRow(node) {
  const badge = h("span", { class: "badge" });
  const condition = h("span", { class: "condition" });
  const cells = FIGURES.map(([name]) => h("td", { role: "cell", class: "number", "data-label": name }));
  const head = h("th", { scope: "row", role: "rowheader" }, h("a", { href: pageOf(node.name) }, node.name));
  const item = h("tr", { role: "row", "data-node": node.name }, head, h("td", { role: "cell", class: "state" }, badge, condition), ...cells);
  return { item, head, badge, condition, cells };
}

function fillRow(row, node, sinceMs, pollMs) {
  set(row.item, { "data-contact": node.contact });
  const [badge, kind] = badgeOf(node);
  text(row.badge, badge);
  set(row.badge, { "data-kind": kind });
  message(row.condition, conditionOf(node, sinceMs, pollMs));
  set(row.condition, { title: node.reason?.replaceAll("`", "") ?? null });
  FIGURES.forEach(([, figure, , isNotable], index) => {
    text(row.cells[index], figure(node));
    set(row.cells[index], { "data-notable": Boolean(isNotable?.(node)) });
  });
}

// Panels and tables. A table is updated in place, so that a selection, the focus and a click survive an update.

import { h, message, set } from "./dom.js";

export function panel(title, kind, ...content) {
  return h("section", { class: `panel ${kind}`, "aria-label": title }, h("div", { class: "panel-head" }, h("h2", {}, title)), ...content);
}

/** Make `content`, a string or an element, the only child of `element`, unless an equal child is there already. */
export function show(element, content) {
  const child = typeof content === "string" ? document.createTextNode(content) : content;
  if (element.childNodes.length !== 1 || !element.firstChild.isEqualNode(child)) element.replaceChildren(child);
}

export class Table {
  root;
  #columns;
  #body = h("tbody");
  #frame;
  #empty = h("p", { class: "empty", hidden: true });

  /** A column is [heading, (row) → a string or an element, an optional class]. The first column names the row. */
  constructor(title, columns, kind = "") {
    this.#columns = columns;
    const heads = columns.map(([name, , style = null]) => h("th", { scope: "col", class: style }, name));
    const table = h("table", { class: `plain-table ${kind}`, "aria-label": title }, h("thead", {}, h("tr", {}, ...heads)), this.#body);
    this.#frame = h("div", { class: "table-frame", tabindex: "0", role: "group", "aria-label": title, hidden: true }, table);
    this.root = h("div", {}, this.#frame, this.#empty);
  }

  /** Show `rows`, or the message `empty` if there are none. */
  update(rows, empty = "") {
    const body = this.#body;
    set(message(this.#empty, empty), { hidden: rows.length > 0 || !empty });
    this.#frame.hidden = !rows.length;
    while (body.rows.length > rows.length) body.lastElementChild.remove();
    while (body.rows.length < rows.length) {
      body.append(h("tr", {}, ...this.#columns.map(([, , style = null], index) => h(index ? "td" : "th", { scope: !index && "row", class: style }))));
    }
    rows.forEach((row, index) => this.#columns.forEach(([, read], column) => show(body.rows[index].cells[column], read(row))));
  }
}

/** Return a bar whose length shows `value` as a share of `most`. */
export const bar = (value, most) => h("meter", { value, max: most || 1, "aria-hidden": "true" });

// Shows the events of the whole cluster or of one node, the newest first.

import { h, message, set, text } from "./dom.js";
import { eventTime, unbroken, utc } from "./format.js";

export const EVENTS_MAX = 500;
export const SIGNS = { info: "●", good: "✓", warning: "▲", critical: "✕" };

export class EventList {
  #list;
  #empty;
  #count;

  /** `count` is an optional element that shows the number of events. */
  constructor(list, empty, count = null) {
    this.#list = list;
    this.#empty = empty;
    this.#count = count;
  }

  /** Add `events` to the list, or replace the list with them if `fresh` is true. */
  update(events, fresh) {
    if (fresh) this.#list.replaceChildren();
    const nowMs = Date.now();
    for (const event of events) this.#list.prepend(makeRow(event, nowMs));
    const rows = this.#list.children;
    while (rows.length > EVENTS_MAX) this.#list.lastElementChild.remove();
    this.#empty.hidden = rows.length > 0;
    this.#list.hidden = !rows.length;
    if (this.#count) text(this.#count, rows.length ? `newest first, ${rows.length} of at most ${EVENTS_MAX}` : "");
  }
}

function makeRow(event, nowMs) {
  const time = h("time", { datetime: new Date(event.at_ms).toISOString(), title: utc(event.at_ms) }, eventTime(event.at_ms, nowMs));
  const sign = h("span", { class: "event-sign", role: "img" }, SIGNS[event.level] ?? SIGNS.info);
  set(sign, { "aria-label": event.level });
  return h("li", { "data-level": event.level, "data-kind": event.kind }, time, sign, message(h("span", { class: "event-text" }), unbroken(event.text)));
}

// The consumer groups of a stream. The selected group also shows its consumers and its oldest pending entries.

import { h } from "./dom.js";
import { duration, integer, NONE, utc } from "./format.js";
import { fault, readJson } from "./key_requests.js";
import { previewOf } from "./plain_text.js";
import { show, Table } from "./table.js";

const PENDING_ROWS = 5;
const [TIME_MS_MIN, TIME_MS_MAX] = [Date.UTC(2000, 0), Date.UTC(2200, 0)];

/** Return the time in an entry's id, or null if the id was chosen by a program and is no time. */
export function timeOf(id) {
  const ms = parseInt(id, 10);
  return ms >= TIME_MS_MIN && ms < TIME_MS_MAX ? utc(ms) : null;
}

export class StreamGroups {
  #key;
  #selected; // the name of a group, or null
  #all = [];
  #asked = 0;
  #groups = new Table("Consumer groups", [
    ["Group", ({ name }) => this.#choice(name), "wide"],
    ["Consumers", ({ consumers }) => integer(consumers), "number"],
    ["Pending", ({ pending }) => integer(pending), "number"],
    ["Lag", ({ undelivered, lag }) => integer(undelivered ?? lag), "number"],
  ], "keys-table key-groups");
  #pending = new Table("Oldest pending entries", [
    ["Oldest pending", ({ id }) => h("button", { type: "button", class: "as-link", value: id, title: timeOf(id) }, id), "entry"],
    ["Age", ({ id, age_ms: ms }) => (timeOf(id) ? duration(ms) : NONE), "number"],
    ["Idle", ({ idle_ms: ms }) => duration(ms), "number"],
    ["Deliveries", ({ deliveries }) => integer(deliveries), "number"],
    ["Consumer", ({ consumer }) => previewOf(consumer), "wide"],
  ], "keys-table key-pending");
  #consumers = new Table("Consumers", [
    ["Consumer", ({ name }) => previewOf(name), "wide"],
    ["Pending", ({ pending }) => integer(pending), "number"],
    ["Idle", ({ idle_ms: ms }) => duration(ms), "number"],
  ], "keys-table key-consumers");
  #head = h("h3");
  #fault = h("div");
  #details = h("div", { class: "key-group", hidden: true }, this.#head, this.#fault, this.#pending.root, this.#consumers.root);
  root = h("div", {}, this.#groups.root, this.#details);

  /** `onEntry` is called with the id of a pending entry that the user wants to see. */
  constructor(key, selected, onEntry) {
    [this.#key, this.#selected] = [key, selected];
    this.#groups.root.addEventListener("click", ({ target }) => {
      const choice = target.closest("button");
      if (!choice) return;
      this.#selected = choice.value;
      this.update(this.#all);
      this.#groups.root.querySelector("[aria-current]").focus();
      this.refresh();
    });
    this.#pending.root.addEventListener("click", ({ target }) => target.matches("button") && onEntry(target.value));
  }

  /** Show `groups`. Unless one of them is selected, select the one with the most pending entries. */
  update(groups) {
    const selectable = groups.filter(({ name }) => typeof name === "string"); // a request can name only UTF-8
    if (!selectable.some(({ name }) => name === this.#selected)) this.#selected = selectable.sort((one, other) => other.pending - one.pending)[0]?.name ?? null;
    this.#all = groups;
    this.#groups.update(groups);
    if (this.#selected === null) this.#details.hidden = true;
  }

  /** Read the selected group again. Its ages change even if the stream does not. */
  async refresh() {
    const [asked, group] = [(this.#asked += 1), this.#selected];
    if (group === null) return;
    const page = await readJson("api/key/elements", { key: this.#key, group, limit: PENDING_ROWS }).catch((refusal) => refusal);
    if (asked !== this.#asked || group !== this.#selected) return;
    show(this.#head, h("span", {}, "Group ", previewOf(group)));
    show(this.#fault, page instanceof Error ? fault(page) : "");
    this.#pending.update(page.group?.pending ?? [], page.group && "No entries are pending.");
    this.#consumers.update(page.group?.consumers ?? [], page.group && "The group has no consumers.");
    this.#details.hidden = false;
  }

  #choice(name) {
    if (typeof name !== "string") return previewOf(name);
    return h("button", { type: "button", class: "as-link", value: name, "aria-current": name === this.#selected && "true" }, previewOf(name));
  }
}

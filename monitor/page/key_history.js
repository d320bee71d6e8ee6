// The history of one key: its changes with their authors, the whole value of each, and the difference between any two.

import { diff } from "./diff.js";
import { h } from "./dom.js";
import { integer, NONE, utc } from "./format.js";
import { addressOf, fault, momentOf, readJson } from "./key_requests.js";
import { plain, preview, representations, valueOf } from "./plain_text.js";
import { Table } from "./table.js";
import { ValueView } from "./value_view.js";

const ROWS = 20;
const CAUSES = { ttl_over: "expired", lease_ended: "lease ended", lease_revoked: "lease revoked" };

export class KeyHistory {
  root = h("div", { class: "key-past" });
  #place;
  #changes = [];
  #next = null; // the revision at which older changes begin
  #isLive = false; // true until the user selects a change or loads older ones, so that nothing moves under the pointer
  #requested = 0; // the number of loads that have begun
  #shown = 0; // the number of the latest load that was displayed
  #table;
  #notes = h("div");
  #detail = h("div", { class: "key-detail" });
  #older = h("button", { type: "button", class: "tool", hidden: true }, "Older");
  #choices = ["from", "to"].map((end) => h("select", { id: `compare-${end}` }));
  #compare;

  /** `place` is the state of the key browser: {prefix, key, at}. The history is only read when the user asks for it. */
  constructor(place) {
    this.#place = place;
    this.#table = new Table("History", [
      ["Revision", (change) => this.#button(change), "number"],
      ["Time", (change) => (change.time ? utc(Date.parse(change.time)) : "unknown")],
      ["Author", (change) => plain(change.by ?? NONE)],
      ["Value", (change) => (change.deleted ? `deleted${change.cause ? ` (${CAUSES[change.cause] ?? change.cause})` : ""}` : preview(change))],
    ], "keys-table key-history");
    const [from, to] = this.#choices;
    this.#compare = h("form", { class: "key-tools", hidden: true },
      h("label", { for: from.id }, "Revision"), from, h("label", { for: to.id }, "to"), to, h("button", { type: "submit", class: "tool" }, "Compare"));
    this.#compare.addEventListener("focusin", () => (this.#isLive = false));
    this.#compare.addEventListener("submit", (event) => {
      event.preventDefault();
      this.#showDifference(...this.#choices.map((choice) => this.#changes[choice.selectedIndex]));
    });
    this.#older.addEventListener("click", () => {
      this.#isLive = false;
      this.#load(this.#next);
    });
    const open = h("button", { type: "button", class: "tool" }, "History");
    open.addEventListener("click", () => {
      const head = h("h3", { tabindex: "-1" }, "History");
      this.root.replaceChildren(head, this.#table.root, this.#notes, h("div", { class: "key-tools" }, this.#older), this.#compare, this.#detail);
      head.focus();
      this.#isLive = true;
      this.#load();
    });
    this.root.append(open);
  }

  /** Read the history again, because the key has changed. */
  async refresh() {
    if (this.#isLive) await this.#load();
  }

  /** Load the newest changes, or append those up to `revision`. */
  async #load(revision = null) {
    const { key, at } = this.#place;
    const number = ++this.#requested;
    let history;
    try {
      history = await readJson("api/key/history", { key, limit: ROWS, ...(revision === null ? momentOf(at) : { revision }) });
    } catch (refusal) {
      this.#notes.replaceChildren(fault(refusal));
      return;
    }
    if (revision !== null && revision !== this.#next) return; // a second click has fetched the same page
    if (number < this.#shown) return; // a later load has overtaken this one
    this.#shown = number;
    this.#changes = revision === null ? history.changes : [...this.#changes, ...history.changes];
    this.#next = history.next_revision;
    this.#table.update(this.#changes, "No history is retained for this key.");
    this.#older.hidden = !history.more;
    this.#compare.hidden = this.#changes.length < 2;
    this.#choices.forEach((choice, index) => {
      const selected = revision === null ? 1 - index : choice.selectedIndex;
      choice.replaceChildren(...this.#changes.map((change) => h("option", {}, integer(change.revision))));
      choice.selectedIndex = selected;
    });
    this.#notes.replaceChildren(...(history.purges ?? []).map((purge) => {
      const when = purge.time ? utc(Date.parse(purge.time)) : `revision ${integer(purge.revision)}`;
      return h("p", {}, `Earlier values were purged at ${when}${purge.by ? ` by ${purge.by}` : ""}.`);
    }));
  }

  #button(change) {
    const button = h("button", { type: "button", class: "as-link", "aria-label": `Show revision ${integer(change.revision)}` }, integer(change.revision));
    button.addEventListener("click", () => {
      const link = h("a", { href: addressOf({ ...this.#place, at: change.revision }) }, "Browse the store at this revision");
      this.#showDetail(`Revision ${integer(change.revision)}`, change.deleted ? h("p", {}, "The key was deleted.") : new ValueView().show(valueOf(change)), link);
    });
    return button;
  }

  #showDifference(from, to) {
    const formats = [from, to].filter((change) => !change.deleted).map((change) => representations(valueOf(change)));
    const name = formats[0]?.map((format) => format.name).find((one) => formats.every((all) => all.some((format) => format.name === one)));
    const read = (change) => (change.deleted ? [null, false] : representations(valueOf(change)).find((format) => format.name === name).read());
    const sides = [from, to].map(read);
    const lines = diff(...sides.map(([words]) => words?.split("\n") ?? []));
    const rows = lines.map(([sign, line]) => h({ "-": "del", "+": "ins" }[sign] ?? "span", {}, `${sign} `, plain(line, " \t")));
    const isSame = !lines.some(([sign]) => "-+".includes(sign));
    const isCut = sides.some(([, isCut]) => isCut);
    this.#showDetail(`Revision ${integer(from.revision)} → ${integer(to.revision)}`,
      isSame ? h("p", {}, `There is no difference${name === "JSON" ? " in the formatted JSON" : ""}.`) : h("pre", { class: "key-value key-diff", tabindex: "0", role: "group", "aria-label": "Difference" }, ...rows),
      h("p", { class: "note" }, isCut ? "Only the beginnings of these large values are compared." : ""));
  }

  #showDetail(title, ...content) {
    this.#isLive = false;
    const head = h("h3", { tabindex: "-1" }, title);
    this.#detail.replaceChildren(head, ...content);
    head.focus();
    this.#detail.scrollIntoView({ block: "nearest" });
  }
}

// The key browser: a prefix search, one page of keys at a time, and the selected key. Its whole state is in the URL:
// #/keys?prefix=P&from=FIRST&key=K. A key that is not UTF-8 cannot be put there as text, so `bytes` identifies it.

import { h, set, text } from "./dom.js";
import { integer } from "./format.js";
import { KeyPanel } from "./key_panel.js";
import { askJson, rangeOf } from "./key_requests.js";
import { bytesOf, plain, preview } from "./plain_text.js";

const ROWS = 50;

export class KeysPage {
  #root;
  #parts = null;
  #panel = null;
  #place = null; // the parsed URL: {prefix, from, key, bytes}
  #page = { keys: [], more: false, cursor: null };
  #asked = 0;

  constructor(root) {
    this.#root = root;
  }

  /** Show the state in the URL fragment `hash`. Return false if it belongs to another page. */
  turn(hash) {
    const [, query = ""] = hash.match(/^#\/keys(?:\?(.*))?$/) ?? [null, null];
    if (query === null) return false;
    const named = new URLSearchParams(query);
    const [prefix, from, key, bytes] = ["prefix", "from", "key", "bytes"].map((name) => named.get(name) ?? "");
    const before = this.#place;
    this.#place = { prefix, from, key, bytes };
    if (!this.#parts) this.#make();
    if (before?.prefix !== prefix || before.from !== from) this.#load();
    else if (before.key !== key || before.bytes !== bytes) this.#showKey(true);
    return true;
  }

  /** Load everything again, for example after a login. */
  reload() {
    if (this.#place) this.#load();
  }

  #make() {
    const field = h("input", { type: "search", id: "keys-prefix", autocomplete: "off", spellcheck: "false", autocapitalize: "none" });
    const search = h("form", { class: "keys-search", role: "search" }, h("label", { for: "keys-prefix" }, "Keys that begin with"), field, h("button", { type: "submit", class: "tool" }, "Search"));
    const state = h("p", { class: "keys-state", role: "status" });
    const rights = h("ul", { class: "keys-rights" });
    const body = h("tbody");
    const heads = ["Key", "Value", "Revision"].map((name) => h("th", { scope: "col" }, name));
    const table = h("table", { class: "plain-table keys-table", "aria-label": "Keys" }, h("thead", {}, h("tr", {}, ...heads)), body);
    const [back, on] = ["← Previous", "Next →"].map((name) => h("button", { type: "button", class: "tool" }, name));
    const turner = h("div", { class: "keys-turner" }, back, on);
    const list = h("section", { class: "panel keys-list", "aria-label": "Search" }, h("h1", {}, "Keys"), search, state, rights, table, turner);
    const chosen = h("section", { class: "panel keys-chosen", "aria-label": "Chosen key", hidden: true });
    this.#panel = new KeyPanel(chosen, (isDeleted) => this.#changed(isDeleted));
    this.#parts = { field, state, rights, table, body, back, on };
    this.#root.replaceChildren(list, chosen);
    search.addEventListener("submit", (event) => {
      event.preventDefault();
      const now = this.#place;
      if (field.value === now.prefix && !now.from) this.#load();
      else location.hash = addressOf({ prefix: field.value });
    });
    back.addEventListener("click", () => this.#try(() => this.#goBack()));
    on.addEventListener("click", () => this.#try(() => this.#goOn()));
  }

  #changed(isDeleted) {
    if (isDeleted) {
      this.#place.key = "";
      history.replaceState(null, "", addressOf(this.#place));
      this.#root.querySelector("input").focus();
    }
    this.#load(isDeleted ? "The key was deleted. " : "The key was changed. ");
  }

  /** Load the list of keys. `done` is a message that confirms the user's last action. */
  #load(done = "") {
    const { prefix, from } = this.#place;
    this.#parts.field.value = prefix;
    this.#try(async () => {
      await this.#fetch({ ...rangeOf(prefix, { start: from }), limit: ROWS }, done);
      this.#showKey(done !== "");
    });
  }

  /** Run `action`, and show the error if it fails. */
  async #try(action) {
    const { state, rights } = this.#parts;
    rights.replaceChildren();
    set(state, { "data-fault": null });
    try {
      await action();
    } catch (refusal) {
      if (refusal.status === undefined) throw refusal;
      set(state, { "data-fault": true });
      state.replaceChildren(plain(refusal.message));
      this.#fill({ keys: [], more: false, cursor: null });
      if (refusal.status === 403) await this.#showRights();
    }
  }

  async #fetch(parameters, done = "") {
    const asked = (this.#asked += 1);
    text(this.#parts.state, "Searching …");
    const page = await askJson("/api/keys", parameters);
    if (asked !== this.#asked) return; // a newer search has started
    // The next page starts after a key, which must be UTF-8. Keys after the last UTF-8 key are left to that page.
    const last = page.keys.findLastIndex((row) => row.key !== undefined);
    if (page.more && last >= 0) page.keys.length = last + 1;
    this.#fill(page);
    const count = page.keys.length;
    const found = count ? `${integer(count)} ${count === 1 ? "key" : "keys"} at revision ${integer(page.revision)}` : "There is no such key.";
    text(this.#parts.state, page.more && !count ? "Nothing was found yet; search on with Next." : done + found);
  }

  #fill(page) {
    this.#page = page;
    const { body, table, back, on } = this.#parts;
    table.hidden = !page.keys.length;
    back.disabled = !this.#place.from;
    on.disabled = !page.more;
    body.replaceChildren(...page.keys.map((row) => {
      const name = row.key === undefined ? { bytes: row.key_base64 } : { key: row.key };
      const link = h("a", { href: addressOf({ ...this.#place, key: "", bytes: "", ...name }) }, nameOf(name));
      return h("tr", {}, h("th", { scope: "row" }, link), h("td", {}, preview(row)), h("td", { class: "number" }, integer(row.revision)));
    }));
  }

  async #goOn() {
    const last = this.#page.keys.at(-1);
    if (last?.key !== undefined) location.hash = addressOf({ prefix: this.#place.prefix, from: `${last.key}\0` });
    else await this.#fetch({ cursor: this.#page.cursor, limit: ROWS });
  }

  async #goBack() {
    const { prefix, from } = this.#place;
    const before = await askJson("/api/keys", { ...rangeOf(prefix, { end: from }), reverse: true, keys_only: true, limit: ROWS });
    const first = before.keys.findLast((row) => row.key !== undefined);
    location.hash = addressOf({ prefix, from: before.more && first ? first.key : "" });
  }

  /** List the prefixes that the user's token may read, unless it may read all keys. */
  async #showRights() {
    const { read = [] } = await askJson("/api/key/token", {}).catch(() => ({}));
    const links = read.map((prefix) => h("li", {}, h("a", { href: addressOf({ prefix }) }, plain(prefix))));
    this.#parts.rights.replaceChildren(...(links.length ? [h("li", {}, "Your token may read:"), ...links] : []));
  }

  #showKey(isChosen) {
    const { key, bytes } = this.#place;
    for (const link of this.#parts.body.querySelectorAll("a")) set(link, { "aria-current": link.hash === location.hash && "true" });
    const row = bytes ? this.#page.keys.find((one) => one.key_base64 === bytes) : null;
    this.#panel.show({ key, row, title: key || row ? nameOf({ key, bytes }) : null, isChosen });
  }
}

const nameOf = ({ key, bytes }) => (bytes ? h("bdi", { class: "escape" }, Array.from(bytesOf(bytes), (byte) => byte.toString(16).padStart(2, "0")).join(" ")) : plain(key));

function addressOf(place) {
  const named = Object.entries(place).filter(([, value]) => value);
  return named.length ? `#/keys?${new URLSearchParams(named)}` : "#/keys";
}

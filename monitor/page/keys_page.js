// The key browser: the backlog, folders, tapes and keys under a prefix, and the selected key. Its whole state is in the URL:
// #/keys?prefix=P&from=FIRST&key=K&at=T. A key that is not UTF-8 cannot be put there as text, so `bytes` identifies it.
// `at` is a revision or a time. Without it, the page follows the store. `match` and `type` turn the list into a search,
// and `group` selects a consumer group. `prefix` and `key` include the prefix of their Redis database, but `match` does not.

import { Backlog } from "./backlog.js";
import { previewOfKey, typeName } from "./collection_view.js";
import { databaseOf, DATABASES, nameIn } from "./databases.js";
import { h, set, text } from "./dom.js";
import { Folders, isOwnKey } from "./folders.js";
import { integer, utc } from "./format.js";
import { KeyPanel } from "./key_panel.js";
import { addressOf, askJson, explain, isRevision, momentOf, rangeOf, readJson, reads } from "./key_requests.js";
import { escapePrefix, KeySearch, parsePattern } from "./key_search.js";
import { nameOf, plain } from "./plain_text.js";
import { repeat } from "./repeat.js";
import { panel, show, Table } from "./table.js";
import { Tapes } from "./tapes.js";

const ROWS = 50;
const NO_KEYS = { keys: [], more: false, cursor: null };
const [VALUES_MS, QUEUES_MS, FOLDERS_MS] = [1000, 5000, 15000]; // how often each is read again
const TYPES = ["string", "hash", "list", "set", "zset", "stream"];

const option = (value, name) => h("option", { value }, name);
const labelled = (name, field) => h("div", {}, h("label", { for: field.id }, name), field);

export class KeysPage {
  #place = null; // the parsed URL: {prefix, match, type, from, key, bytes, group, at}
  #page = NO_KEYS;
  #moved = { prefix: null, keys: [] }; // the folder's own keys that its first page has taken over from later ones
  #foldersLoaded = null;
  #isPaused = false; // true if the list cannot be read again, because it is a search, only a cursor leads to it, or the token may not
  #done = ""; // a message that confirms the user's last action
  #asked = 0;
  #inFlight = 0; // a refresh does not start meanwhile, because it would supersede the user's request
  #panel = null;
  #backlog = new Backlog();
  #folders = new Folders();
  #tapes = new Tapes();
  #keySearch = new KeySearch((page, isComplete) => this.#showKeys(page, isComplete ? "No keys found." : "No keys found so far."), (action) => this.#try(action));
  #database = h("select", { id: "keys-database" }, option("", "0 (all keys)"), ...DATABASES.map(([number, prefix]) => option(prefix, number)));
  #type = h("select", { id: "keys-type" }, option("", "any"), ...TYPES.map((type) => option(type, typeName({ type }))));
  #prefix = h("input", { type: "search", id: "keys-prefix", placeholder: "user:*:name", autocomplete: "off", spellcheck: "false", autocapitalize: "none" });
  #time = h("input", { type: "datetime-local", id: "keys-time", step: "1" });
  #path = h("nav", { class: "keys-path", "aria-label": "Path" });
  #past = h("p", { class: "keys-notice", id: "keys-past", hidden: true });
  #stale = h("p", { class: "keys-notice", id: "keys-stale", role: "status", hidden: true });
  #state = h("p", { class: "keys-state", role: "status" });
  #revision = h("span", { class: "note" });
  #rights = h("ul", { class: "keys-rights" });
  #back = h("button", { type: "button", class: "tool" });
  #on = h("button", { type: "button", class: "tool" }, "Next →");
  #turner = h("div", { class: "keys-turner" }, this.#back, this.#on);
  #chosen = h("section", { class: "panel keys-chosen", "aria-label": "Selected key", hidden: true });
  #table = new Table("Keys", [["Key", (row) => this.#link(row)], ["Value", previewOfKey], ["Revision", (row) => integer(row.revision), "number"]], "keys-table");

  constructor(root) {
    const search = h("form", { class: "keys-search", role: "search" },
      labelled("Prefix or pattern", this.#prefix), labelled("Database", this.#database), labelled("Type", this.#type), labelled("As of (UTC)", this.#time),
      h("button", { type: "submit", class: "tool" }, "Search"));
    const head = h("section", { class: "panel", "aria-label": "Search" }, h("div", { class: "page-head" }, h("h1", {}, "Keys"), this.#path), search, this.#past, this.#stale);
    const list = panel("Keys and values", "keys-list", this.#keySearch.root, this.#state, this.#rights, this.#table.root, this.#turner);
    list.firstChild.append(this.#revision);
    root.replaceChildren(head, h("div", { class: "keys-column" }, this.#backlog.root, this.#folders.root, this.#tapes.root, list), this.#chosen);
    search.addEventListener("submit", (event) => {
      event.preventDefault();
      this.#search();
    });
    this.#type.addEventListener("change", () => this.#search());
    this.#database.addEventListener("change", () => (location.hash = addressOf({ prefix: this.#database.value, at: this.#place.at })));
    this.#back.addEventListener("click", () => this.#try(() => this.#goBack()));
    this.#on.addEventListener("click", () => this.#try(() => this.#goOn()));
    reads.onChange = () => this.#showStale();
    const whileLive = (action) => async () => this.#place.at || this.#isPaused || action();
    repeat(root, VALUES_MS, whileLive(() => this.#inFlight || this.#try(() => this.#refresh())));
    repeat(root, VALUES_MS, async () => this.#panel?.refresh());
    repeat(root, QUEUES_MS, whileLive(() => this.#backlog.root.hidden || this.#backlog.load(this.#place.prefix)));
    repeat(root, FOLDERS_MS, whileLive(() => this.#backlog.root.hidden && this.#backlog.load(this.#place.prefix)));
    repeat(root, QUEUES_MS, whileLive(() => this.#tapes.load(this.#place.prefix, this.#page.keys)));
    repeat(root, FOLDERS_MS, whileLive(() => this.#folders.load(this.#place.prefix)));
  }

  /** Why the page does not show the current state of the store, or null if it does. */
  get notLive() {
    if (this.#place.at) return "past state";
    if (reads.staleNode) return "stale";
    if (this.#isPaused) return "paused";
    return this.#state.hasAttribute("data-fault") ? "no data" : null;
  }

  /** Show the state in the URL fragment `hash`. Return false if it belongs to another page. */
  turn(hash) {
    const [, query = ""] = hash.match(/^#\/keys(?:\?(.*))?$/) ?? [null, null];
    if (query === null) {
      this.#keySearch.stop();
      return false;
    }
    const named = new URLSearchParams(query);
    const before = this.#place;
    this.#place = Object.fromEntries(["prefix", "match", "type", "from", "key", "bytes", "group", "at"].map((name) => [name, named.get(name) ?? ""]));
    const differs = (...names) => names.some((name) => before?.[name] !== this.#place[name]);
    if (differs("prefix", "match", "type", "from", "at")) this.#load();
    else if (differs("key", "bytes", "group")) this.#showKey(true);
    return true;
  }

  /** Load everything again, for example after a login. */
  reload() {
    if (!this.#place) return;
    this.#place = { ...this.#place }; // errors of earlier requests are now ignored
    this.#load();
  }

  #search() {
    const now = this.#place;
    const typed = parsePattern(this.#prefix.value);
    const prefix = this.#database.value + typed.prefix;
    const match = typed.match.slice(this.#database.value ? 0 : databaseOf(prefix).length);
    const at = this.#time.value ? new Date(`${this.#time.value}Z`).toISOString() : (isRevision(now.at) ? now.at : "");
    const wanted = { prefix, match, type: this.#type.value, at };
    if (!now.from && Object.entries(wanted).every(([name, value]) => value === now[name])) this.#load();
    else location.hash = addressOf({ ...wanted, key: prefix === now.prefix && now.key });
  }

  #changed(isDeleted) {
    if (isDeleted) {
      this.#place.key = "";
      history.replaceState(null, "", addressOf(this.#place));
      this.#prefix.focus();
    }
    this.#load(isDeleted ? "The key was deleted. " : "The key was changed. ");
  }

  async #load(done = "") {
    const place = this.#place;
    const { prefix, match, type, from, at } = place;
    const isSearch = Boolean(match || type);
    this.#done = done;
    this.#asked += 1;
    this.#isPaused = this.#turner.hidden = isSearch;
    this.#showPlace();
    for (const part of [this.#keySearch, this.#backlog, this.#folders, this.#tapes]) part.clear();
    if (!at && !isSearch) {
      this.#backlog.load(prefix);
      this.#foldersLoaded = this.#folders.load(prefix);
    }
    if (!place.bytes) this.#showKey(done !== "");
    this.#fill(NO_KEYS);
    set(this.#state, { "data-fault": null });
    text(this.#state, isSearch ? "" : "Searching …");
    if (isSearch) await this.#try(() => this.#keySearch.start({ prefix, match: match && databaseOf(prefix) + match, type, at }));
    else await this.#try(() => this.#fetch({ ...rangeOf(prefix, { start: from }), ...momentOf(at, "at_revision"), limit: ROWS }));
    if (place !== this.#place) return;
    if (place.bytes) this.#showKey(false);
    if (!at && !isSearch) this.#tapes.load(prefix, this.#page.keys);
  }

  /** Read the listed keys again. A page that ends early makes the node keep a cursor, so the range ends where the list does. */
  async #refresh() {
    const { prefix, from } = this.#place;
    const { more, keys } = this.#page;
    const last = more && keys.at(-1)?.key;
    const hadFailed = this.#state.hasAttribute("data-fault");
    if (last) await this.#fetch({ ...rangeOf(prefix, { start: from, end: `${last}\0` }), limit: 2 * ROWS }, true);
    else await this.#fetch({ ...rangeOf(prefix, { start: from }), limit: ROWS });
    if (hadFailed && prefix === this.#place.prefix && !this.#place.at) this.#folders.load(prefix);
  }

  /** Run `action`, and show the error if it fails. */
  async #try(action) {
    const place = this.#place;
    this.#inFlight += 1;
    try {
      await action();
    } catch (refusal) {
      if (refusal.status === undefined) throw refusal;
      const { read } = refusal.status === 403 ? await askJson("api/key/token", {}).catch(() => ({})) : {};
      if (place !== this.#place) return;
      const isStartPage = read !== undefined && !place.prefix; // the user has not asked for any forbidden key
      const hint = read?.length ? "Choose a prefix to browse." : "Your token has no read access to any keys.";
      set(this.#state, { "data-fault": !isStartPage });
      show(this.#state, isStartPage ? hint : explain(refusal));
      this.#showRights(read ?? []);
      this.#fill(NO_KEYS);
      if (refusal.isOutage) for (const part of [this.#backlog, this.#folders, this.#tapes]) part.clear();
      this.#isPaused = Boolean(place.match || place.type) || [401, 403].includes(refusal.status); // asking again would fill the audit log
    } finally {
      this.#inFlight -= 1;
    }
  }

  /** Read and show a page. `hasMore` says that there are keys after the requested range. */
  async #fetch(parameters, hasMore = false) {
    const asked = (this.#asked += 1);
    const page = await readJson("api/keys", parameters);
    if (asked !== this.#asked) return; // a newer search has started
    // The next page starts after a key, which must be UTF-8. Keys after the last UTF-8 key are left to that page.
    const last = page.keys.findLastIndex((row) => row.key !== undefined);
    if (page.more && last >= 0) page.keys.length = last + 1;
    this.#isPaused = "cursor" in parameters || (page.more && last < 0);
    page.more ||= hasMore && last >= 0;
    const { prefix, from, at } = this.#place;
    page.isFirst = !from && !("cursor" in parameters);
    if (page.isFirst && !at) {
      const room = page.more && last >= 0 ? page.keys.filter((row) => !isOwnKey(prefix, row)).length : 0;
      const keys = room ? await this.#foldersLoaded.then(() => this.#folders.ownKeysAfter(page.keys[last].key, room)) : [];
      if (asked !== this.#asked) return;
      this.#moved = { prefix, keys };
    }
    this.#showKeys(page, page.more ? "No keys found so far. Click Next to continue the search." : "No keys found.");
  }

  /** Show a page that was read successfully, or the message `none` if it is empty. */
  #showKeys(page, none) {
    this.#fill(page);
    if (this.#place.bytes) this.#panel?.showRow(this.#binaryRow);
    set(this.#state, { "data-fault": null });
    this.#rights.replaceChildren();
    const empty = page.keys.length ? "The keys of this page are listed on the first page." : none;
    text(this.#state, this.#done + (this.#rows.length ? "" : empty));
  }

  /** The rows of the page, with the folder's own keys before those of its subfolders. */
  get #rows() {
    const { prefix, match, type, at } = this.#place;
    const { keys, isFirst } = this.#page;
    if (match || type) return keys;
    const moved = !at && this.#moved.prefix === prefix ? this.#moved.keys : [];
    const rows = [...keys.filter((row) => !moved.some(({ key }) => key === row.key)), ...(isFirst ? moved : [])];
    return rows.sort((one, other) => isOwnKey(prefix, other) - isOwnKey(prefix, one));
  }

  #fill(page) {
    const { from, at } = this.#place;
    this.#page = page;
    this.#table.update(this.#rows);
    const count = this.#rows.length;
    text(this.#revision, count ? `${integer(count)} ${count === 1 ? "key" : "keys"}${page.more || from ? " on this page" : ""}, at revision ${integer(page.revision)}` : "");
    text(this.#back, at ? "← First" : "← Previous"); // an earlier state cannot be scanned backwards
    this.#back.disabled = !from;
    this.#on.disabled = !page.more;
  }

  #link(row) {
    const name = { key: row.key ?? "", bytes: row.key_base64 ?? "" };
    const isCurrent = name.key === this.#place.key && name.bytes === this.#place.bytes;
    return h("a", { href: addressOf({ ...this.#place, ...name, group: "" }), "aria-current": isCurrent && "true" }, this.#nameOf(name));
  }

  #nameOf(name) {
    return name.bytes ? nameOf(name) : nameIn(databaseOf(this.#place.prefix), name.key);
  }

  async #goOn() {
    const { prefix, at } = this.#place;
    const last = this.#page.keys.at(-1);
    if (last?.key !== undefined) location.hash = addressOf({ prefix, from: `${last.key}\0`, at });
    else await this.#fetch({ cursor: this.#page.cursor, limit: ROWS });
  }

  async #goBack() {
    const { prefix, from, at } = this.#place;
    const before = at ? NO_KEYS : await readJson("api/keys", { ...rangeOf(prefix, { end: from }), reverse: true, keys_only: true, limit: ROWS });
    const first = before.keys.findLast((row) => row.key !== undefined);
    location.hash = addressOf({ prefix, from: before.more && first ? first.key : "", at });
  }

  #showPlace() {
    const { prefix, match, type, at } = this.#place;
    const database = databaseOf(prefix);
    const timeMs = isRevision(at) ? NaN : Date.parse(at);
    this.#database.value = database;
    this.#prefix.value = match || escapePrefix(prefix.slice(database.length));
    this.#type.value = type;
    this.#time.value = Number.isNaN(timeMs) ? "" : new Date(timeMs).toISOString().slice(0, 19);
    const segments = prefix.match(/[^/:]*[/:]|[^/:]+/g) ?? [];
    const links = segments.map((segment, index) => h("a", { href: addressOf({ prefix: segments.slice(0, index + 1).join(""), at }) }, index ? plain(segment) : nameIn("", segment)));
    this.#path.replaceChildren(...(prefix ? [h("a", { href: addressOf({ at }) }, "All"), ...links] : []));
    this.#path.hidden = !prefix;
    this.#past.hidden = !at;
    this.#past.replaceChildren("This is the store as it was at ", Number.isNaN(timeMs) ? plain(`revision ${at}`) : utc(timeMs), ". ", h("a", { href: addressOf({ ...this.#place, at: "" }) }, "Back to now"));
  }

  #showStale() {
    const node = reads.staleNode;
    this.#stale.hidden = !node;
    text(this.#stale, node ? `Stale reads: the cluster cannot confirm the latest state. This is the copy on ${node}, which may lack recent writes.` : "");
  }

  /** List `read`, the prefixes that the user's token may read. */
  #showRights(read) {
    const links = read.map((prefix) => h("li", {}, h("a", { href: addressOf({ prefix, at: this.#place.at }) }, nameIn("", prefix))));
    this.#rights.replaceChildren(...(links.length ? [h("li", {}, "Your token may read:"), ...links] : []));
  }

  /** The row of the selected key, if that is not UTF-8 and is listed. */
  get #binaryRow() {
    return this.#page.keys.find((one) => one.key_base64 === this.#place.bytes);
  }

  #showKey(isChosen) {
    const place = this.#place;
    const row = this.#binaryRow;
    this.#table.update(this.#rows);
    this.#panel = place.key || row ? new KeyPanel({ place, row, title: this.#nameOf(place), onChange: (isDeleted) => this.#changed(isDeleted) }) : null;
    this.#chosen.hidden = !this.#panel;
    this.#chosen.replaceChildren(this.#panel?.root ?? "");
    if (isChosen) this.#panel?.focus();
  }
}

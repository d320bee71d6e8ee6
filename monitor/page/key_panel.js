// The panel for one key: its value as text, JSON or hex, its revision, expiry and history, a download, and editing if the
// monitor allows it. A change only succeeds if the key still has the revision that is shown.

import { h, text } from "./dom.js";
import { bytes as size, duration, integer, utc } from "./format.js";
import { ask, askJson } from "./key_requests.js";
import { bytesOf, plain, preview, representations, textOf } from "./plain_text.js";

const HISTORY_ROWS = 20;

export class KeyPanel {
  #root;
  #onChange;
  #key = "";
  #now = null; // the value being shown: {bytes, revision, endsMs, lease, mayWrite}
  #asked = 0;

  /** `onChange` is called after the user has changed the key, with true if it was deleted. */
  constructor(root, onChange) {
    this.#root = root;
    this.#onChange = onChange;
    setInterval(() => this.#showEnd(), 1000);
  }

  /** Show a key. `row` is its row in the list, needed if the key is not UTF-8. `title` is null if no key is selected. */
  async show({ key, row, title, isChosen }) {
    const asked = (this.#asked += 1);
    this.#key = key;
    this.#now = null;
    this.#root.hidden = title === null;
    if (title === null) return;
    const head = h("h2", { class: "key-name", tabindex: "-1" }, title);
    const [note, content, past] = [h("div", { class: "key-note", role: "status" }), h("div"), h("div")];
    this.#root.replaceChildren(head, note, content, past);
    if (isChosen) head.focus();
    if (row) {
      const value = row.value === undefined ? bytesOf(row.value_base64) : new TextEncoder().encode(row.value);
      this.#now = { bytes: value, revision: row.revision };
      note.append(h("p", {}, "This key is not UTF-8, so only clients of Redis’ protocol can address it."));
      content.append(...this.#describe());
      return;
    }
    const found = await this.#fetch(note);
    if (asked !== this.#asked) return;
    if (found) content.append(...this.#describe());
    const history = h("button", { type: "button", class: "tool" }, "History");
    history.addEventListener("click", () => showHistory(past, key));
    past.append(history);
  }

  /** Fetch the value, and return whether there is one. If not, the reason is written to `note`. */
  async #fetch(note) {
    const asked = this.#asked;
    try {
      const answer = await ask("/api/key", { key: this.#key });
      const value = new Uint8Array(await answer.arrayBuffer());
      if (asked !== this.#asked) return false;
      const [ttl, lease] = ["vaultdb-ttl-ms", "vaultdb-lease"].map((name) => answer.headers.get(name));
      this.#now = {
        bytes: value,
        revision: Number(answer.headers.get("etag").replaceAll('"', "")),
        endsMs: ttl === null ? null : Date.now() + Number(ttl),
        lease,
        mayWrite: answer.headers.get("allow")?.includes("PUT"),
      };
      return true;
    } catch (refusal) {
      note.append(h("p", { "data-fault": true }, plain(refusal.message)));
      return false;
    }
  }

  #describe() {
    const { bytes, revision, mayWrite } = this.#now;
    const facts = [["Revision", integer(revision)], ["Size", size(bytes.length)], ["Ends", ""]];
    const list = h("dl", { class: "key-facts" }, ...facts.map(([term, fact]) => h("div", {}, h("dt", {}, term), h("dd", { "data-fact": term }, fact))));
    const download = h("button", { type: "button", class: "tool" }, "Download");
    download.addEventListener("click", () => save(bytes, this.#key));
    const tools = h("div", { class: "key-tools" }, download);
    const parts = [list, ...makeValue(bytes, tools), tools];
    if (mayWrite) parts.push(this.#makeChanges(tools));
    setTimeout(() => this.#showEnd());
    return parts;
  }

  #showEnd() {
    const place = this.#root.querySelector("[data-fact=Ends]");
    if (!place || !this.#now) return;
    const { endsMs = undefined, lease } = this.#now;
    if (lease) text(place, `with the lease ${lease}`);
    else if (endsMs === undefined) text(place, "not known");
    else text(place, endsMs === null ? "no ttl" : `in ${duration(Math.max(0, endsMs - Date.now()))}`);
  }

  /** Add the edit and delete buttons to `tools`, and return the form for a new value. */
  #makeChanges(tools) {
    const remove = h("button", { type: "button", class: "tool key-delete" }, "Delete …");
    remove.addEventListener("click", () => this.#confirm());
    const value = textOf(this.#now.bytes);
    const field = h("textarea", { id: "key-value", rows: "8", spellcheck: "false", autocapitalize: "none" });
    const [store, cancel] = [h("button", { type: "submit", class: "tool" }, "Save"), h("button", { type: "button", class: "tool" }, "Cancel")];
    const form = h("form", { class: "key-form", hidden: true }, h("label", { for: "key-value" }, "New value"), field, h("div", { class: "key-tools" }, store, cancel));
    field.value = value ?? "";
    const edit = h("button", { type: "button", class: "tool" }, "Change …");
    if (field.value !== value) { // the text field has changed the line endings
      edit.disabled = true;
      edit.title = "A text field cannot hold this value as it is.";
    }
    edit.addEventListener("click", () => {
      form.hidden = false;
      field.focus();
    });
    cancel.addEventListener("click", () => {
      form.hidden = true;
      edit.focus();
    });
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      this.#change("PUT", field.value);
    });
    tools.append(edit, remove);
    return form;
  }

  #confirm() {
    const [yes, no] = ["Delete", "Cancel"].map((name) => h("button", { class: "tool", value: name }, name));
    yes.classList.add("key-delete");
    const question = h("h2", { id: "key-question" }, "Delete this key?");
    const dialog = h("dialog", { "aria-labelledby": "key-question" }, question, h("p", { class: "key-name" }, plain(this.#key)), h("form", { method: "dialog", class: "key-tools" }, no, yes));
    dialog.addEventListener("close", () => {
      dialog.remove();
      if (dialog.returnValue === "Delete") this.#change("DELETE");
    });
    this.#root.append(dialog);
    dialog.showModal(); // the focus is on Cancel
  }

  /** Send a PUT with the new `value`, or a DELETE. */
  async #change(method, value) {
    const { revision, endsMs, lease, bytes } = this.#now;
    const binding = method === "PUT" && (lease ? { lease } : endsMs && { ttl_ms: Math.max(1, endsMs - Date.now()) });
    const note = this.#root.querySelector(".key-note");
    note.replaceChildren();
    try {
      await ask("/api/key", { key: this.#key, ...binding }, { method, body: value, headers: { "If-Match": `"${revision}"` } });
      this.#onChange(method === "DELETE");
    } catch (refusal) {
      if (refusal.status === 412) await this.#showMeanwhile(note, bytes, value);
      else note.append(h("p", { "data-fault": true }, plain(refusal.message)));
    }
  }

  /** Show the old and the current value after a conflicting change. The user's text stays in its field. */
  async #showMeanwhile(note, before, typed) {
    const old = this.#now.revision;
    note.append(h("p", { "data-fault": true }, `Nothing was done, because the key has changed since revision ${integer(old)}.`));
    const found = await this.#fetch(note);
    const content = note.nextElementSibling;
    content.replaceChildren(h("h3", {}, "Before"), makeValue(before, h("div")).at(-1), h("h3", {}, "Now"), ...(found ? this.#describe() : []));
    this.#root.querySelector(".key-name").focus();
    const form = content.querySelector("form");
    if (typed === undefined || !form) return;
    form.hidden = false;
    form.querySelector("textarea").value = typed;
  }
}

/** Build the view of a value, with a format selector if several formats fit. A truncation note is added to `tools`. */
function makeValue(bytes, tools) {
  const choices = representations(bytes);
  const shown = h("pre", { class: "key-value", tabindex: "0", role: "group", "aria-label": "Value" });
  const note = h("span", { class: "note" });
  const choose = ({ name, read }) => {
    const [words, isCut] = read();
    shown.replaceChildren(plain(words, " \n\t"));
    text(note, isCut ? `Only the beginning of ${size(bytes.length)} is shown.` : "");
    shown.dataset.kind = name;
  };
  choose(choices[0]);
  tools.append(note);
  if (choices.length === 1) return [shown];
  const radios = choices.map((choice, index) => {
    const radio = h("input", { type: "radio", name: "representation", checked: index === 0 });
    radio.addEventListener("change", () => choose(choice));
    return h("label", {}, radio, h("span", {}, choice.name));
  });
  return [h("fieldset", { class: "window" }, h("legend", { class: "hidden" }, "Show the value as"), ...radios), shown];
}

async function showHistory(place, key, from = {}) {
  let history;
  try {
    history = await askJson("/api/key/history", { key, limit: HISTORY_ROWS, ...from });
  } catch (refusal) {
    place.replaceChildren(h("p", { "data-fault": true }, plain(refusal.message)));
    return;
  }
  const rows = history.changes.map((change) => h("tr", {},
    h("td", { class: "number" }, integer(change.revision)),
    h("td", {}, change.time ? utc(Date.parse(change.time)) : "not known"),
    h("td", {}, change.deleted ? "deleted" : preview(change))));
  const heads = ["Revision", "Time", "Value"].map((name) => h("th", { scope: "col" }, name));
  const table = h("table", { class: "plain-table keys-table key-history", "aria-label": "History" }, h("thead", {}, h("tr", {}, ...heads)), h("tbody", {}, ...rows));
  const older = h("button", { type: "button", class: "tool", hidden: !history.more }, "Older");
  older.addEventListener("click", () => showHistory(place, key, { revision: history.next_revision }));
  const purges = (history.purges ?? []).map((purge) => {
    const when = purge.time ? utc(Date.parse(purge.time)) : `revision ${integer(purge.revision)}`;
    return h("p", {}, `Earlier values were purged at ${when}${purge.by ? ` by ${purge.by}` : ""}.`);
  });
  place.replaceChildren(h("h3", {}, "History"), rows.length ? table : h("p", {}, "No change of this key is kept."), ...purges, older);
}

function save(bytes, key) {
  const url = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  const name = key.split("/").at(-1).replace(/[^\p{L}\p{N}._-]/gu, "_").replace(/^\.+/, "").slice(0, 80);
  h("a", { href: url, download: name || "value" }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60000);
}

// The panel for one key: its live value, revision, expiry and history, a download, and editing if the monitor allows it.
// A change only succeeds if the key still has the revision that is shown, so updates pause while the user makes one.

import { CollectionView, smallHashOf, summaryOf, typeName } from "./collection_view.js";
import { h, message, text } from "./dom.js";
import { bytes as size, duration, integer } from "./format.js";
import { KeyHistory } from "./key_history.js";
import { ask, fault, momentOf, read, readJson } from "./key_requests.js";
import { plain, textOf, valueOf } from "./plain_text.js";
import { show } from "./table.js";
import { ValueView } from "./value_view.js";

const KEY_BYTES_MAX = 4096;
const button = (name, kind = "") => h("button", { type: "button", class: `tool ${kind}` }, name);

export class KeyPanel {
  #place;
  #row;
  #onChange;
  #now = null; // the value being shown: {bytes, revision, isHash, endsMs, lease, mayWrite, isEditingOff}
  #asked = 0;
  #isForbidden = false;
  #history;
  #head;
  #note = h("div", { class: "key-note", role: "status" });
  #readFault = h("div");
  #writeFault = h("div");
  #before = h("div");
  #facts = Object.fromEntries(["Type", "Length", "Revision", "Size", "Expires"].map((term) => [term, h("dd", { "data-fact": term })]));
  #value = new ValueView();
  #stored = h("details", { class: "key-stored" }, h("summary", {}, "Stored value")); // holds #value for a small hash
  #collection;
  #download = button("Download");
  #edit = button("Edit …");
  #remove = button("Delete …", "key-delete");
  #editingOff = message(h("p", { class: "note key-hint" }), "Editing is off. To turn it on, set `writes = true` under `[monitor]` in the configuration, and restart the monitor. The cluster must use tokens, which `vaultdb config init --secure` sets up.");
  #field = h("textarea", { id: "key-value", rows: "8", spellcheck: "false", autocapitalize: "none" });
  #form;
  #content;
  root;

  /**
   * `place` is the state of the key browser. `row` is the key's row in the list, and is only given if the key is not
   * UTF-8. `onChange` is called after the user has changed the key, with true if it was deleted.
   */
  constructor({ place, row, title, onChange }) {
    [this.#place, this.#row, this.#onChange] = [place, row, onChange];
    this.#head = h("h2", { class: "key-name", tabindex: "-1" }, title);
    this.#collection = new CollectionView(place.key, place.group || null);
    this.#history = new KeyHistory(place);
    const [download, cancel] = [this.#download, button("Cancel")];
    this.#form = h("form", { class: "key-form", hidden: true }, h("label", { for: "key-value" }, "New value"), this.#field,
      h("div", { class: "key-tools" }, h("button", { type: "submit", class: "tool" }, "Save"), cancel, h("span", { class: "note" }, "Updates pause while you edit.")));
    const facts = Object.entries(this.#facts).map(([term, fact]) => h("div", {}, h("dt", {}, term), fact));
    this.#content = h("div", { hidden: true }, h("dl", { class: "key-facts" }, ...facts), this.#collection.root, this.#stored, this.#value.root, h("div", { class: "key-tools" }, download, this.#edit, this.#remove), this.#editingOff, this.#form);
    this.#note.append(this.#writeFault, this.#readFault);
    this.root = h("div", {}, this.#head, this.#note, this.#before, this.#content, row ? "" : this.#history.root);
    download.addEventListener("click", () => save(this.#now.bytes, place.key));
    this.#remove.addEventListener("click", () => this.#confirm());
    this.#edit.addEventListener("click", () => {
      this.#field.value = textOf(this.#now.bytes);
      this.#form.hidden = false;
      this.#field.focus();
    });
    cancel.addEventListener("click", () => {
      this.#form.hidden = true;
      this.#edit.focus();
    });
    this.#form.addEventListener("submit", (event) => {
      event.preventDefault();
      this.#change("PUT", this.#field.value);
    });
    if (row) this.showRow(row);
    else this.#fetch();
  }

  /** Show a key that is not UTF-8 from its `row` in the list, which is undefined if the key is no longer listed. */
  showRow(row) {
    show(this.#readFault, h("p", {}, row ? "This key is not UTF-8, so only clients of the Redis protocol can address it." : "This key is no longer listed."));
    this.#show(row && { bytes: valueOf(row), revision: row.revision });
  }

  focus() {
    this.#head.focus();
  }

  /** Show the latest value, unless an earlier state is shown or the user is changing the key. */
  async refresh() {
    this.#showExpiry();
    if (this.#row || this.#place.at || this.#isForbidden || this.#isEditing) return;
    const before = this.#now?.revision;
    await this.#fetch(() => this.#isEditing);
    if (this.#now?.revision !== before) await this.#history.refresh();
  }

  get #isEditing() {
    return !this.#form.hidden || this.root.querySelector("dialog") !== null;
  }

  /** Fetch the value, and show it or the reason why there is none. Nothing changes if `isUnwanted` returns true by then. */
  async #fetch(isUnwanted = () => false) {
    const asked = (this.#asked += 1);
    const { key, at } = this.#place;
    let [now, problem] = [null, ""];
    try {
      const answer = await read("api/key", { key, ...momentOf(at) });
      const [ttl, lease, allowed] = ["vaultdb-ttl-ms", "vaultdb-lease", "allow"].map((name) => answer.headers.get(name));
      const isCurrent = !at && answer.headers.get("vaultdb-consistency") !== "stale";
      const found = {
        bytes: new Uint8Array(await answer.arrayBuffer()),
        revision: Number(answer.headers.get("etag").replaceAll('"', "")),
        endsMs: isCurrent ? ttl && Date.now() + Number(ttl) : undefined,
        lease,
        mayWrite: isCurrent && allowed?.includes("PUT"),
        isEditingOff: allowed === "GET",
      };
      now = { ...found, isHash: found.revision === this.#now?.revision ? this.#now.isHash : await this.#isHash(found) };
    } catch (refusal) {
      problem = fault(refusal);
      this.#isForbidden = refusal.status === 403;
    }
    if (asked !== this.#asked || isUnwanted()) return;
    show(this.#readFault, problem);
    this.#show(now);
  }

  /** Ask the node whether a value is a small hash. A Redis string may have the same form. */
  async #isHash({ bytes, revision }) {
    if (!smallHashOf(textOf(bytes))) return false;
    const { key, at } = this.#place;
    // The end of a range cannot be longer than a key, but a key of the maximum length is the prefix of no other.
    const range = new TextEncoder().encode(key).length < KEY_BYTES_MAX ? { start: key, end: `${key}\0` } : { prefix: key };
    try {
      const { keys } = await readJson("api/keys", { ...range, type: "string", keys_only: true, ...momentOf(at, "at_revision") });
      return keys[0]?.revision !== revision;
    } catch (refusal) {
      if (refusal.status === 400) return true; // a node before release 0.6.0 has neither this search nor such strings
      throw refusal;
    }
  }

  #show(now) {
    const isNew = now?.revision !== this.#now?.revision;
    this.#now = now;
    this.#content.hidden = !now;
    if (!now) {
      this.#form.hidden = true;
      return;
    }
    const words = textOf(now.bytes);
    const summary = summaryOf(words) ?? (now.isHash ? smallHashOf(words) : null);
    const hasTable = Boolean(summary) && !this.#row && !this.#place.at; // elements have no history
    const hasElements = hasTable && "bytes" in summary; // a small hash is also an ordinary value
    this.#editingOff.hidden = !now.isEditingOff;
    this.#remove.hidden = !now.mayWrite;
    text(this.#remove, hasElements ? "Delete the whole key …" : "Delete …");
    this.#edit.hidden = !now.mayWrite || hasElements;
    this.#value.root.hidden = this.#download.hidden = hasElements;
    this.#collection.root.hidden = !hasTable;
    this.#stored.hidden = !hasTable || hasElements;
    if (hasTable) this.#collection.refresh(now.revision, summary.type);
    this.#showExpiry();
    if (!isNew) return;
    text(this.#facts.Revision, integer(now.revision));
    text(this.#facts.Size, size(summary?.bytes ?? now.bytes.length));
    this.#facts.Type.parentElement.hidden = this.#facts.Length.parentElement.hidden = !summary;
    text(this.#facts.Type, summary ? typeName(summary) : "");
    text(this.#facts.Length, summary ? integer(summary.length) : "");
    this.#value.show(now.bytes);
    const holder = this.#stored.hidden ? this.#content : this.#stored;
    if (this.#value.root.parentElement !== holder) holder.insertBefore(this.#value.root, this.#stored.hidden ? this.#stored : null);
    this.#edit.disabled = words?.includes("\r") ?? true; // a text field would change the line endings
    this.#edit.title = this.#edit.disabled ? "This value cannot be edited as text." : "";
  }

  #showExpiry() {
    const { endsMs, lease } = this.#now ?? {};
    if (lease) text(this.#facts.Expires, `with the lease ${lease}`);
    else if (endsMs === undefined) text(this.#facts.Expires, "unknown");
    else text(this.#facts.Expires, endsMs === null ? "never" : `in ${duration(endsMs - Date.now())}`);
  }

  #confirm() {
    const [yes, no] = ["Delete", "Cancel"].map((name) => h("button", { class: "tool", value: name }, name));
    yes.classList.add("key-delete");
    const question = h("h2", { id: "key-question" }, "Delete this key?");
    const dialog = h("dialog", { "aria-labelledby": "key-question" }, question, h("p", { class: "key-name" }, plain(this.#place.key)), h("form", { method: "dialog", class: "key-tools" }, no, yes));
    dialog.addEventListener("close", async () => {
      if (dialog.returnValue === "Delete") await this.#change("DELETE");
      dialog.remove();
    });
    this.root.append(dialog);
    dialog.showModal(); // the focus is on Cancel
  }

  /** Send a PUT with the new `value`, or a DELETE. After a conflict, the user's text stays in its field. */
  async #change(method, value) {
    const { revision, endsMs, lease, bytes } = this.#now;
    const binding = method === "PUT" && (lease ? { lease } : endsMs && { ttl_ms: Math.max(1, endsMs - Date.now()) });
    this.#writeFault.replaceChildren();
    try {
      await ask("api/key", { key: this.#place.key, ...binding }, { method, body: value, headers: { "If-Match": `"${revision}"` } });
      this.#onChange(method === "DELETE");
    } catch (refusal) {
      if (refusal.status !== 412) {
        show(this.#writeFault, fault(refusal));
        return;
      }
      await this.#fetch();
      show(this.#writeFault, h("p", { "data-fault": true }, `Your change was not applied, because the key has changed since revision ${integer(revision)}.`));
      this.#before.replaceChildren(h("h3", {}, "Before"), new ValueView().show(bytes), h("h3", {}, "Now"));
      this.focus();
    }
  }
}

function save(bytes, key) {
  const url = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  const name = key.split("/").at(-1).replace(/[^\p{L}\p{N}._-]/gu, "_").replace(/^\.+/, "").slice(0, 80);
  h("a", { href: url, download: name || "value" }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60000);
}

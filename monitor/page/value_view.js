// Shows a value as JSON, text or hex. The chosen format is kept when the value changes.

import { h, text } from "./dom.js";
import { bytes as size } from "./format.js";
import { plain, representations } from "./plain_text.js";

let views = 0;

export class ValueView {
  #group = `format-${(views += 1)}`;
  #formats = h("fieldset", { class: "window" });
  #shown = h("pre", { class: "key-value", tabindex: "0", role: "group", "aria-label": "Value" });
  #note = h("p", { class: "note" });
  #chosen = null;
  #bytes = null;
  root = h("div", {}, this.#formats, this.#shown, this.#note);

  constructor() {
    this.#formats.addEventListener("change", (event) => {
      this.#chosen = event.target.value;
      this.show(this.#bytes);
    });
  }

  show(bytes) {
    this.#bytes = bytes;
    const choices = representations(bytes);
    const names = choices.map((choice) => choice.name);
    const { name, read } = choices.find((choice) => choice.name === this.#chosen) ?? choices[0];
    if (this.#formats.dataset.names !== names.join()) {
      this.#formats.dataset.names = names.join();
      const radios = names.map((value) => h("label", {}, h("input", { type: "radio", name: this.#group, value, checked: value === name }), h("span", {}, value)));
      this.#formats.replaceChildren(h("legend", { class: "hidden" }, "Show the value as"), ...radios);
    }
    this.#formats.hidden = names.length === 1;
    const [words, isCut] = read();
    this.#shown.replaceChildren(plain(words, " \n\t"));
    this.#shown.dataset.kind = name;
    text(this.#note, isCut ? `Only the beginning of ${size(bytes.length)} is shown.` : "");
    return this.root;
  }
}

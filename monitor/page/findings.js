// Shows the findings: the problem, its duration, its effect on clients, and the recommended command. A finding keeps its
// row element across updates, so that a selected command stays selected while the duration changes.

import { h, message, set, text } from "./dom.js";
import { SIGNS } from "./events.js";
import { duration, eventTime, unbroken, utc } from "./format.js";

const COPIED_MS = 2000;

export class FindingList {
  #panel;
  #list;
  #rows = new Map();

  constructor(panel, list) {
    this.#panel = panel;
    this.#list = list;
  }

  /** Show the current findings. `nowMs` is the monitor's wall clock. */
  update(findings, nowMs) {
    const keys = findings.map((finding) => JSON.stringify([finding.code, finding.node, finding.part]));
    for (const [key, row] of this.#rows) {
      if (!keys.includes(key)) {
        row.item.remove();
        this.#rows.delete(key);
      }
    }
    findings.forEach((finding, index) => {
      const row = this.#rows.get(keys[index]) ?? makeRow();
      this.#rows.set(keys[index], row);
      if (this.#list.children[index] !== row.item) this.#list.insertBefore(row.item, this.#list.children[index] ?? null);
      fillRow(row, finding, nowMs);
    });
    this.#panel.hidden = findings.length === 0;
  }
}

function makeRow() {
  const [what, since, why, effect, place] = ["what", "since", "why", "effect", "place"].map((part) => h("span", { class: `finding-${part}` }));
  const sign = h("span", { class: "event-sign", role: "img" });
  const command = h("code", { class: "finding-command" });
  const [label, subject] = [h("span", {}, "Copy"), h("span", { class: "hidden" })];
  const button = h("button", { type: "button", class: "tool" }, label, subject);
  const cure = h("div", { class: "finding-cure" }, place, command, button);
  button.addEventListener("click", () => copy(command, label));
  const item = h("li", {}, sign, h("div", {}, h("p", {}, what, " ", since), h("p", { class: "finding-more" }, why, " ", effect), cure));
  return { item, sign, what, since, why, effect, cure, place, command, subject };
}

function fillRow(row, finding, nowMs) {
  set(row.item, { "data-level": finding.severity, "data-code": finding.code });
  set(row.sign, { "aria-label": finding.severity });
  text(row.sign, SIGNS[finding.severity]);
  message(row.what, unbroken(finding.what));
  text(row.since, finding.since_ms === null ? "" : sinceWhen(finding, nowMs));
  set(row.since, { title: finding.since_ms === null ? null : utc(finding.since_ms) });
  message(row.why, finding.why ? unbroken(punctuated(finding.why)) : "");
  message(row.effect, finding.effect ? `Effect: ${unbroken(finding.effect)}.` : "");
  row.cure.hidden = !finding.command;
  text(row.place, finding.host ? `On ${finding.host}, run` : "Run");
  text(row.command, finding.command ?? "");
  text(row.subject, ` the command for: ${finding.what}`);
}

function sinceWhen(finding, nowMs) {
  const since = `since ${eventTime(finding.since_ms, nowMs)}`;
  return finding.has_duration ? `for ${duration(nowMs - finding.since_ms)}, ${since}` : since;
}

const punctuated = (words) => `${words[0].toUpperCase()}${words.slice(1)}${/[.!?]$/.test(words) ? "" : "."}`;

/** Copy a command. The clipboard API needs HTTPS or localhost, so elsewhere the text is selected and copied, like Ctrl-C. */
async function copy(command, label) {
  let copied = true;
  try {
    await navigator.clipboard.writeText(command.textContent);
  } catch {
    getSelection().selectAllChildren(command);
    copied = document.execCommand("copy");
  }
  text(label, copied ? "Copied" : "Selected");
  setTimeout(() => text(label, "Copy"), COPIED_MS);
}

// The buttons that silence a node's alerts or end a silence, and their dialog.

import { byId, h, message, text } from "./dom.js";
import { ask } from "./key_requests.js";

let subject = null; // what the open dialog is about: {node, isSilenced}

/** Return the button for `node`, given the current `silences`. */
export function silenceButton(node, silences) {
  const isSilenced = silences.some((silence) => silence.node === node);
  const action = isSilenced ? "End silence" : "Silence alerts";
  const button = h("button", { type: "button", class: "tool", "aria-haspopup": "dialog", "aria-label": `${action} of ${node}` }, `${action} …`);
  button.addEventListener("click", () => {
    subject = { node, isSilenced };
    text(byId("silence-title"), isSilenced ? `Send alerts about ${node} again?` : `Silence alerts about ${node}`);
    text(byId("silence-submit"), action);
    message(byId("silence-fault"), "");
    byId("silence-form").reset();
    byId("silence-fields").hidden = isSilenced;
    byId("silence").showModal();
  });
  return button;
}

export function startSilences() {
  byId("silence-cancel").addEventListener("click", () => byId("silence").close());
  byId("silence-form").addEventListener("submit", async (event) => {
    event.preventDefault();
    const { node, isSilenced } = subject;
    const body = JSON.stringify(isSilenced ? { node } : { node, duration_ms: 60000 * byId("silence-minutes").value, reason: byId("silence-reason").value });
    try {
      await ask("api/silences", {}, { method: isSilenced ? "DELETE" : "POST", headers: { "Content-Type": "application/json" }, body });
      byId("silence").close();
    } catch (refusal) {
      message(byId("silence-fault"), refusal.message);
    }
  });
}

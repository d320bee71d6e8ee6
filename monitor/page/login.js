// The login dialog, for clusters that require tokens. The token is only sent to the monitor; the page does not store it.

import { byId, text } from "./dom.js";

/** Set up the login dialog and the logout button. `onLogin` is called after a successful login. */
export function startLogin(onLogin) {
  byId("login-form").addEventListener("submit", async (event) => {
    event.preventDefault();
    const field = byId("login-token");
    const token = field.value;
    field.value = "";
    try {
      const answer = await post("/api/login", { token });
      text(byId("login-fault"), answer.ok ? "" : (await answer.json()).detail);
      if (!answer.ok) return;
      byId("login").close();
      onLogin();
    } catch {
      text(byId("login-fault"), "The monitor does not answer.");
    }
  });
  byId("login").addEventListener("cancel", (event) => event.preventDefault()); // the page is empty without a login
  byId("logout-button").addEventListener("click", async () => {
    await post("/api/logout", {});
    location.reload();
  });
}

export function showLogin() {
  byId("logout-button").hidden = true;
  if (!byId("login").open) byId("login").showModal();
}

function post(path, document) {
  return fetch(path, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(document) });
}

// The login dialog, for clusters that require tokens. The token is only sent to the monitor; the page does not store it.

import { byId, text } from "./dom.js";
import { askJson } from "./key_requests.js";

let needsName = true;

/** Set up the login dialog and the logout button. `onLogin` is called after a successful login. */
export function startLogin(onLogin) {
  byId("login-form").addEventListener("submit", async (event) => {
    event.preventDefault();
    const field = byId("login-token");
    const token = field.value;
    field.value = "";
    try {
      const answer = await post("api/login", { token });
      text(byId("login-fault"), answer.ok ? "" : (await answer.json()).detail);
      if (!answer.ok) return;
      byId("login").close();
      onLogin();
    } catch {
      text(byId("login-fault"), "The monitor is not responding.");
    }
  });
  byId("login").addEventListener("cancel", (event) => event.preventDefault()); // the page is empty without a login
  byId("logout-button").addEventListener("click", async () => {
    await post("api/logout", {});
    location.reload();
  });
}

/** Show or hide the logout button and the name of the user's token. The name is requested once per login. */
export async function showUser(isLoggedIn) {
  byId("logout-button").hidden = byId("user").hidden = !isLoggedIn;
  if (!isLoggedIn) {
    needsName = true;
    text(byId("user"), "");
  } else if (needsName) {
    needsName = false;
    try {
      text(byId("user"), `Logged in as ${(await askJson("api/key/token", {})).name}`);
    } catch (refusal) {
      needsName = refusal.status !== 403; // the next report tries again
    }
  }
}

export function showLogin() {
  showUser(false);
  if (!byId("login").open) byId("login").showModal();
}

function post(path, document) {
  return fetch(path, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(document) });
}

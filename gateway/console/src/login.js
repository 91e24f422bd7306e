// The login: as a page when a view cannot be loaded, and as a dialog when a page has something to lose.
//
// A logout ends it at the members, and in every tab of this console. Tabs share only localStorage, so each logout changes a mark
// there, and a login counts only while the mark is the one that it has seen.

import { account, endToken, environment, forgetLogin, isLoggedIn, logIn, LOGOUT_MARK } from "./api.js";
import { announce, box, button, card, dialog, field, form, h, messageOf, muted, submit } from "./dom.js";

/** @typedef {import("./api.js").Api} Api */

/** @param {Api} api */
function loginFields(api) {
  const wasLoggedIn = Boolean(api === "v2" ? account.basic : account.token);
  const name = h("input", { autocomplete: "username", required: true, autocapitalize: "off" });
  const password = h("input", { type: "password", autocomplete: "current-password" });
  // Behind a proxy, it is the proxy's, which must not be listed.
  const unlisted = !environment.isProxied && environment.session?.unlistedCertificate;
  const fields = [
    muted(wasLoggedIn ? "Your login has ended." : `This needs a user of the ${api} API.`),
    unlisted && muted(`The certificate "${unlisted}" is a user here only if --ui-cert-users lists it.`),
    field("User", name),
    field("Password", password),
  ];
  // What the last logout has reported is over, unless its token is still valid.
  const send = () =>
    logIn(api, name.value, password.value).then(() => document.querySelector("#outcome .good") && announce());
  return { name, password, fields, send };
}

/** @param {Api} api @param {() => unknown} done @param {string} [reason] */
export function loginPage(api, done, reason) {
  const { fields, send } = loginFields(api);
  if (reason) fields[0] = muted(reason);
  return box(
    "narrow",
    card(
      "Log in",
      form("stack", () => send().then(done), fields, submit("Log in")),
    ),
  );
}

/** Whether the user has logged in. @param {Api} api */
export function loginDialog(api) {
  const { name, password, fields, send } = loginFields(api);
  if (api === "v3") name.value = account.name;
  const closed = dialog("Log in to go on", fields, "Log in", send, { isDangerous: false, canStop: true });
  if (name.value) password.focus();
  return closed;
}

const EXPIRY = "The console has forgotten it, but a copy works until it expires.";
const OUTCOMES = {
  signed: `You are logged out in all tabs of this console. Your token is a JWT, which cannot be ended. ${EXPIRY}`,
  "level-too-low": `You are logged out in all tabs of this console. The cluster cannot end a token until its level is raised. ${EXPIRY}`,
};

/** Whether the token has ended. @param {string} token */
async function endAndReport(token) {
  const pending = new AbortController();
  announce(
    "warn",
    "Your token is being ended, which needs a leader. It stays valid until then, so keep this tab open.",
  );
  addEventListener("beforeunload", (event) => event.preventDefault(), { signal: pending.signal });
  try {
    const outcome = await endToken(token);
    if (outcome === "ended") announce("good", "You are logged out.");
    else announce("warn", OUTCOMES[outcome]);
    return outcome === "ended";
  } catch (error) {
    const cause = messageOf(error).replace(/\.?( If this was a change.*)?$/, ".");
    const retry = button("End it now", () => endAndReport(token));
    announce("bad", `Your token may not have been ended: ${cause} ${EXPIRY} `, retry);
    return false;
  } finally {
    pending.abort();
  }
}

/** Whether nothing is left that the user must read. */
export async function logOut() {
  const { token } = account;
  localStorage.setItem(LOGOUT_MARK, `${Math.random()}`);
  forgetLogin();
  if (token) return endAndReport(token);
  announce("good", "You are logged out.");
  return true;
}

/** Follows a logout in another tab, also one that happened while this page was closed or frozen. */
export function followLogout() {
  if (!isLoggedIn() || account.mark === (localStorage.getItem(LOGOUT_MARK) ?? "")) return;
  const { token } = account;
  forgetLogin();
  if (token) endAndReport(token);
}

// The frame around the views: navigation, login, theme, and the states in which a view cannot be shown.

import { account, ApiError, logIn, remember, session } from "./api.js";
import { fromUrl } from "./bytes.js";
import { box, button, card, field, fill, form, h, link, messageOf, muted, notice, state, submit } from "./dom.js";
import { gauge, monitor, startMonitor } from "./monitor.js";
import { access } from "./views/access.js";
import { cluster } from "./views/cluster.js";
import { history } from "./views/history.js";
import { key } from "./views/key.js";
import { keys } from "./views/keys.js";
import { leases } from "./views/leases.js";
import { live } from "./views/live.js";
import { maintenance } from "./views/maintenance.js";
import { v2Keys } from "./views/v2.js";

/** @typedef {(context: import("./dom.js").Context) => Promise<import("./dom.js").Child[]>} View */

/** Each view with its section. @type {Map<string, [View, string]>} */
const VIEWS = new Map([
  ["cluster", [cluster, "Cluster"]],
  ["keys", [keys, "Keys"]],
  ["key", [key, "Keys"]],
  ["history", [history, "Keys"]],
  ["v2", [v2Keys, "v2 keys"]],
  ["live", [live, "Live"]],
  ["leases", [leases, "Leases"]],
  ["access", [access, "Access"]],
  ["maintenance", [maintenance, "Maintenance"]],
]);

const element = (/** @type {string} */ selector) => /** @type {HTMLElement} */ (document.querySelector(selector));
let shown = new AbortController();
let hasFailed = false;

/** @param {"v2" | "v3"} api @param {string | null | undefined} unlisted The name of a certificate that is no user. */
function login(api, unlisted) {
  const name = h("input", { autocomplete: "username", required: true, autocapitalize: "off" });
  const password = h("input", { type: "password", autocomplete: "current-password" });
  const done = () => logIn(api, name.value, password.value).then(render);
  const why = account[api === "v2" ? "basic" : "token"]
    ? "Your login is not valid for this, or no longer."
    : `This cluster requires a user of the ${api} API.`;
  const hint = unlisted && muted(`The certificate "${unlisted}" is a user here only if --ui-cert-users lists it.`);
  const fields = [muted(why), hint, field("User", name), field("Password", password), submit("Log in")];
  return box("narrow", card("Log in", form("stack", done, fields)));
}

/** @param {unknown} error @param {"v2" | "v3"} api @param {import("./api.js").Session | undefined} known */
function failure(error, api, known) {
  const loginForm = () => login(api, known?.unlistedCertificate);
  if (error instanceof ApiError && error.needsLogin) return loginForm();
  if (error instanceof ApiError && error.isDenied) {
    const other = button("Log in as another user", () => fill(element("main"), loginForm()));
    if (error.message.includes("--cors")) return state("Not allowed", error.message);
    return state("Not allowed", "Your roles do not permit this.", other, link("Show my permissions", "access"));
  }
  hasFailed = error instanceof ApiError && error.status === 0;
  if (hasFailed) return state("Disconnected", "This view comes back when the member answers again.");
  return state("This did not work", messageOf(error), button("Try again", render));
}

/** @param {import("./api.js").Session | undefined} known @param {string | undefined} section */
function frame(known, section) {
  const first = [...VIEWS].filter(([name]) => !["key", "history", known?.v2 === false && "v2"].includes(name));
  const tab = (/** @type {[string, [View, string]]} */ [name, [, title]]) =>
    Object.assign(link(title, name), { ariaCurrent: title === section ? "page" : null });
  fill(element("header nav"), first.map(tab));
  const logOut = () => {
    remember("", "");
    account.basic = "";
    return render();
  };
  const name = known?.auth && (account.name || known.certificate);
  const isLoggedIn = Boolean(account.token || account.basic);
  fill(element("#account"), name && muted(name), isLoggedIn && button("Log out", logOut), button("Theme", switchTheme));
  document.title = section ? `${section} · Kvorum` : "Kvorum";
}

function switchTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  localStorage.setItem("theme", (dataset.theme = isDark ? "light" : "dark"));
}

async function render() {
  shown.abort();
  const { signal } = (shown = new AbortController());
  const [, name, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  const params = Object.fromEntries([...query.matchAll(/(\w+)=([^&]*)/g)].map(([, one, text]) => [one, fromUrl(text)]));
  const [view, section] = VIEWS.get(name || "cluster") ?? [];
  const main = element("main");
  fill(main, h("div", { className: "loading", role: "progressbar", ariaLabel: "Loading" }, h("i"), h("i"), h("i")));
  hasFailed = false;
  let known, content;
  try {
    known = await session();
    if (!known.auth && account.token) remember("", "");
    const missing = [state("No such page", "Choose a section above.")];
    content = view ? await view({ params, signal, session: known, reload: render }) : missing;
  } catch (error) {
    if (!signal.aborted) content = failure(error, name === "v2" || params.api === "v2" ? "v2" : "v3", known);
  }
  if (signal.aborted) return;
  frame(known, section);
  fill(main, content);
  main.focus({ preventScroll: true });
}

function showBanner() {
  const text = !monitor.isConnected
    ? "This member does not answer. What you see may be outdated; the console keeps trying."
    : !gauge("etcd_server_has_leader")
      ? "This member has no leader. You see its own data, which may be outdated, and changes fail."
      : "";
  if (element("#banner").textContent !== text) fill(element("#banner"), text && notice("bad", text));
  if (hasFailed && monitor.isConnected) render();
}

document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
addEventListener("hashchange", () => {
  document.querySelector("dialog")?.close();
  render();
});
monitor.events.addEventListener("update", showBanner);
startMonitor();
render();

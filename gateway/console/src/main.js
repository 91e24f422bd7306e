// The frame around the views: navigation, login, theme, and the states in which a view cannot be shown.

import { account, ApiError, environment, isLoggedIn, remember, session } from "./api.js";
import { fromUrl } from "./bytes.js";
import { announce, button, fill, h, hooks, link, messageOf, muted, notice, state } from "./dom.js";
import { draft, mayDiscardDraft } from "./editor.js";
import { followLogout, loginDialog, loginPage, logOut } from "./login.js";
import { gauge, monitor, series, startMonitor } from "./monitor.js";
import { rememberPlace } from "./paging.js";
import { access } from "./views/access.js";
import { cluster } from "./views/cluster.js";
import { find } from "./views/find.js";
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
  ["find", [find, "Keys"]],
  ["v2", [v2Keys, "v2 keys"]],
  ["live", [live, "Live"]],
  ["leases", [leases, "Leases"]],
  ["access", [access, "Access"]],
  ["maintenance", [maintenance, "Maintenance"]],
]);

const element = (/** @type {string} */ selector) => /** @type {HTMLElement} */ (document.querySelector(selector));
let shown = new AbortController();
let hasFailed = false;

/** @param {unknown} error */
function failure(error) {
  if (error instanceof ApiError && error.needsLogin) return loginPage(error.api, render);
  if (error instanceof ApiError && error.isDenied) {
    const other = () => fill(element("main"), loginPage(error.api, render, `As another user of the ${error.api} API.`));
    const own = error.api === "v3" && link("Show my permissions", "access");
    return state(
      "Not allowed",
      `Your ${error.api} roles do not permit this.`,
      button("Log in as another user", other),
      own,
    );
  }
  hasFailed = error instanceof ApiError && error.status === 0;
  const cause = messageOf(error).replace(/ If this was a change.*/, "");
  if (hasFailed) return state("Disconnected", `${cause} This view comes back when the member answers again.`);
  return state("This did not work", cause, button("Try again", render));
}

/** @param {import("./api.js").Session | undefined} known @param {string | undefined} section */
function frame(known, section) {
  const first = [...VIEWS].filter(([name]) => !["key", "history", "find", known?.v2 === false && "v2"].includes(name));
  const tab = (/** @type {[string, [View, string]]} */ [name, [, title]]) =>
    Object.assign(link(title, name), { ariaCurrent: title === section ? "page" : null });
  fill(element("header nav"), first.map(tab));
  showAccount();
  document.title = section ? `${section} · Kvorum` : "Kvorum";
}

/** Names every login that is active. */
function showAccount() {
  const { certificate, auth, v2FollowsV3 } = environment.session ?? {};
  const hasOwnV2 = !account.basic && !v2FollowsV3;
  const names = [
    account.token && (account.basic ? `${account.name} (v3)` : account.name),
    account.basic && `${account.v2Name} (v2)`,
    certificate && (!account.token || hasOwnV2) && (auth || hasOwnV2) && `${certificate} (certificate)`,
  ];
  const end = isLoggedIn() && button("Log out", async () => (await mayDiscardDraft()) && logOut());
  fill(element("#account"), muted(names.filter(Boolean).join(", ")), end, button("Theme", switchTheme));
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
  const [main, scroll] = [element("main"), window.history.state?.scroll ?? 0];
  fill(main, h("div", { className: "loading", role: "progressbar", ariaLabel: "Loading" }, h("i"), h("i"), h("i")));
  [hasFailed, draft.isChanged] = [false, undefined];
  let known, content;
  try {
    known = await session();
    if (!known.auth && account.token) remember({ name: "", token: "" });
    const missing = [state("No such page", "Choose a section above.")];
    content = view ? await view({ params, signal, session: known, reload: hooks.reload }) : missing;
  } catch (error) {
    if (!signal.aborted) content = failure(error);
  }
  if (signal.aborted) return;
  frame(known, section);
  fill(main, content);
  main.focus({ preventScroll: true });
  scrollTo(0, scroll);
}

/** The state of the member, if its operator has to do something. */
function advice() {
  const [labels] = series("kvorum_member_state").find(([, value]) => value) ?? [""];
  const [state, step] = [/[{,]state="(.*?)"/, /next_step="(.*?)"/].map((label) => label.exec(labels)?.[1]);
  if (!monitor.isConnected || !step || step === "none") return "";
  return `This member is ${state} (next step: ${step}). kvorumctl doctor says why.`;
}

function showBanner() {
  const problem = !monitor.isConnected
    ? monitor.refusal || "This member does not answer. What you see may be outdated; the console keeps trying."
    : !gauge("etcd_server_has_leader")
      ? "This member has no leader. You see its own data, which may be outdated, and changes wait or fail."
      : "";
  const text = `${problem} ${advice()}`.trim();
  if (element("#banner").textContent !== text) fill(element("#banner"), text && notice("bad", text));
  if (hasFailed && monitor.isConnected) render();
}

document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
const closeDialogs = () => document.querySelectorAll("dialog").forEach((open) => open.close());
addEventListener("hashchange", async ({ oldURL, newURL }) => {
  closeDialogs();
  if (draft.isChanged?.()) {
    window.history.replaceState(window.history.state, "", oldURL);
    if (!(await mayDiscardDraft())) return;
    window.history.replaceState(window.history.state, "", newURL);
  }
  // A result with a button still needs the user.
  if (!element("#outcome button")) announce();
  render();
});
addEventListener("click", ({ target, ctrlKey, metaKey, shiftKey }) => {
  const anchor = target instanceof Element && target.closest("a");
  if (!anchor || ctrlKey || metaKey || shiftKey) return;
  if (anchor.href === location.href) hooks.reload();
  else rememberPlace({ scroll: scrollY });
});
account.events.addEventListener("change", showAccount);
account.events.addEventListener("logout", () => {
  closeDialogs();
  render();
});
for (const name of ["storage", "pageshow"]) addEventListener(name, followLogout);
addEventListener("beforeunload", (event) => {
  if (draft.isChanged?.()) event.preventDefault();
});
hooks.recover = async (error) => error instanceof ApiError && error.needsLogin && loginDialog(error.api);
hooks.reload = async () => (await mayDiscardDraft()) && render();
monitor.events.addEventListener("update", showBanner);
window.history.scrollRestoration = "manual";
followLogout();
showAccount();
startMonitor();
render();

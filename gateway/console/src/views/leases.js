// Leases with their keys, and the locks and elections among them. The page keeps itself current.

import { hexId, v3 } from "../api.js";
import { toUrl } from "../bytes.js";
import { curlButton, v3Command } from "../curl.js";
import { confirmDeletion } from "../deletion.js";
import { box, button, card, code, fill, h, heading, link, messageOf, muted, notice, sleep, state } from "../dom.js";
import { tableOf } from "../dom.js";
import { counted, duration } from "../format.js";
import { rememberPlace } from "../paging.js";
import { PAGE_ENTRIES, search } from "../tree.js";
import { lockView, readLock } from "./locks.js";

/** Without a leader, the time that is left is unknown. @typedef {{id: string, left: number | null, granted: number, count: number, keys: string[]}} Lease */
/** @typedef {{leases: Lease[], count: number, isPartial: boolean, locks: import("./locks.js").Lock[], hasMoreLocks: boolean}} Overview */

const KEYS_SHOWN = 5;
const REFRESH_MS = 2000;
/** A member with very many leased keys spends at most one part in this many of its time on this page. */
const REFRESH_SHARE = 20;

/** @param {string} ID @param {() => void} reload */
async function revoke(ID, reload) {
  const { keys = [] } = await v3("lease/timetolive", { ID, keys: true });
  const what = h("p", {}, "Revoking the lease ", code(hexId(ID)), " deletes its keys.");
  const names = keys.slice(0, KEYS_SHOWN).map((/** @type {string} */ key) => h("div", {}, code(atob(key))));
  const risk = muted("Its holder loses its locks and its leadership, and may go on working until it notices.");
  confirmDeletion(keys.length, hexId(ID), [what, h("div", {}, names), risk], "Revoke", () =>
    v3("lease/revoke", { ID }).then(reload),
  );
}

/** @param {import("../dom.js").Params} params @param {number} rows @param {AbortSignal} signal @returns {Promise<Overview>} */
async function readOverview({ id = "", name = "" }, rows, signal) {
  const [, sign, digits] = /^(-?)([0-9a-f]{1,16})$/.exec(id) ?? [];
  const only = digits ? `&lease=${BigInt.asIntN(64, BigInt(sign + BigInt(`0x${digits}`)))}` : "";
  const query = `prefix=${toUrl(name)}&leases=${name ? 0 : rows}&locks=${rows}${only}`;
  const overview = await v3(`lease/overview?${query}`, {}, signal);
  return {
    ...overview,
    locks: await Promise.all(overview.locks.map((/** @type {any} */ one) => readLock(one, signal))),
  };
}

/** @param {Overview} overview @param {import("../dom.js").Params} params */
function lockList({ locks, isPartial }, { name, id }) {
  if (locks.length) return locks.map(lockView);
  const scope = `${isPartial ? " among the keys that you may read" : ""}${id ? " with this lease" : ""}`;
  const which = name ? "a lock or an election whose name begins like this" : "a lock or an election";
  return [state("No locks or elections", `Nobody holds or waits for ${which}${scope}.`)];
}

/** @param {Overview} overview @param {import("../dom.js").Context} context */
function leaseList({ leases, isPartial }, { params, reload }) {
  const row = (/** @type {Lease} */ { id, granted, count, keys }) => {
    const links = keys.map(atob).map((key) => h("div", {}, link(code(key), "key", { key })));
    const rest = count > keys.length && muted(`and ${count - keys.length} more`);
    const action = button("Revoke", () => revoke(id, reload), "danger");
    return [code(hexId(id)), h("time"), duration(granted), h("div", {}, links, rest), action];
  };
  const hidden = isPartial && muted("You see only leases that have keys, and whose keys you may all read.");
  const none =
    params.id && !isPartial ? "This lease has ended." : "Keys with a time to live, locks and elections have one.";
  if (!leases.length) return [state("No leases", none), hidden];
  return [hidden, tableOf(["Lease", "Time left", "Granted for", "Keys", ""], leases.map(row))];
}

/** @param {import("../dom.js").Context} context */
export async function leases(context) {
  const { params, signal, reload } = context;
  const [locks, list, title, problem] = [box("stack"), box("stack"), h("span"), h("div")];
  let [pages, shownLocks, shownLeases, requests] = [history.state?.pages ?? 1, "", "", 0];
  const update = async () => {
    const request = ++requests;
    const overview = await readOverview(params, pages * PAGE_ENTRIES, signal);
    if (request !== requests) return;
    // Replacing the same rows would end a selection, or a click.
    const leases = JSON.stringify([overview.isPartial, overview.leases.map((one) => ({ ...one, left: 0 }))]);
    if (shownLocks !== (shownLocks = JSON.stringify(overview.locks))) fill(locks, lockList(overview, params));
    if (shownLeases !== (shownLeases = leases)) fill(list, leaseList(overview, context));
    list.querySelectorAll("time").forEach((cell, at) => {
      const { left } = overview.leases[at];
      cell.textContent = left === null ? "unknown" : duration(left);
    });
    fill(title, counted(overview.count, "lease"));
    [moreLocks.hidden, moreLeases.hidden] = [!overview.hasMoreLocks, overview.count <= overview.leases.length];
    fill(problem);
  };
  const showMore = () => {
    rememberPlace({ pages: ++pages });
    return update();
  };
  const [moreLocks, moreLeases] = [button("Show more locks", showMore, "more"), button("Show more", showMore, "more")];
  const explain = (/** @type {import("../errors.js").ApiError} */ error) =>
    !signal.aborted &&
    (error.needsLogin ? reload() : fill(problem, notice("warn", `This list is outdated: ${messageOf(error)}`)));
  const keepCurrent = async (/** @type {number} */ began) => {
    for (;;) {
      const tookMs = list.querySelector("time")?.textContent === "unknown" ? 0 : performance.now() - began;
      await sleep(Math.min(30 * REFRESH_MS, Math.max(REFRESH_MS, REFRESH_SHARE * tookMs)));
      if (signal.aborted) return;
      began = performance.now();
      if (!document.hidden) await update().catch(explain);
      if (problem.firstChild) began = performance.now();
    }
  };
  const began = performance.now();
  await update();
  keepCurrent(began);
  return [
    heading("Leases", curlButton(v3Command("lease/leases", {}))),
    search("Name of a lock or an election", "leases", "name", { name: params.name }),
    problem,
    card("Locks and elections", locks, moreLocks),
    !params.name && card(title, list, moreLeases),
  ];
}

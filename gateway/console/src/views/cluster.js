// The members, as the one that serves this page sees them, and its load.

import { ApiError, hexId, v3 } from "../api.js";
import { chart } from "../chart.js";
import { curlButton, v3Command } from "../curl.js";
import { badge, box, card, fill, h, heading, link, messageOf, muted, notice, stat, tableOf } from "../dom.js";
import { counted, duration, rate, size } from "../format.js";
import { gauge, monitor, series } from "../monitor.js";
import { events } from "./events.js";
import { load } from "./load.js";

/** @typedef {{ID: string, name?: string, clientURLs?: string[], isLearner?: boolean}} Member */
/** What a member has told over the peer port. @typedef {{id: string, version?: string, applied?: number}} Report */
/** @typedef {{status: any, members: Member[], reports: Report[]}} Facts */
/** Members without a site are in one without a name. @typedef {{name?: string, lag_micros?: string, members: {ID: string}[]}} Site */
/** @typedef {{active?: string, is_switching?: boolean, sites?: Site[]}} SiteList */

/** @param {AbortSignal} signal @returns {Promise<Facts>} */
export async function clusterFacts(signal) {
  const paths = ["maintenance/status", "cluster/member/list", "cluster/reports"];
  const [status, { members }, reports] = await Promise.all(paths.map((path) => v3(path, {}, signal)));
  members.sort((/** @type {Member} */ one, /** @type {Member} */ other) => nameOf(one).localeCompare(nameOf(other)));
  return { status, members, reports };
}

/** @param {Member} member */
export const nameOf = (member) => member.name || hexId(member.ID);

/** The kinds of the active alarms. @param {any} status @returns {string[]} */
export const alarmsOf = (status) => [...new Set((status.errors ?? []).join().match(/NOSPACE|CORRUPT/g) ?? [])];

/** As in the alerts and in kvorumctl. */
const [USED_WARNING, CONNECTIONS_WARNING, DISK_FREE_WARNING] = [0.8, 0.7, 2 ** 30];
const LIMITS = [
  ["quota", "the quota", "v3 writes"],
  ["v2-budget", "the v2 budget", "new v2 keys and longer values"],
  ["memory", "the memory for keys", "new keys and leases"],
  ["clients", "the memory for clients", "new watches of the heaviest clients"],
  ["watches", "the limit of watches", "new watches"],
  ["leases", "the limit of leases", "new leases"],
];
/** A refusal is shown for this many samples. */
const REFUSAL_SAMPLES = 10;
/** Facts that take longer count as unknown. */
const FACTS_TIMEOUT_MS = 5000;

function limitNotices() {
  /** @type {(isReached: boolean, text: string, refused: string) => HTMLElement} */
  const near = (isReached, text, refused) =>
    notice(isReached ? "bad" : "warn", `This member ${text}${isReached ? `, so ${refused} are refused` : ""}.`);
  const free = monitor.metrics.get("kvorum_disk_free_bytes") ?? Infinity;
  const [open, max] = ["", "_max"].map((end) => gauge(`kvorum_connections${end}{listener="client"}`));
  return [
    ...LIMITS.map(([label, name, refused]) => {
      const used = gauge(`kvorum_limit_used_ratio{limit="${label}"}`);
      if (used < USED_WARNING) return false;
      const warning = near(used >= 1, `uses ${Math.round(used * 100)} % of ${name}`, refused);
      if (!["clients", "watches", "leases"].includes(label))
        warning.append(" ", link("See what uses the space.", "maintenance"));
      return warning;
    }),
    free < DISK_FREE_WARNING && near(gauge("kvorum_disk_low") > 0, `has ${size(free)} of free disk space`, "writes"),
    open > max * CONNECTIONS_WARNING && near(open >= max, `has ${open} of ${max} connections`, "new waits"),
    monitor.samples.slice(-REFUSAL_SAMPLES).some((one) => one?.refused) &&
      notice("warn", "This member has just refused requests. “kvorumctl top” counts them by cause."),
  ];
}

/** @param {string} label @param {number} used @param {number} quota */
function sizeStat(label, used, quota) {
  const meter = h("progress", { max: quota, value: used, className: used > USED_WARNING * quota ? "bad" : "" });
  meter.ariaLabel = `${label}: used part of the quota`;
  return stat(label, size(used), quota ? box("stack tight", meter, muted(`of ${size(quota)}`)) : muted("no quota"));
}

/** The status is as old as the wait for the members that do not answer, so the metrics tell that sooner. */
const hasLostLeader = () => monitor.metrics.get("etcd_server_has_leader") === 0;

/** @param {Facts} facts */
function summary({ status, members, reports }) {
  const leader = members.find((member) => member.ID === status.leader && !hasLostLeader());
  const voters = members.filter((member) => !member.isLearner);
  const reached = voters.filter((member) => reports.some((report) => report.id === member.ID)).length;
  const spare = reached - (Math.floor(voters.length / 2) + 1);
  const v2Size = gauge("kvorum_v2_size_bytes");
  const alarms = alarmsOf(status);
  const tolerance =
    spare < 0 ? "No majority" : !leader ? "No leader" : spare ? `${spare} more may fail` : "None may fail";
  return [
    stat("Leader", leader ? nameOf(leader) : "None", muted(`term ${status.raftTerm}`)),
    stat(
      "Fault tolerance",
      tolerance,
      badge(
        `${reached} of ${voters.length} voters reached`,
        spare < 0 || !leader ? "bad" : reached < voters.length ? "warn" : "good",
      ),
    ),
    sizeStat("Database", Number(status.dbSize ?? 0), Number(status.dbSizeQuota ?? 0)),
    v2Size > 0 && sizeStat(counted(gauge("kvorum_v2_keys"), "v2 key"), v2Size, gauge("kvorum_v2_budget_bytes")),
    stat(
      "Alarms",
      alarms.join(", ") || "None",
      alarms.length ? link("Resolve", "maintenance") : muted(`revision ${status.header.revision}`),
    ),
  ];
}

/** @param {SiteList} list */
function siteSummary({ active, is_switching, sites = [] }) {
  if (!active) return sites.length ? [stat("Active site", "None")] : [];
  const loss = (/** @type {Site} */ { name, lag_micros }) => {
    const [label, seconds] = [`Failover to ${name}`, Number(lag_micros ?? 0) / 1e6];
    return seconds < 0
      ? stat(label, "Unknown", badge("may lose writes", "bad"))
      : stat(label, duration(seconds), muted("of writes would be lost"));
  };
  return [
    stat("Active site", active, is_switching && badge("switchover in progress", "warn")),
    ...sites.filter(({ name }) => name && (name !== active || is_switching)).map(loss),
  ];
}

const QUORUM_ADVICE =
  "Start the missing members, or repair the network. " +
  "Only if their data is lost for good, run “kvorum recover” beside a surviving member.";

/** @param {Facts} facts */
function quorumNotice({ members, reports }) {
  const voters = members.filter((member) => !member.isLearner);
  const missing = voters.filter((member) => !reports.some((report) => report.id === member.ID));
  return 2 * missing.length >= voters.length && notice("bad", `There is no quorum. ${QUORUM_ADVICE}`);
}

/** @param {Facts} facts @param {SiteList} list */
function memberTable({ status, members, reports }, { active, sites = [] }) {
  const newest = Math.max(...reports.map((report) => report.applied ?? 0));
  const row = (/** @type {Member} */ member) => {
    const report = reports.find((one) => one.id === member.ID);
    const site = sites.find((one) => one.members.some(({ ID }) => ID === member.ID))?.name;
    const learner = active && site && site !== active ? "standby" : "learner";
    const role = member.ID === status.leader ? badge("leader", "accent") : badge(member.isLearner ? learner : "voter");
    const lag = report?.applied === undefined ? "–" : counted(newest - report.applied, "entry").replace("ys", "ies");
    return [
      [h("strong", {}, nameOf(member)), member.ID === status.header.member_id && h("small", {}, " serves this page")],
      ...(sites.length ? [site || "–"] : []),
      role,
      report ? badge("up", "good") : badge(member.name ? "no contact" : "not started", "bad"),
      lag,
      report?.version ?? "–",
      h("span", { className: "code" }, member.clientURLs?.join(" ") ?? "–"),
    ];
  };
  const titles = ["Member", ...(sites.length ? ["Site"] : []), "Role", "State", "Lag", "Version", "Client URLs"];
  return tableOf(titles, members.map(row));
}

/** A function that starts `work`, unless that is still running. @param {() => Promise<unknown>} work */
function unlessBusy(work) {
  let isBusy = false;
  return () => {
    if (isBusy) return;
    isBusy = true;
    work().finally(() => (isBusy = false));
  };
}

/** @param {import("../dom.js").Context} context */
export async function cluster({ signal, reload }) {
  const [stats, siteStats, members, charts] = [box("stats"), box("stats"), h("div"), box("charts")];
  const [quorum, notices] = [h("div"), box("stack")];
  const [causes, recent] = [load(signal), events(signal)];
  /** @type {SiteList} */
  let sites = {};
  // The list waits for members that do not answer, and must not delay the rest of the page.
  const listSites = unlessBusy(async () => (sites = await v3("site/list", {}, signal).catch(() => ({}))));
  const show = (/** @type {Facts} */ facts) => {
    // Replacing a link would take the keyboard's focus from it.
    if (!stats.contains(document.activeElement)) fill(stats, summary(facts));
    fill(siteStats, siteSummary(sites));
    if (!notices.contains(document.activeElement)) fill(notices, limitNotices());
    fill(quorum, quorumNotice(facts));
    fill(members, memberTable(facts, sites));
  };
  const plot = () => {
    const values = (/** @type {keyof import("../monitor.js").Sample} */ name) =>
      monitor.samples.map((one) => one?.[name]);
    fill(
      charts,
      chart("Requests", values("requests"), rate),
      chart("v3 latency, p99", values("latency"), duration),
      chart("v2 latency, p99", values("v2Latency"), duration),
      chart("Disk sync, p99", values("sync"), duration),
    );
  };
  const showUnknown = (/** @type {string} */ cause) => {
    fill(stats, stat("Leader", "Unknown"), stat("Fault tolerance", "Unknown", badge("not known", "warn")));
    for (const part of [siteStats, notices, quorum]) fill(part);
    fill(members, muted(`The state of the members is not known. ${cause}`));
  };
  const updateFacts = async () => {
    try {
      const facts = await clusterFacts(AbortSignal.any([signal, AbortSignal.timeout(FACTS_TIMEOUT_MS)]));
      if (monitor.isConnected) show(facts);
    } catch (error) {
      if (error instanceof ApiError && error.needsLogin) reload();
      else showUnknown(messageOf(error).replace(/ If this was a change.*/, ""));
    }
  };
  // One part that waits for a leader must not hold up the others.
  const parts = [updateFacts, causes.update, recent.update].map(unlessBusy);
  const update = () => {
    plot();
    if (!monitor.isConnected) return showUnknown("This member does not answer.");
    if (sites.sites?.length || series("kvorum_site_active").length) listSites();
    for (const part of parts) part();
  };
  try {
    listSites();
    show(await clusterFacts(signal));
  } catch (error) {
    // A login needs a leader. The metrics do not.
    if (!(error instanceof ApiError && error.needsLogin && monitor.metrics.size) || gauge("etcd_server_has_leader"))
      throw error;
    const peers = counted(gauge("etcd_network_active_peers"), "other member");
    monitor.events.addEventListener("update", () => gauge("etcd_server_has_leader") && reload(), { signal });
    const text = `Nobody can log in without a leader. This member reaches ${peers}. ${QUORUM_ADVICE}`;
    return [heading("Cluster"), notice("warn", text)];
  }
  plot();
  causes.update();
  await recent.update();
  monitor.events.addEventListener("update", update, { signal });
  const curl = curlButton(v3Command("maintenance/status", {}));
  const title = h("h2", {}, "Load of this member");
  const overview = [stats, siteStats, card("Members", quorum, notices, members)];
  return [heading("Cluster", curl), ...overview, recent.card, title, charts, ...causes.cards];
}

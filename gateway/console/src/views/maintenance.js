// What uses the space, snapshots, moving the leader, and the way out of the NOSPACE alarm.

import { prefixRange, range, v3, v3Stream } from "../api.js";
import { toArray } from "../bytes.js";
import { curlButton, v3Command } from "../curl.js";
import { box, button, card, code, dialog, field, fill, form, h, heading, link, muted, notice } from "../dom.js";
import { pager, state, submit, tableOf } from "../dom.js";
import { counted, size } from "../format.js";
import { breadcrumbs, children } from "../tree.js";
import { alarmsOf, clusterFacts, nameOf } from "./cluster.js";

/** @typedef {import("../dom.js").Context} Context */

/** The size of a folder is estimated from this many of its keys. */
const SAMPLE_KEYS = 10;

/** @param {import("../tree.js").Entry} entry @param {AbortSignal} signal */
async function usage({ key, count }, signal) {
  const query = count === undefined ? { key: btoa(key) } : { ...prefixRange(key), limit: SAMPLE_KEYS };
  const { pairs, more } = await range(query, signal);
  const sampled = pairs.reduce((sum, pair) => sum + pair.key.length + pair.value.length, 0);
  return { key, count, isEstimate: more, bytes: (sampled / (pairs.length || 1)) * (count ?? 1) };
}

/** @param {Context} context */
async function space({ params, signal }) {
  const [prefix, content] = [params.prefix ?? "", h("div")];
  /** @type {Awaited<ReturnType<typeof usage>>[]} */
  const all = [];
  let from = prefix;
  const more = await pager("Measure more prefixes", async () => {
    const { entries, next } = await children(prefix, from, signal);
    all.push(...(await Promise.all(entries.map((entry) => usage(entry, signal)))));
    all.sort((one, other) => other.bytes - one.bytes);
    const rows = all.map(({ key, count, isEstimate, bytes }) => [
      count === undefined
        ? link(code(key), "key", { key }, "leaf")
        : link(code(key), "maintenance", { prefix: key }, "folder"),
      count === undefined ? "1 key" : link(counted(count, "key"), "keys", { prefix: key }),
      `${isEstimate ? "about " : ""}${size(bytes)}`,
      h("progress", { max: all[0].bytes, value: bytes, ariaLabel: "Relative size" }),
    ]);
    fill(
      content,
      all.length ? tableOf(["Prefix", "Keys", "Size", ""], rows) : state("No keys", "Nothing here uses space."),
    );
    from = next ?? "";
    return next !== undefined;
  });
  const method = muted(
    `Current keys and values, without history. “About” is estimated from the first ${SAMPLE_KEYS} keys.`,
  );
  return [breadcrumbs(prefix, "maintenance"), content, more, method];
}

/** Offers the file only after its last byte has arrived. @param {AbortSignal} signal */
function snapshot(signal) {
  const progress = muted("A copy of all data, from which a cluster can be restored.");
  const download = async () => {
    const parts = [];
    let received = 0;
    for await (const { blob = "" } of v3Stream("maintenance/snapshot", [{}], signal)) {
      parts.push(new Blob([toArray(atob(blob))]));
      fill(progress, `${size((received += parts[parts.length - 1].size))} received`);
    }
    const href = URL.createObjectURL(new Blob(parts));
    signal.addEventListener("abort", () => URL.revokeObjectURL(href));
    h("a", { href, download: `kvorum-${new Date().toISOString().replace(/:|\.\d+/g, "")}.db` }).click();
  };
  return card("Snapshot", progress, box("actions", button("Download a snapshot", download)));
}

/** @param {import("./cluster.js").Facts} facts @param {() => void} reload */
function leadership({ status, members }, reload) {
  const leader = members.find((member) => member.ID === status.leader);
  const targets = members.filter((member) => member !== leader && !member.isLearner);
  if (!leader) return card("Leader", muted("There is no leader that could hand over."));
  if (!targets.length) return card("Leader", muted("No other member can lead."));
  if (leader.ID !== status.header.member_id) {
    const url = leader.clientURLs?.find((one) => /^https?:/.test(one));
    const open = url && h("a", { href: `${url}/ui/#/maintenance`, className: "button" }, "Open the leader's console");
    return card("Leader", muted(`${nameOf(leader)} leads, and only the leader can hand over.`), box("actions", open));
  }
  const choice = h(
    "select",
    {},
    targets.map((member) => h("option", { value: member.ID }, nameOf(member))),
  );
  const move = () => v3("maintenance/transfer-leadership", { targetID: choice.value }).then(reload);
  return card(
    "Leader",
    muted(`${nameOf(leader)} leads.`),
    form("search", move, field("Hand over to", choice), submit("Move the leader", "")),
  );
}

/** @param {any} status @param {() => void} reload */
function recovery(status, reload) {
  const [used, quota] = [Number(status.dbSize ?? 0), Number(status.dbSizeQuota ?? 0)];
  const compact = () => {
    const warning = h("p", {}, "Older revisions can then no longer be read, watched or restored. Current values stay.");
    dialog("Discard the history?", [warning], "Compact", async () => {
      const { header } = await v3("maintenance/status");
      await v3("kv/compaction", { revision: header.revision, physical: true }).catch(
        (error) => error.message.includes("has been compacted") || Promise.reject(error),
      );
      reload();
    });
  };
  const disarm = async () => {
    const now = Number((await v3("maintenance/status")).dbSize ?? 0);
    // The sizes of the members differ a little, and each can raise the alarm.
    if (now >= 0.95 * quota) throw new Error(`The database still has ${size(now)}, so the alarm would come back soon.`);
    for (const { memberID, alarm } of (await v3("maintenance/alarm", { action: "GET" })).alarms ?? []) {
      if (alarm === "NOSPACE") await v3("maintenance/alarm", { action: "DEACTIVATE", memberID, alarm });
    }
    reload();
  };
  const step = (/** @type {string} */ text, /** @type {HTMLElement} */ action) =>
    h("li", {}, box("spread", h("span", {}, text), action));
  const steps = [
    step("Delete keys that you no longer need. Their sizes are below.", link("Keys", "keys", {}, "button")),
    step("Discard the history, which keeps deleted and old values.", button("Compact", compact)),
    step(
      "Return the space now. The other members do that by themselves.",
      button("Defragment", () => v3("maintenance/defragment").then(reload)),
    ),
    step("Accept writes again.", button("Disarm the alarm", disarm, "primary")),
  ];
  const problem = notice(
    "bad",
    `NOSPACE: the cluster refuses writes. This member uses ${size(used)} of ${size(quota)}.`,
  );
  return card("The database is full", problem, h("ol", {}, steps));
}

/** @param {Context} context */
export async function maintenance(context) {
  const { signal, reload } = context;
  const facts = await clusterFacts(signal);
  const alarms = alarmsOf(facts.status);
  const sizes = await space(context).catch((error) =>
    error.isDenied ? state("Not allowed", "You may not read all of these keys.") : Promise.reject(error),
  );
  return [
    heading("Maintenance", curlButton(v3Command("maintenance/alarm", { action: "GET" }))),
    alarms.includes("CORRUPT") &&
      notice("bad", "CORRUPT: a member's data differs. “kvorumctl alarm list” names it; replace that member."),
    alarms.includes("NOSPACE") && recovery(facts.status, reload),
    box("pair", snapshot(signal), leadership(facts, reload)),
    card("Space by prefix", sizes),
  ];
}

// What uses the space, snapshots, moving the leader, and the way out of the NOSPACE alarm.

import { v3, v3Stream } from "../api.js";
import { toArray } from "../bytes.js";
import { curlButton, v3Command } from "../curl.js";
import { box, button, card, dialog, download, field, fill, form, h, heading, link, muted, notice } from "../dom.js";
import { submit } from "../dom.js";
import { counted, size } from "../format.js";
import { alarmsOf, clusterFacts, nameOf } from "./cluster.js";
import { space, v2Space } from "./space.js";

/** @typedef {import("../dom.js").Context} Context */

const CHECKSUM_BYTES = 32;
const REVISIONS_KEPT = 1000;
/** Below this part of its quota, a member has room again, as for `--auto-disarm` and `kvorumctl doctor`. */
const ROOM_RATIO = 0.9;

/** Offers the file only after its last byte has arrived. @param {AbortSignal} signal */
function snapshot(signal) {
  const progress = muted("A copy of all data, from which a cluster can be restored.");
  const warning = h("div", {});
  /** @param {Record<string, string>} [metadata] */
  const save = async (metadata) => {
    const parts = [];
    let [received, isComplete, isConfirmed] = [0, false, false];
    for await (const { header, blob = "", remaining_bytes } of v3Stream(
      "maintenance/snapshot",
      [{}],
      signal,
      metadata,
    )) {
      const part = new Blob([toArray(atob(blob))]);
      parts.push(part);
      // Only a snapshot that a quorum has confirmed begins with a header.
      isConfirmed ||= Boolean(header);
      isComplete = !remaining_bytes && part.size === CHECKSUM_BYTES;
      fill(progress, `${size((received += part.size))} received`);
    }
    // A proxy that speaks HTTP/1.0 to the member, as nginx does, takes a broken transfer for its end.
    if (!isComplete) throw new Error("The snapshot has ended too early, and was not saved.");
    fill(
      warning,
      !isConfirmed && notice("warn", "This snapshot has only what this member had, and may lack recent writes."),
    );
    download(parts, `kvorum-${new Date().toISOString().replace(/:|\.\d+/g, "")}.db`);
  };
  const saveOrAsk = () =>
    save().catch((error) => {
      const cause = /^kvorum: this member may lack recent writes, because (.*?);/.exec(error.message)?.[1];
      if (!cause) throw error;
      const text = `This member may lack recent writes, because ${cause}. Another member may have a complete snapshot.`;
      const saveStale = () => save({ "grpc-metadata-kvorum-allow-stale": "true" });
      dialog("Download what this member has?", [h("p", {}, text)], "Download anyway", saveStale);
    });
  return card("Snapshot", progress, warning, box("actions", button("Download a snapshot", saveOrAsk)));
}

/** @param {number} kept The number of recent revisions whose history stays. @param {() => void} reload */
function compact(kept, reload) {
  const which = kept ? `Revisions before the last ${counted(kept, "revision")}` : "Older revisions";
  const warning = h("p", {}, `${which} can then no longer be read, watched or restored. Current values stay.`);
  dialog("Discard the history?", [warning], "Compact", async () => {
    const revision = BigInt((await v3("maintenance/status")).header.revision) - BigInt(kept);
    const isDone = await (revision > 0n &&
      v3("kv/compaction", { revision: `${revision}`, physical: true }).catch((error) =>
        error.message.includes("has been compacted") ? false : Promise.reject(error),
      ));
    if (!isDone && kept) throw new Error("Nothing was discarded: the history is already shorter than that.");
    reload();
  });
}

/** @param {any} status @param {() => void} reload */
function compaction(status, reload) {
  const [used, quota] = [Number(status.dbSize ?? 0), Number(status.dbSizeQuota ?? 0)];
  const kept = h("input", { type: "number", min: "0", required: true, value: `${REVISIONS_KEPT}` });
  return card(
    "History",
    muted(`At revision ${status.header.revision}, the database has ${size(used)}${quota ? ` of ${size(quota)}` : ""}.`),
    form("search", () => compact(kept.valueAsNumber, reload), field("Revisions to keep", kept), submit("Compact", "")),
  );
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
    return card(
      "Leader",
      muted(
        `${nameOf(leader)} leads, and only the leader can hand over: in its console, or by “kvorumctl move-leader”.`,
      ),
      box("actions", open),
    );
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

/** @param {import("./cluster.js").Facts} facts @param {() => void} reload */
function recovery({ status, members }, reload) {
  const [used, quota] = [Number(status.dbSize ?? 0), Number(status.dbSizeQuota ?? 0) || Infinity];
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
    step(
      "Discard the history, which keeps deleted and old values.",
      button("Compact", () => compact(0, reload)),
    ),
    step(
      "Return the space now. The other members do that by themselves.",
      button("Defragment", () => v3("maintenance/defragment").then(reload)),
    ),
    step("Accept writes again.", button("Disarm the alarm", disarm, "primary")),
  ];
  const usage = `This member uses ${size(used)}${quota < Infinity ? ` of ${size(quota)}` : ", and has no quota"}.`;
  const problem = notice("bad", `NOSPACE: the cluster refuses writes. ${usage}`);
  if (used >= ROOM_RATIO * quota) return card("The database is full", problem, h("ol", {}, steps));
  const others = members.length > 1 ? " Check with “kvorumctl doctor” that the other members have room too." : "";
  const advice = muted(`This member has room, and needs no compaction. An alarm stays until it is disarmed.${others}`);
  return card("The alarm is still active", problem, advice, h("ol", {}, steps.slice(-1)));
}

/** @param {Context} context */
export async function maintenance(context) {
  const { signal, reload } = context;
  const facts = await clusterFacts(signal);
  const alarms = alarmsOf(facts.status);
  return [
    heading("Maintenance", curlButton(v3Command("maintenance/alarm", { action: "GET" }))),
    alarms.includes("CORRUPT") &&
      notice("bad", "CORRUPT: a member's data differs. “kvorumctl alarm list” names it; replace that member."),
    alarms.includes("NOSPACE") && recovery(facts, reload),
    box("pair", compaction(facts.status, reload), snapshot(signal), leadership(facts, reload)),
    context.session.v2 && v2Space(context),
    space(context),
  ];
}

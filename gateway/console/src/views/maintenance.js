// What uses the space, snapshots, moving the leader, and the way out of the NOSPACE alarm.

import { isLoggedIn, v3 } from "../api.js";
import { curlButton, v3Command } from "../curl.js";
import { announce, box, button, card, dialog, field, form, h, heading, link, muted, notice, submit } from "../dom.js";
import { counted, size } from "../format.js";
import { logOut } from "../login.js";
import { alarmsOf, clusterFacts, nameOf } from "./cluster.js";
import { snapshot } from "./snapshot.js";
import { space, v2Space } from "./space.js";

/** @typedef {import("../dom.js").Context} Context */

const REVISIONS_KEPT = 1000;
/** Below this part of its quota, a member has room again, as for `--auto-disarm` and `kvorumctl doctor`. */
const ROOM_RATIO = 0.9;

/** @param {any} before The status before an action. */
async function sizeChange(before) {
  const [old, now] = [before, await v3("maintenance/status")].map((status) => size(Number(status.dbSize ?? 0)));
  return `The database of this member had ${old}, and now has ${now}.`;
}

/** @param {() => void} reload */
async function defragment(reload) {
  const before = await v3("maintenance/status");
  await v3("maintenance/defragment");
  announce("good", await sizeChange(before));
  reload();
}

/**
 * A login must not stay behind, where it would outlast a logout at the other member. So with a login, there is no link that could be
 * opened in another tab.
 * @param {string} url
 */
function leaderLink(url) {
  const text = "Open the leader's console";
  const open = h("a", { href: `${url}/ui/#/maintenance`, className: "button" }, text);
  if (!isLoggedIn()) return [box("actions", open)];
  const leave = async () => {
    if (await logOut()) location.assign(open.href);
    else document.querySelector("#outcome .notice")?.append(" ", open);
  };
  return [muted("Opening that console logs you out here."), box("actions", button(text, leave))];
}

/** @param {number} kept The number of recent revisions whose history stays. @param {() => void} reload */
function compact(kept, reload) {
  const which = kept ? `Revisions before the last ${counted(kept, "revision")}` : "Older revisions";
  const warning = h("p", {}, `${which} can then no longer be read, watched or restored. Current values stay.`);
  dialog("Discard the history?", [warning], "Compact", async () => {
    const before = await v3("maintenance/status");
    const revision = BigInt(before.header.revision) - BigInt(kept);
    const isDone = await (revision > 0n &&
      v3("kv/compaction", { revision: `${revision}`, physical: true }).catch((error) =>
        error.message.includes("has been compacted") ? false : Promise.reject(error),
      ));
    if (!isDone && kept) throw new Error("Nothing was discarded: the history is already shorter than that.");
    const result = isDone
      ? `The history before revision ${revision} is discarded.`
      : "There was no history to discard.";
    announce("good", `${result} ${await sizeChange(before)}`);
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
function leadership({ status, members, reports }, reload) {
  const leader = members.find((member) => member.ID === status.leader);
  const isReached = (/** @type {{ID: string}} */ { ID }) => reports.some((report) => report.id === ID);
  const targets = members.filter((member) => member !== leader && !member.isLearner && isReached(member));
  if (!leader) return card("Leader", muted("There is no leader that could hand over."));
  if (!targets.length) return card("Leader", muted("No other member that answers can lead."));
  if (leader.ID !== status.header.member_id) {
    const url = leader.clientURLs?.find((one) => /^https?:/.test(one));
    return card(
      "Leader",
      muted(
        `${nameOf(leader)} leads, and only the leader can hand over: in its console, or by “kvorumctl move-leader”.`,
      ),
      url ? leaderLink(url) : [],
    );
  }
  const choice = h(
    "select",
    {},
    targets.map((member) => h("option", { value: member.ID }, nameOf(member))),
  );
  const move = async () => {
    await v3("maintenance/transfer-leadership", { targetID: choice.value });
    announce("good", `${choice.selectedOptions[0].text} has taken over.`);
    reload();
  };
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
    announce("good", "The alarm is disarmed.");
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
      button("Defragment", () => defragment(reload)),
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
    box("pair", compaction(facts.status, reload), snapshot(), leadership(facts, reload)),
    context.session.v2 && v2Space(context),
    space(context),
  ];
}

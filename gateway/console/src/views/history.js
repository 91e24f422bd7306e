// The revisions of one key, newest first, each with its difference to the one before.

import { put, range, toPair, v3Stream } from "../api.js";
import { curlButton, v3Command } from "../curl.js";
import { diff } from "../diff.js";
import { badge, box, button, card, dialog, h, heading, link, muted, notice, state } from "../dom.js";
import { expiryChange, expiryOfDeleted, leaseText } from "../expiry.js";
import { pager } from "../paging.js";
import { breadcrumbs } from "../tree.js";

/** A deletion has the version 0. @typedef {import("../api.js").Pair} Pair */

const PAGE_VERSIONS = 10;

/**
 * The last change before the revision `end`, found by replaying the history. Only that shows a deletion.
 * @param {string} key @param {bigint} end @param {AbortSignal} signal @returns {Promise<Pair | undefined>}
 */
async function lastChange(key, end, signal, start = "1") {
  const requests = [{ create_request: { key: btoa(key), start_revision: start } }, { progress_request: {} }];
  let last;
  for await (const response of v3Stream("watch", requests, signal)) {
    if (response.compact_revision) return lastChange(key, end, signal, response.compact_revision);
    if (response.canceled) throw new Error(response.cancel_reason);
    if (!response.created && !response.events) return last;
    for (const { kv } of response.events ?? []) {
      if (BigInt(kv.mod_revision) >= end) return last;
      last = toPair(kv);
    }
  }
  throw new Error("The history has ended too early.");
}

/** @param {Pair} change @param {AbortSignal} signal @returns {Promise<Pair | undefined>} Nothing if it is compacted. */
async function before({ key, modified }, signal) {
  try {
    return (await range({ key: btoa(key), revision: `${BigInt(modified) - 1n}` }, signal)).pairs[0];
  } catch (error) {
    if (error instanceof Error && error.message.includes("compacted")) return undefined;
    throw error;
  }
}

/** After a conflict, it asks again. @param {Pair} old @param {Pair | undefined} current @param {() => void} reload */
async function restore(old, current, reload, isRepeated = false) {
  const expiry = !current && old.lease ? await expiryOfDeleted(old.lease) : undefined;
  const conflict = "Nothing was restored: somebody else has changed this key. This is what restoring would change now:";
  const lost =
    current && old.lease && !current.lease && "This value had a lease. The key now has none, and will not expire.";
  const content = [
    isRepeated && notice("warn", conflict),
    diff(current?.value ?? "", old.value),
    lost ? notice("warn", lost) : expiryChange("Lease", leaseText(current?.lease), leaseText(current?.lease)),
    ...(expiry?.content ?? []),
  ];
  const write = async () => {
    const outcome = await put(old.key, old.value, current?.modified ?? "0", expiry?.chosen());
    reload();
    if (!outcome.succeeded) await restore(old, outcome.current, reload, true);
  };
  const action = isRepeated ? "Restore anyway" : "Restore";
  dialog(`Restore the value of revision ${old.modified}?`, content, action, write, { isDangerous: isRepeated });
}

/** @param {import("../dom.js").Context} context */
export async function history({ params, signal, reload }) {
  const key = params.key ?? "";
  const { pairs, revision } = await range({ key: btoa(key) }, signal);
  const current = pairs.at(0);
  /** @param {Pair} change @param {Pair | undefined} older */
  const entry = (change, older) => {
    const kind = change.version
      ? badge(change.version === 1 ? "created" : `version ${change.version}`)
      : badge("deleted", "bad");
    const action =
      change === current
        ? badge("current", "good")
        : change.version > 0 && button("Restore", () => restore(change, current, reload));
    const gone = !older && change.version !== 1 && muted("What was before is compacted.");
    const title = box("spread", h("h2", {}, `Revision ${change.modified} `, kind), action);
    return card(null, title, diff(older?.value ?? "", change.value), gone);
  };
  const list = box("stack");
  /** @type {Pair | undefined} */
  let next = current;
  let end = BigInt(revision) + 1n;
  const more = await pager("Look for older revisions", async () => {
    next ??= await lastChange(key, end, signal);
    if (!next) return false;
    for (let count = 0; next && count < PAGE_VERSIONS; count++) {
      /** @type {Pair | undefined} */
      const older = next.version === 1 ? undefined : await before(next, signal);
      list.append(entry(next, older));
      if (!older && next.version !== 1) return false;
      [end, next] = [BigInt(next.modified), older];
    }
    return true;
  });
  const curl = curlButton(
    v3Command("watch", { create_request: { key: btoa(key), start_revision: current?.created ?? "1" } }),
  );
  const empty = card(null, state("No history", "This key has not existed since the last compaction."));
  const top = heading("History", link("Current value", "key", { key }, "button"), curl);
  return [top, breadcrumbs(key, "keys"), list.childElementCount ? list : empty, more];
}

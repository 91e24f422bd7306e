// The v3 keys below a prefix.

import { ApiError, prefixRange, range, v3 } from "../api.js";
import { curlButton, v3Command } from "../curl.js";
import { badge, button, card, code, dialog, h, heading, link, muted, pager, state, table } from "../dom.js";
import { counted } from "../format.js";
import { breadcrumbs, children, PAGE_ENTRIES, search } from "../tree.js";
import { ownPermissions } from "./access.js";

/** Deletes only if no key was written since they were counted. @param {string} prefix @param {() => void} reload */
async function deletePrefix(prefix, reload) {
  const { count, revision } = await range({ ...prefixRange(prefix), count_only: true, serializable: false });
  const what = prefix
    ? h("p", {}, "These are all keys that begin with ", code(prefix), ".")
    : h("p", {}, "These are all keys.");
  dialog(`Delete ${counted(count, "key")}?`, [what], `Delete ${counted(count, "key")}`, async () => {
    const compare = [
      { ...prefixRange(prefix), target: "MOD", result: "LESS", mod_revision: `${BigInt(revision) + 1n}` },
    ];
    const { succeeded } = await v3("kv/txn", { compare, success: [{ request_delete_range: prefixRange(prefix) }] });
    if (!succeeded) throw new Error("Nothing was deleted: somebody has written one of these keys meanwhile.");
    reload();
  });
}

/** @param {import("../dom.js").Context} context */
export async function keys(context) {
  const { params, signal, reload } = context;
  const prefix = params.prefix ?? "";
  const top = [breadcrumbs(prefix, "keys"), search("Prefix", "keys", "prefix", params)];
  let total;
  try {
    total = (await range({ ...prefixRange(prefix), count_only: true }, signal)).count;
  } catch (error) {
    if (!(error instanceof ApiError && error.isDenied)) throw error;
    const denied = state("Not allowed", "You may not read all keys with this prefix. Your roles permit these:");
    return [heading("Keys"), ...top, card(null, denied, await ownPermissions(context))];
  }
  const { element, body, row } = table(["Name", "Content", "Changed at revision"]);
  const folder = prefix.lastIndexOf("/") + 1;
  let from = prefix;
  const more = await pager("Show more", async () => {
    const { entries, next } = await children(prefix, from, signal);
    for (const { key, count, version, lease, modified } of entries) {
      const name = code(key.slice(folder) || key);
      body.append(
        count === undefined
          ? row(link(name, "key", { key }, "leaf"), [`version ${version} `, lease && badge("lease")], modified)
          : row(link(name, "keys", { prefix: key }, "folder"), counted(count, "key"), ""),
      );
    }
    from = next ?? "";
    return next !== undefined;
  });
  const actions = [
    link("New key", "key", { new: "1", key: prefix }, "button primary"),
    link("Watch", "live", { prefix }, "button"),
    curlButton(v3Command("kv/range", { ...prefixRange(prefix), keys_only: true, limit: PAGE_ENTRIES })),
    total > 0 && button("Delete prefix", () => deletePrefix(prefix, reload), "danger"),
  ];
  const empty = state("No keys", prefix ? "No key begins with this prefix." : "Create the first one with “New key”.");
  return [
    heading("Keys", ...actions),
    ...top,
    card(null, total ? [muted(counted(total, "key")), element, more] : empty),
  ];
}

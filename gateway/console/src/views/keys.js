// The v3 keys below a prefix.

import { ApiError, prefixRange, range, v3 } from "../api.js";
import { curlButton, v3Command } from "../curl.js";
import { confirmDeletion, MANY_KEYS } from "../deletion.js";
import { badge, button, card, checkbox, code, fill, h, heading, link, muted, state, table } from "../dom.js";
import { box } from "../dom.js";
import { exportPrefix } from "../export.js";
import { counted } from "../format.js";
import { orderLink, pager } from "../paging.js";
import { breadcrumbs, children, PAGE_ENTRIES, search } from "../tree.js";
import { hasSecretName, hiddenPreview, preview } from "../value.js";
import { ownPermissions } from "./access.js";

/** The previews of a page end after this many bytes, because a value can only be read whole. */
const PREVIEWS_BYTES_MAX = 4 << 20;
const PREVIEWS_AT_ONCE = 4;
const WRITTEN_KEYS_SHOWN = 10;

/** What a deletion would remove beyond what was counted. @param {string} prefix @param {string} revision */
async function writtenSince(prefix, revision) {
  const query = { ...prefixRange(prefix), min_mod_revision: revision, keys_only: true, serializable: false };
  const { pairs, more, count } = await range({ ...query, limit: WRITTEN_KEYS_SHOWN });
  const names = pairs.map(({ key }) => h("div", {}, code(key)));
  return [
    muted(`There are now ${counted(count, "key")}. These were written meanwhile:`),
    ...names,
    more && muted("and more"),
  ];
}

/** By default, it deletes only if no key was written since they were counted. @param {string} prefix @param {() => void} reload */
async function deletePrefix(prefix, reload) {
  const countKeys = () => range({ ...prefixRange(prefix), count_only: true, serializable: false });
  const { count, revision } = await countKeys();
  const what = prefix
    ? h("p", {}, "These are all keys that begin with ", code(prefix), ".")
    : h("p", {}, "These are all keys.");
  const forced = checkbox("Also delete keys that are written meanwhile");
  const written = h("div");
  confirmDeletion(
    count,
    prefix || "all keys",
    [what, written, forced.label],
    `Delete ${counted(count, "key")}`,
    async () => {
      const unchanged = {
        ...prefixRange(prefix),
        target: "MOD",
        result: "LESS",
        mod_revision: `${BigInt(revision) + 1n}`,
      };
      if (forced.input.checked && count < MANY_KEYS && (await countKeys()).count >= MANY_KEYS) {
        throw new Error("Nothing was deleted: there are now many more keys. Cancel, and begin again.");
      }
      const compare = forced.input.checked ? [] : [unchanged];
      const { succeeded } = await v3("kv/txn", { compare, success: [{ request_delete_range: prefixRange(prefix) }] });
      reload();
      if (succeeded) return;
      fill(written, await writtenSince(prefix, unchanged.mod_revision));
      throw new Error("Nothing was deleted: somebody writes to these keys. Tick the box to delete them anyway.");
    },
  );
}

/** @param {[string, HTMLElement][]} cells Each with its key. @param {AbortSignal} signal */
async function fillPreviews(cells, signal) {
  let bytes = 0;
  const one = async (/** @type {[string, HTMLElement]} */ [key, cell]) => {
    if (hasSecretName(key)) return fill(cell, hiddenPreview());
    if (bytes > PREVIEWS_BYTES_MAX) return fill(cell, h("small", {}, "not loaded"));
    const [pair] = (await range({ key: btoa(key) }, signal)).pairs;
    bytes += pair?.value.length ?? 0;
    fill(cell, pair ? preview(key, pair.value) : h("small", {}, "deleted"));
  };
  for (let at = 0; at < cells.length && !signal.aborted; at += PREVIEWS_AT_ONCE) {
    const guarded = (/** @type {[string, HTMLElement]} */ cell) =>
      one(cell).catch(() => fill(cell[1], h("small", {}, "not loaded")));
    await Promise.all(cells.slice(at, at + PREVIEWS_AT_ONCE).map(guarded));
  }
}

/** @param {import("../dom.js").Context} context */
export async function keys(context) {
  const { params, signal, reload } = context;
  const prefix = params.prefix ?? "";
  const top = [breadcrumbs(prefix, "keys"), search("Prefix", "keys", "prefix", params, "Show")];
  let total;
  try {
    total = (await range({ ...prefixRange(prefix), count_only: true }, signal)).count;
  } catch (error) {
    if (!(error instanceof ApiError && error.isDenied)) throw error;
    const denied = state("Not allowed", "You may not read all keys with this prefix. Your roles permit these:");
    return [heading("Keys"), ...top, card(null, denied, await ownPermissions(context, "keys"))];
  }
  const { element, body, row } = table(["Name", "Content", "Version", "Revision"]);
  element.className = "keys";
  const folder = prefix.lastIndexOf("/") + 1;
  /** @type {string | undefined} */
  let from;
  const more = await pager("Show more", async () => {
    const { entries, next } = await children(prefix, Boolean(params.last), signal, from);
    /** @type {[string, HTMLElement][]} */
    const previews = [];
    for (const { key, count, version, lease, modified } of entries) {
      const [name, value] = [code(key.slice(folder) || key), h("span")];
      if (count === undefined) previews.push([key, value]);
      body.append(
        count === undefined
          ? row(link(name, "key", { key }, "leaf"), value, [`${version} `, lease && badge("lease")], modified)
          : row(link(name, "keys", { prefix: key }, "folder"), counted(count, "key"), "", ""),
      );
    }
    fillPreviews(previews, signal);
    from = next;
    return next !== undefined;
  });
  const actions = [
    link("New key", "key", { new: "1", key: prefix }, "button primary"),
    link("Find", "find", { prefix }, "button"),
    link("Watch", "live", { prefix }, "button"),
    total > 0 && button("Export", () => void exportPrefix(prefix, total)),
    curlButton(v3Command("kv/range", { ...prefixRange(prefix), keys_only: true, limit: PAGE_ENTRIES })),
    total > 0 && button("Delete prefix", () => deletePrefix(prefix, reload), "danger"),
  ];
  const empty = state("No keys", prefix ? "No key begins with this prefix." : "Create the first one with “New key”.");
  const isLong = !more.hidden || body.childElementCount > PAGE_ENTRIES || Boolean(params.last);
  const length = box("spread", muted(counted(total, "key")), isLong && orderLink("keys", params));
  return [heading("Keys", ...actions), ...top, card(null, total ? [length, element, more] : empty)];
}

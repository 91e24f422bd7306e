// A directory or a file of the v2 tree. No request reads more than a page of a directory.

import { ApiError, v2, v2Path, v2Sizes } from "../api.js";
import { escape, fromText, toText, toUrl, unescape } from "../bytes.js";
import { curlButton, v2Command } from "../curl.js";
import { confirmDeletion } from "../deletion.js";
import { box, button, card, code, field, fill, h, heading, href, link, muted, pager } from "../dom.js";
import { stat, state, table, textInput } from "../dom.js";
import { draft, editor } from "../editor.js";
import { ttlInput } from "../expiry.js";
import { duration, size } from "../format.js";
import { breadcrumbs, PAGE_ENTRIES, search } from "../tree.js";
import { preview, viewer } from "../value.js";

/** @typedef {{key?: string, value?: string, dir?: boolean, ttl?: number, modifiedIndex: number, nodes?: Item[]}} Item */

/** The error codes for a missing key, a failed comparison and an existing key. */
const CONFLICTS = [100, 101, 105];

/** @typedef {{node?: Item, more?: boolean}} Page It has no node if the path does not exist. */

/** @param {string} path @param {string} query @param {AbortSignal} [signal] @returns {Promise<Page>} */
async function read(path, query, signal, limit = PAGE_ENTRIES) {
  try {
    return await v2(`${v2Path(path)}?limit=${limit}&${query}`, { signal });
  } catch (error) {
    if (error instanceof ApiError && error.code === 100) return {};
    // The member has no memory for so many large values.
    if (error instanceof ApiError && error.status === 507 && limit > 1) return read(path, query, signal, limit >> 1);
    throw error;
  }
}

/** @param {Item} node */
const versionOf = (node) => ({ value: fromText(node.value ?? ""), modified: `${node.modifiedIndex}` });

/** @param {string} path @param {string} bytes @param {string} modified @param {string} ttl */
async function write(path, bytes, modified, ttl) {
  const value = toText(bytes);
  if (value === undefined) throw new Error("A v2 value must be UTF-8 text.");
  const body = new URLSearchParams({
    value,
    ttl,
    ...(modified === "0" ? { prevExist: "false" } : { prevIndex: modified }),
  });
  try {
    await v2(v2Path(path), { method: "PUT", body });
    return { succeeded: true };
  } catch (error) {
    if (!(error instanceof ApiError && CONFLICTS.includes(error.code ?? 0))) throw error;
    const { node: current } = await read(path, "quorum=true");
    return { succeeded: false, current: current && versionOf(current) };
  }
}

/** The bridge reports no sizes, so there the number is known only if one page shows all files. @param {string} path */
async function countFiles(path) {
  const sizes = await v2Sizes(`${path}/`, 0);
  if (sizes) return sizes.all.keys;
  const { node, more } = await read(path, "quorum=true");
  const children = node?.nodes ?? [];
  return more || children.some((child) => child.dir) ? undefined : children.length;
}

/** @param {string} path @param {Item} node */
async function remove(path, node) {
  const count = node.dir ? await countFiles(path) : 1;
  const hidden = node.dir && muted("Hidden keys, and keys that are written meanwhile, are deleted too.");
  confirmDeletion(count, path, [h("p", {}, code(path)), hidden], "Delete", async () => {
    await v2(`${v2Path(path)}?${node.dir ? "recursive=true" : `prevIndex=${node.modifiedIndex}`}`, {
      method: "DELETE",
    });
    location.hash = href("v2", { prefix: path.replace(/[^/]+\/?$/, "") });
  });
}

/** The time to live of the version that is replaced, which a key keeps unless the user has changed it. @param {string} path */
const currentTtl = async (path) => `${(await read(path, "quorum=true")).node?.ttl ?? ""}`;

/** The children of `folder` whose keys begin with `prefix`.
 * @param {string} folder @param {string} prefix @param {Page} first @param {AbortSignal} signal */
async function listing(folder, prefix, first, signal) {
  const { element, body, row } = table(["Name", "Content", "Time to live"]);
  let after = "";
  const more = await pager("Show more", async () => {
    const page = after ? await read(folder, `quorum=false&after=${toUrl(after)}`, signal) : first;
    for (const { key = "", dir, value = "", ttl } of page.node?.nodes ?? []) {
      after = fromText(key);
      if (!after.startsWith(prefix)) return false;
      const [path, slash] = [fromText(key), dir ? "/" : ""];
      const name = link(
        code(path.replace(/.*\//s, "") + slash),
        "v2",
        { prefix: path + slash },
        dir ? "folder" : "leaf",
      );
      body.append(
        row(name, dir ? "directory" : preview(path, fromText(value)), ttl === undefined ? "" : duration(ttl)),
      );
    }
    return Boolean(page.more);
  });
  return body.childElementCount ? [element, more] : [state("No keys", "Create one with “New key”.")];
}

/** @param {import("../dom.js").Context} context */
export async function v2Keys({ params, signal, reload }) {
  const path = `/${(params.prefix ?? "").replace(/^\//, "")}`;
  const folder = path.replace(/[^/]*$/, "");
  const top = [breadcrumbs(path.slice(1), "v2", "Root"), search("Path or prefix", "v2", "prefix", params, "Show")];
  /** @type {Page} */
  let page;
  try {
    page = await read(path, "quorum=false&sorted=true", signal);
  } catch (error) {
    if (!(error instanceof ApiError && error.isDenied)) throw error;
    const denied = state(
      "Not allowed",
      "Your login is valid, but your roles do not permit this path. Type one that they do.",
    );
    return [heading("v2 keys"), ...top, card(null, denied)];
  }
  const { node } = page;
  const content = card(null);
  const curl = curlButton(v2Command(v2Path(path) + (page.more ? `?limit=${PAGE_ENTRIES}` : "")));
  const removal = node && path !== "/" && button("Delete", () => remove(path, node), "danger");
  if (node && !node.dir) {
    const [version, ttl] = [versionOf(node), ttlInput(node.ttl)];
    const hadNone = node.ttl === undefined;
    /** @type {import("../editor.js").Save} */
    const save = async (value, modified) =>
      write(path, value, modified, ttl.value || (hadNone ? await currentTtl(path) : ""));
    const edit = () =>
      draft.isChanged || fill(content, editor(version, save, reload, field("Time to live in seconds", ttl)));
    fill(content, h("h2", {}, "Value"), viewer(version.value));
    const left = node.ttl === undefined ? "None" : duration(node.ttl);
    const stats = [
      stat("Size", size(version.value.length)),
      stat("Changed at index", version.modified),
      stat("Time to live", left),
    ];
    return [heading("v2 key", button("Edit", edit, "primary"), curl, removal), top[0], box("stats", stats), content];
  }
  const create = () => {
    if (draft.isChanged) return;
    const [name, ttl] = [textInput(escape(node ? path.replace(/\/?$/, "/") : path), ""), ttlInput()];
    /** @type {import("../editor.js").Save} */
    const save = async (value, modified) => {
      const key = unescape(name.value);
      return write(key, value, modified, ttl.value || (modified === "0" ? "" : await currentTtl(key)));
    };
    fill(
      content,
      editor({ value: "", modified: "0" }, save, reload, field("Key", name), field("Time to live in seconds", ttl)),
    );
    name.focus();
  };
  if (!node && path !== folder) {
    page = await read(folder, `quorum=false&after=${toUrl(path)}`, signal).catch((error) =>
      error.isDenied ? {} : Promise.reject(error),
    );
  }
  fill(content, await (node ? listing(path, "", page, signal) : listing(folder, path, page, signal)));
  const sizes = link("Sizes", "maintenance", { v2: node ? path.replace(/\/?$/, "/") : path }, "button");
  const watch = link("Watch", "live", { api: "v2", prefix: path }, "button");
  return [heading("v2 keys", button("New key", create, "primary"), watch, sizes, curl, removal), ...top, content];
}

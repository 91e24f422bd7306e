// A directory or a file of the v2 tree. The v2 API has no pages: a directory arrives whole, and is shown in parts.

import { ApiError, v2, v2Path } from "../api.js";
import { escape, fromText, toText, unescape } from "../bytes.js";
import { curlButton, v2Command } from "../curl.js";
import { box, button, card, code, dialog, field, fill, h, heading, href, link, muted, pager } from "../dom.js";
import { stat, state, table, textInput } from "../dom.js";
import { counted, duration, size } from "../format.js";
import { breadcrumbs, PAGE_ENTRIES, search } from "../tree.js";
import { editor, viewer } from "../value.js";

/** @typedef {{key?: string, value?: string, dir?: boolean, ttl?: number, modifiedIndex: number, nodes?: Item[]}} Item */

/** The error codes for a missing key, a failed comparison and an existing key. */
const CONFLICTS = [100, 101, 105];

/** @param {string} path @param {AbortSignal} [signal] @returns {Promise<Item | undefined>} */
async function read(path, query = "sorted=true", signal = undefined) {
  try {
    return (await v2(`${v2Path(path)}?${query}`, { signal })).node;
  } catch (error) {
    if (error instanceof ApiError && error.code === 100) return undefined;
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
    const current = await read(path, "quorum=true");
    return { succeeded: false, current: current && versionOf(current) };
  }
}

/** @param {Item | undefined} node @returns {number} */
const filesIn = (node) => (node?.dir ? (node.nodes ?? []).reduce((sum, one) => sum + filesIn(one), 0) : node ? 1 : 0);

/** @param {string} path @param {Item} node */
async function remove(path, node) {
  const count = node.dir ? filesIn(await read(path, "recursive=true")) : 1;
  const hidden = node.dir && muted("Hidden keys, and keys that are written meanwhile, are deleted too.");
  dialog(`Delete ${counted(count, "key")}?`, [h("p", {}, code(path)), hidden], "Delete", async () => {
    await v2(`${v2Path(path)}?${node.dir ? "recursive=true" : `prevIndex=${node.modifiedIndex}`}`, {
      method: "DELETE",
    });
    location.hash = href("v2", { prefix: path.replace(/[^/]+\/?$/, "") });
  });
}

/** @param {number | undefined} seconds */
const ttlInput = (seconds) => h("input", { type: "number", min: "1", placeholder: "none", value: `${seconds ?? ""}` });

/** @param {Item[]} nodes */
async function listing(nodes) {
  if (!nodes.length) return [state("No keys", "Create one with “New key”.")];
  const { element, body, row } = table(["Name", "Content", "Time to live"]);
  const more = await pager("Show more", async () => {
    for (const { key = "", dir, value = "", ttl } of nodes.slice(body.childElementCount).slice(0, PAGE_ENTRIES)) {
      const [path, slash] = [fromText(key), dir ? "/" : ""];
      const name = link(
        code(path.replace(/.*\//s, "") + slash),
        "v2",
        { prefix: path + slash },
        dir ? "folder" : "leaf",
      );
      body.append(row(name, dir ? "directory" : size(fromText(value).length), ttl === undefined ? "" : duration(ttl)));
    }
    return body.childElementCount < nodes.length;
  });
  return [element, more];
}

/** @param {import("../dom.js").Context} context */
export async function v2Keys({ params, signal, reload }) {
  const path = `/${(params.prefix ?? "").replace(/^\//, "")}`;
  const folder = path.replace(/[^/]*$/, "");
  const node = await read(path, undefined, signal);
  const top = [breadcrumbs(path.slice(1), "v2", "Root"), search("Path or prefix", "v2", "prefix", params)];
  const content = card(null);
  const curl = curlButton(v2Command(v2Path(path)));
  const removal = node && path !== "/" && button("Delete", () => remove(path, node), "danger");
  if (node && !node.dir) {
    const [version, ttl] = [versionOf(node), ttlInput(node.ttl)];
    /** @type {import("../value.js").Save} */
    const save = (value, modified) => write(path, value, modified, ttl.value);
    const edit = () => fill(content, editor(version, save, reload, field("Time to live in seconds", ttl)));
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
    const [name, ttl] = [textInput(escape(node ? path.replace(/\/?$/, "/") : path), ""), ttlInput(undefined)];
    /** @type {import("../value.js").Save} */
    const save = (value, modified) => write(unescape(name.value), value, modified, ttl.value);
    fill(
      content,
      editor({ value: "", modified: "0" }, save, reload, field("Key", name), field("Time to live in seconds", ttl)),
    );
    name.focus();
  };
  const similar = async () =>
    (await read(folder, undefined, signal))?.nodes?.filter((one) => fromText(one.key ?? "").startsWith(path));
  fill(content, await listing((node ? node.nodes : await similar()) ?? []));
  const watch = link("Watch", "live", { api: "v2", prefix: path }, "button");
  return [heading("v2 keys", button("New key", create, "primary"), watch, curl, removal), ...top, content];
}

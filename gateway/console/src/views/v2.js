// A directory or a file of the v2 tree.

import { ApiError, prefixRange, range, v2, v2Clean, v2Path, v2Sizes } from "../api.js";
import { escapeName, fromText, toUrl, unescape } from "../bytes.js";
import { curlButton, v2Command } from "../curl.js";
import { confirmDeletion, confirmKeyDeletion } from "../deletion.js";
import { box, button, card, code, dialog, field, fill, h, heading, href, link, muted, navigate } from "../dom.js";
import { stat, state, table, textInput } from "../dom.js";
import { draft, editor, isEdited } from "../editor.js";
import { expiryChange, ttlInput, ttlText } from "../expiry.js";
import { counted, duration, size } from "../format.js";
import { orderLink, pager } from "../paging.js";
import { breadcrumbs, PAGE_ENTRIES, search } from "../tree.js";
import { COMPARE_FAILED, createDirectory, currentNode, hasCode, inheritedExpiry, LAST_CHARACTER } from "./v2tree.js";
import {
  bridgedKey,
  MISSING,
  NOT_A_DIRECTORY,
  NOT_A_FILE,
  read,
  REPLACEMENT,
  setDirectoryTtl,
  versionOf,
  writeFile,
} from "./v2tree.js";
import { preview, viewer } from "../value.js";

/** @typedef {import("./v2tree.js").Item} Item */
/** @typedef {import("./v2tree.js").Inherited} Inherited */
/** @typedef {import("../dom.js").Context} Context */

const TTL_LABEL = "Time to live in seconds";

/** @param {string} path */
const parentOf = (path) => href("v2", { prefix: path.replace(/[^/]+\/?$/, "") });

/**
 * A field that the user has not touched keeps what the key has when it is saved. If the key is gone, it gets what the field shows.
 * @param {string} path @param {HTMLInputElement} input @returns {import("../editor.js").Save}
 */
const saver = (path, input) => async (value, modified) => {
  const ttlFor = (/** @type {Item | undefined} */ node) =>
    isEdited(input) || !node ? input.value : node.ttl === undefined ? "" : `${Math.max(1, node.ttl)}`;
  const { succeeded, node } = await writeFile(path, value, modified, ttlFor, !isEdited(input));
  const expiry = expiryChange("Time to live", ttlText(node?.ttl), ttlText(ttlFor(node)));
  return { succeeded, current: node && versionOf(node), expiry };
};

/** @param {string} path @param {Item} node */
function removeFile(path, node) {
  const describe = (/** @type {Item} */ one) => ({
    ...versionOf(one),
    expiry: one.ttl !== undefined && muted(`Its time to live is ${duration(one.ttl)}.`),
  });
  const remove = async (/** @type {string} */ modified) => {
    try {
      await v2(`${v2Path(path)}?prevIndex=${modified}`, { method: "DELETE" });
      return { succeeded: true };
    } catch (error) {
      if (!hasCode(error, MISSING, COMPARE_FAILED, NOT_A_FILE)) throw error;
      const now = await currentNode(path);
      return { succeeded: false, current: now && !now.dir ? describe(now) : undefined };
    }
  };
  confirmKeyDeletion("Delete 1 key?", path, describe(node), remove, parentOf(path));
}

/** The bridge reports no sizes, so there the number is known only if one page shows all files. @param {string} path */
async function countFiles(path) {
  const sizes = await v2Sizes(path, 0);
  if (sizes) return sizes.all.keys;
  const { node, more } = await read(path, "quorum=true");
  const children = node?.nodes ?? [];
  return more || children.some((child) => child.dir) ? undefined : children.length;
}

/** @param {string} path As it was typed. */
async function removeDirectory(path) {
  const hidden = muted("Hidden keys, and keys that are written meanwhile, are deleted too.");
  confirmDeletion(
    await countFiles(path.replace(/\/?$/, "/")),
    path,
    [h("p", {}, code(path)), hidden],
    "Delete",
    async () => {
      await v2(`${v2Path(path)}?recursive=true`, { method: "DELETE" });
      draft.isChanged = undefined;
      navigate(parentOf(path));
    },
  );
}

/** @param {Item} node @param {Inherited} above */
function ttlStat({ ttl }, above) {
  if (above.directory && above.ttl !== undefined && above.ttl < (ttl ?? Infinity)) {
    const directory = link(code(above.directory), "v2", { prefix: above.directory });
    return stat("Time to live", duration(above.ttl), h("small", {}, "It expires with ", directory));
  }
  const doubt =
    above.isUncertain && h("small", {}, "A directory above it, which you may not read, can expire earlier.");
  return stat("Time to live", ttl === undefined ? (doubt ? "None of its own" : "None") : duration(ttl), doubt);
}

/** Fails for a user who may not read all of it. @param {string} folder @param {AbortSignal} signal */
async function describeLength(folder, signal) {
  const key = bridgedKey(folder);
  if (key === undefined) {
    const sizes = await v2Sizes(folder, 0, signal);
    return sizes && `This directory and those in it have ${counted(sizes.all.keys, "key")}.`;
  }
  const { count } = await range({ ...prefixRange(key), key: btoa(`${key}\0`), count_only: true }, signal);
  return `v3 has ${counted(count, "key")} below this directory.`;
}

/**
 * The children of `folder` whose keys begin with `prefix`.
 * @param {string} folder @param {string} prefix @param {number} folderTtl @param {Context} context
 * @param {import("./v2tree.js").Page} [first] The first page, if it has been read.
 */
async function listing(folder, prefix, folderTtl, { params, signal }, first) {
  const { element, body, row } = table(["Name", "Content", "Time to live"]);
  const order = params.last ? "&descending=true" : "";
  let after = prefix === folder ? "" : prefix + (params.last ? LAST_CHARACTER : "");
  const more = await pager("Show more", async () => {
    const isFirst = first && !order && !after;
    const page = isFirst ? first : await read(folder, `quorum=false${order}&after=${toUrl(after)}`, signal);
    for (const { key = "", dir, value = "", ttl = Infinity } of page.node?.nodes ?? []) {
      const path = (after = fromText(key));
      if (!path.startsWith(prefix)) return false;
      const [slash, left] = [dir ? "/" : "", Math.min(ttl, folderTtl)];
      const name = link(
        code(path.replace(/.*\//s, "") + slash),
        "v2",
        { prefix: path + slash },
        dir ? "folder" : "leaf",
      );
      body.append(row(name, dir ? "directory" : preview(path, fromText(value)), left < Infinity ? duration(left) : ""));
    }
    return Boolean(page.more);
  });
  if (!body.childElementCount) return [state("No keys", "Create one with “New key”.")];
  const length = muted();
  const isLong = !more.hidden || body.childElementCount > PAGE_ENTRIES || Boolean(params.last);
  if (isLong && prefix === folder)
    describeLength(folder, signal).then(
      (text) => fill(length, text),
      () => {},
    );
  return [isLong && box("spread", length, orderLink("v2", params)), element, more];
}

/** A name that ends with a slash is that of a directory. @param {string} path @param {HTMLElement} content */
function showNewKey(path, content) {
  if (draft.isChanged) return;
  const [name, ttl] = [textInput(escapeName(path), ""), ttlInput()];
  let target = location.hash;
  /** @type {import("../editor.js").Save} */
  const save = async (value, modified) => {
    const key = v2Clean(unescape(name.value));
    const isDirectory = key.endsWith("/");
    if (isDirectory && value)
      throw new Error("Nothing was saved: a name that ends with a slash is a directory, which has no value.");
    const outcome = isDirectory
      ? await createDirectory(key, ttl.value).then(() => ({ succeeded: true }))
      : await saver(key, ttl)(value, modified);
    if (outcome.succeeded) target = href("v2", { prefix: key });
    return outcome;
  };
  const fields = [
    field("Key", name),
    muted("To create a directory, end its name with a slash."),
    field(TTL_LABEL, ttl),
  ];
  fill(
    content,
    editor({ value: "", modified: "0" }, save, () => navigate(target), ...fields),
  );
  name.focus();
}

/** @param {string} path @param {Item} node @param {() => void} reload */
function editDirectoryTtl(path, node, reload) {
  const ttl = ttlInput(node.ttl);
  const content = [h("p", {}, "When ", code(path), " expires, all keys in it are deleted."), field(TTL_LABEL, ttl)];
  const save = async () => {
    if (isEdited(ttl)) await setDirectoryTtl(path, ttl.value);
    reload();
  };
  dialog("Change the time to live", content, "Save", save, { isDangerous: false });
}

/** @param {string} path @param {Item} node @param {Inherited} above @param {Context} context */
function fileView(path, node, above, { reload }) {
  const remark = `v2 shows each byte that is not UTF-8 as ${REPLACEMENT}, so the stored bytes and their size may differ.`;
  const doubt = node.value?.includes(REPLACEMENT) && muted(remark);
  const [version, content] = [versionOf(node), card("Value", viewer(versionOf(node).value), doubt)];
  const edit = () => {
    if (draft.isChanged) return;
    const ttl = ttlInput(node.ttl);
    fill(content, editor(version, saver(path, ttl), reload, field(TTL_LABEL, ttl)));
  };
  const removal = button("Delete", () => removeFile(path, node), "danger");
  const stats = [
    stat("Size", size(version.value.length)),
    stat("Changed at index", version.modified),
    ttlStat(node, above),
  ];
  return [
    heading("v2 key", button("Edit", edit, "primary"), curlButton(v2Command(v2Path(path))), removal),
    breadcrumbs(path.slice(1), "v2", "Root"),
    box("stats", stats),
    content,
  ];
}

const belowFile = () =>
  state("No such directory", "A part of this path is a file, which has nothing below it. Type a shorter path.");

/** What the page shows for a path that the user can correct. @param {unknown} error */
function refusal(error) {
  if (!(error instanceof ApiError) || error.needsLogin || error.status < 400 || error.status >= 500) throw error;
  if (error.isDenied)
    return state("Not allowed", "Your login is valid, but your roles do not permit this path. Type one that they do.");
  if (error.code !== NOT_A_DIRECTORY) return state("No such path", error.message);
  return belowFile();
}

/** @param {Context} context */
export async function v2Keys(context) {
  const { params, signal, reload } = context;
  const path = v2Clean(params.prefix ?? "");
  const top = [breadcrumbs(path.slice(1), "v2", "Root"), search("Path or prefix", "v2", "prefix", params, "Show")];
  let page, above;
  try {
    [page, above] = await Promise.all([read(path, "quorum=false&sorted=true", signal), inheritedExpiry(path, signal)]);
  } catch (error) {
    return [heading("v2 keys"), ...top, card(null, refusal(error))];
  }
  const { node } = page;
  if (!node && above.isBelowFile) return [heading("v2 keys"), ...top, card(null, belowFile())];
  if (node && !node.dir) return fileView(path, node, above, context);

  const prefix = node ? path.replace(/\/?$/, "/") : path;
  const folderTtl = Math.min(node?.ttl ?? Infinity, above.ttl ?? Infinity);
  const list = listing(prefix.replace(/[^/]*$/, ""), prefix, folderTtl, context, page.node && page);
  const missing = state("No keys", "No key has this name, and you may not list its directory.");
  const rows = await list.catch((error) => (error.isDenied || error.needsLogin ? [missing] : Promise.reject(error)));
  const content = card(null, rows);
  const isChangeable = node && path !== "/";
  const actions = [
    button("New key", () => showNewKey(prefix, content), "primary"),
    link("Watch", "live", { api: "v2", prefix }, "button"),
    link("Sizes", "maintenance", { v2: prefix }, "button"),
    curlButton(v2Command(v2Path(path) + (page.more ? `?limit=${PAGE_ENTRIES}` : ""))),
    isChangeable && button("Change the time to live", () => editDirectoryTtl(path, node, reload)),
    isChangeable && button("Delete", () => removeDirectory(path), "danger"),
  ];
  return [heading("v2 keys", ...actions), ...top, isChangeable && box("stats", ttlStat(node, above)), content];
}

// Reads and writes the nodes of v2. No request reads more than a page of a directory.

import { ApiError, environment, put as putV3, range, tooLarge, v2, v2Path } from "../api.js";
import { escapeName, fromText, toText, toUrl } from "../bytes.js";
import { PAGE_ENTRIES } from "../tree.js";

/** @typedef {import("../bytes.js").Bytes} Bytes */
/** @typedef {{key?: string, value?: string, dir?: boolean, ttl?: number, modifiedIndex: number, nodes?: Item[]}} Item */
/** @typedef {{node?: Item, more?: boolean}} Page It has no node if the path does not exist. */

/** Error codes. */
export const [MISSING, COMPARE_FAILED, NOT_A_FILE, NOT_A_DIRECTORY, EXISTS] = [100, 101, 102, 104, 105];
/** No name comes after one that ends with this. */
export const LAST_CHARACTER = fromText("\u{10ffff}");

/** v2 shows this character for each byte that is not UTF-8, so a value that has it may not be the stored one. */
export const REPLACEMENT = "\ufffd";

const notText = () =>
  new Error(
    `Nothing was saved: the stored value has bytes that are not UTF-8, and saving would turn them into ${REPLACEMENT}. Replace those characters, or write the key with curl.`,
  );

/** @param {unknown} error @param {number[]} codes */
export const hasCode = (error, ...codes) => error instanceof ApiError && codes.includes(error.code ?? 0);

/** @param {Bytes} path @param {string} query @param {AbortSignal} [signal] @returns {Promise<Page>} */
export async function read(path, query, signal, limit = PAGE_ENTRIES) {
  try {
    return await v2(`${v2Path(path)}?limit=${limit}&${query}`, { signal });
  } catch (error) {
    if (hasCode(error, MISSING)) return {};
    // The member has no memory for so many large values.
    if (error instanceof ApiError && error.status === 507 && limit > 1) return read(path, query, signal, limit >> 1);
    throw error;
  }
}

/** @param {Bytes} path */
export const currentNode = async (path) => (await read(path, "quorum=true")).node;

/** The v3 key of a path, if v2 shows the keys of v3. @param {Bytes} path */
export function bridgedKey(path) {
  const prefix = environment.session?.v2BridgePrefix;
  return typeof prefix === "string" ? fromText(prefix) + path.slice(1) : undefined;
}

/** @param {Item} node */
export const versionOf = (node) => ({ value: fromText(node.value ?? ""), modified: `${node.modifiedIndex}` });

/** @typedef {{ttl?: number, directory?: Bytes, isUncertain?: boolean, isBelowFile?: boolean}} Inherited */

/**
 * The directory above `path` that expires first, and takes the path with it. A directory that may not be read makes that uncertain.
 * @param {Bytes} path @param {AbortSignal} signal @returns {Promise<Inherited>}
 */
export async function inheritedExpiry(path, signal) {
  const names = path.split("/").filter(Boolean).slice(0, -1);
  /** @type {Inherited} */
  const first = {};
  const visit = async (/** @type {Bytes} */ directory) => {
    const withoutChildren = `quorum=false&after=${toUrl(directory + LAST_CHARACTER)}`;
    const { node } = await read(directory, withoutChildren, signal);
    const ttl = node?.ttl;
    first.isBelowFile ||= node && !node.dir;
    if (ttl !== undefined && ttl < (first.ttl ?? Infinity)) Object.assign(first, { ttl, directory });
  };
  const directories = names.map((_, at) => `/${names.slice(0, at + 1).join("/")}/`);
  await Promise.all(directories.map((one) => visit(one).catch(() => (first.isUncertain = true))));
  return first;
}

/** @param {Bytes} path @param {Record<string, string>} parameters */
async function put(path, parameters) {
  const body = new URLSearchParams(parameters);
  const bytesMax = environment.session?.v2BodyBytesMax ?? Infinity;
  if (`${body}`.length > bytesMax) throw tooLarge(bytesMax);
  try {
    await v2(v2Path(path), { method: "PUT", body });
  } catch (error) {
    if (!hasCode(error, NOT_A_DIRECTORY)) throw error;
    throw new Error(`Nothing was saved: ${escapeName(path)} is below a file. Choose another name.`, { cause: error });
  }
}

/**
 * Writes a file if it is at the index `modified`, or for "0", if it does not exist. v2 cannot keep a time to live, so `ttlFor` gets
 * the node as it is now, and returns the seconds to write. An empty text stands for none.
 * @param {Bytes} path @param {Bytes} bytes @param {string} modified @param {(node?: Item) => string} ttlFor
 * @param {boolean} isTtlKept A bridged key then keeps its lease, which a client of v3 may be renewing.
 * @returns {Promise<{succeeded: boolean, node?: Item}>} After a conflict, with the current node.
 */
export async function writeFile(path, bytes, modified, ttlFor, isTtlKept) {
  const value = toText(bytes);
  if (value === undefined) throw new Error("A v2 value must be UTF-8 text.");
  let node = modified === "0" ? undefined : await currentNode(path);
  const leasedKey = isTtlKept && node?.ttl !== undefined && !node.dir && bridgedKey(path);
  const shown = value.includes(REPLACEMENT) && node?.value?.includes(REPLACEMENT) && node.value;
  if (leasedKey) {
    const [stored] = shown ? (await range({ key: btoa(leasedKey), serializable: false })).pairs : [];
    if (stored && toText(stored.value) === undefined) throw notText();
    if ((await putV3(leasedKey, bytes, modified)).succeeded) return { succeeded: true };
    node = await currentNode(path);
  } else if (`${node?.modifiedIndex ?? 0}` === modified) {
    const ttl = ttlFor(node);
    // A refresh leaves the stored bytes alone. Otherwise the member must confirm that they are those shown.
    /** @type {Record<string, string>} */
    const content = shown === value && ttl ? { refresh: "true" } : shown ? { value, prevValue: shown } : { value };
    try {
      await put(path, { ...content, ttl, ...(node ? { prevIndex: modified } : { prevExist: "false" }) });
      return { succeeded: true };
    } catch (error) {
      if (!hasCode(error, MISSING, COMPARE_FAILED, NOT_A_FILE, EXISTS)) throw error;
      node = await currentNode(path);
      if (shown && `${node?.modifiedIndex}` === modified) throw notText();
    }
  }
  if (node?.dir) throw new Error(`Nothing was saved: ${escapeName(path)} is a directory. Choose another name.`);
  return { succeeded: false, node };
}

/** @param {Bytes} path @param {string} ttl */
export async function createDirectory(path, ttl) {
  const existing = (/** @type {string} */ kind) =>
    new Error(`Nothing was saved: ${escapeName(path)} is ${kind} already.`);
  if (path === "/") throw existing("a directory");
  try {
    await put(path, { dir: "true", prevExist: "false", ttl });
  } catch (error) {
    if (!hasCode(error, NOT_A_FILE, EXISTS)) throw error;
    throw existing((await currentNode(path))?.dir ? "a directory" : "a file");
  }
}

/** @param {Bytes} path @param {string} ttl */
export async function setDirectoryTtl(path, ttl) {
  if (!(await currentNode(path))?.dir)
    throw new Error("Nothing was saved: this directory was deleted, or has expired.");
  await put(path, { dir: "true", prevExist: "true", ttl });
}

// The flat keys of v3 as a tree, with "/" between its levels. No request reads more than a page of keys.

import { prefixRange, range } from "./api.js";
import { escapeName, prefixEnd, unescape } from "./bytes.js";
import { code, field, form, h, href, link, navigate, submit, textInput } from "./dom.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** A key, or with a count, all keys that begin with it. @typedef {import("./api.js").Pair & {count?: number}} Entry */

export const PAGE_ENTRIES = 50;

/**
 * The next entries directly below `prefix`. It skips over the content of each folder.
 * @param {Bytes} prefix @param {boolean} isDescending @param {AbortSignal} signal
 * @param {Bytes} [from] The `next` of the page before: the first key that is left, or in descending order, the end of those.
 * @returns {Promise<{entries: Entry[], next?: Bytes}>}
 */
export async function children(prefix, isDescending, signal, from) {
  /** @type {Entry[]} */
  const entries = [];
  /** @type {Promise<unknown>[]} */
  const counts = [];
  /** @type {Bytes | undefined} */
  let next = from ?? "";
  while (next !== undefined && entries.length < PAGE_ENTRIES) {
    const rest = next && (isDescending ? { range_end: btoa(next) } : { key: btoa(next) });
    const order = isDescending && { sort_order: "DESCEND" };
    const query = { ...prefixRange(prefix), ...rest, ...order, keys_only: true, limit: PAGE_ENTRIES - entries.length };
    const { pairs, more } = await range(query, signal);
    for (const pair of pairs) {
      if (next && (isDescending ? pair.key >= next : pair.key < next)) continue;
      const slash = pair.key.indexOf("/", prefix.length);
      /** @type {Entry} */
      const entry = slash < 0 ? pair : { ...pair, key: pair.key.slice(0, slash + 1), count: 0 };
      entries.push(entry);
      next = isDescending ? entry.key : slash < 0 ? `${pair.key}\0` : prefixEnd(entry.key);
      if (slash < 0) continue;
      counts.push(
        range({ ...prefixRange(entry.key), count_only: true }, signal).then(({ count }) => (entry.count = count)),
      );
    }
    if (!more) next = undefined;
  }
  await Promise.all(counts);
  return { entries, next };
}

/** What a page of {@link pages} should have, in bytes and at most in keys. */
const [PAGE_BYTES, PAGE_KEYS_MAX] = [1 << 20, 2000];

/**
 * All keys below `prefix`, in pages whose length follows the size of the values. There is at least one page.
 * @param {Bytes} prefix @param {{from?: Bytes, hasValues?: boolean, isConsistent?: boolean}} options
 * @param {AbortSignal} signal
 */
export async function* pages(prefix, { from = prefix, hasValues = true, isConsistent = false }, signal) {
  for (let limit = 8, revision = "0", more = true; more;) {
    const query = { ...prefixRange(prefix), key: btoa(from || "\0"), keys_only: !hasValues, limit, revision };
    const page = await range(query, signal);
    if (isConsistent && revision === "0") revision = page.revision;
    yield page;
    const bytes = page.pairs.reduce((sum, { key, value }) => sum + key.length + value.length, 1);
    limit = Math.min(4 * limit, PAGE_KEYS_MAX, Math.ceil((page.pairs.length * PAGE_BYTES) / bytes));
    [from, more] = [`${page.pairs.at(-1)?.key}\0`, page.more];
  }
}

/** Links to all folders above `key`. @param {Bytes} key @param {string} view @param {string} root */
export function breadcrumbs(key, view, root = "All keys", name = "prefix") {
  const parts = key.match(/[^/]*\/|[^/]+/g) ?? [];
  const crumb = (/** @type {Bytes} */ part, /** @type {number} */ at) =>
    at === parts.length - 1 ? code(part) : link(code(part), view, { [name]: parts.slice(0, at + 1).join("") });
  return h("nav", { className: "crumbs", ariaLabel: "Path" }, link(root, view), parts.map(crumb));
}

/** A field whose bytes become a parameter of a view. @param {string} label @param {string} view @param {string} name
 * @param {import("./dom.js").Params} params */
export function search(label, view, name, params, action = "Search") {
  const input = textInput(escapeName(params[name] ?? ""), "");
  const go = () => navigate(href(view, { ...params, [name]: unescape(input.value) }));
  return form("search", go, field(label, input), submit(action, ""));
}

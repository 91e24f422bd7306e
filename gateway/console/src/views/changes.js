// The changes below a prefix, over one connection after the other.
//
// A cursor has the next revision or index that is needed. The member reports its progress while nothing changes below the prefix,
// so the cursor stays within the history, however quiet the prefix is.

import { ApiError, prefixRange, toPair, v2Path, v2Stream, v3Stream } from "../api.js";
import { fromText } from "../bytes.js";

/** @typedef {import("../bytes.js").Bytes} Bytes */
/** @typedef {{revision: string, action: string, key: Bytes, value: Bytes}} Change */
/** @typedef {{gap: string}} Gap */
/** With the bridge, several v2 changes have one index. `seen` has the keys of those at `next`. 0 stands for the present.
 * @typedef {{next: bigint, seen: Set<string>, hasSkipped?: boolean}} Cursor */

/** The error code of v2 for an index that has left the history. */
const HISTORY_CLEARED = 401;

/** @param {Cursor} cursor @param {bigint} next */
function moveTo(cursor, next) {
  if (next !== cursor.next) cursor.seen.clear();
  cursor.next = next;
}

/** @param {Cursor} cursor @param {bigint} oldest @returns {Gap} */
function skipTo(cursor, oldest) {
  const gap = `Changes from ${cursor.next} to ${oldest - 1n} may be missing, because the member no longer has that history.`;
  moveTo(cursor, oldest);
  return { gap };
}

/** @param {Cursor} cursor @param {bigint} current @returns {Gap} */
function restartAt(cursor, current) {
  const gap = `The member has gone back from ${cursor.next - 1n} to ${current}, so it has other data than before.`;
  moveTo(cursor, current + 1n);
  return { gap };
}

/** @param {Bytes} prefix @param {Cursor} cursor @param {AbortSignal} signal @returns {AsyncGenerator<(Change | Gap)[]>} */
export async function* v3Changes(prefix, cursor, signal) {
  const create_request = { ...prefixRange(prefix), start_revision: `${cursor.next}`, progress_notify: true };
  const responses = v3Stream("watch", [{ create_request }], signal, { "grpc-metadata-kvorum-progress": "true" });
  let isCreated = false;
  for await (const { header, created, canceled, cancel_reason, compact_revision, events = [] } of responses) {
    if (compact_revision) return yield [skipTo(cursor, BigInt(compact_revision))];
    if (canceled) throw new ApiError(cancel_reason, 403);
    // Until then, a report of progress is not about this watch.
    if (!(isCreated ||= created)) continue;
    const current = BigInt(header.revision ?? 0);
    if (created && current + 1n < cursor.next) return yield [restartAt(cursor, current)];
    /** @type {Change[]} */
    const changes = events.map((/** @type {any} */ { type = "PUT", kv }) => {
      const { key, value, modified } = toPair(kv);
      return { revision: modified, action: type.toLowerCase(), key, value };
    });
    const reached = BigInt(changes.at(-1)?.revision ?? current);
    if (!created && reached >= cursor.next) moveTo(cursor, reached + 1n);
    yield changes;
  }
}

/** The request that waits for all changes at and below `path`. @param {Bytes} path */
export const v2Wait = (path) => `${v2Path(path)}?wait=true&recursive=true&stream=true`;

/**
 * The member watches `path`. Only changes that concern keys with `prefix` are passed on.
 * @param {Bytes} path @param {Bytes} prefix @param {Cursor} cursor @param {AbortSignal} signal
 * @returns {AsyncGenerator<(Change | Gap)[]>}
 */
export async function* v2Changes(path, prefix, cursor, signal) {
  let stream;
  try {
    stream = await v2Stream(v2Wait(path) + (cursor.next ? `&waitIndex=${cursor.next}` : ""), signal);
  } catch (error) {
    const oldest = error instanceof ApiError && error.code === HISTORY_CLEARED && /\[(\d+)\//.exec(error.message)?.[1];
    if (!oldest) throw error;
    const first = cursor.next;
    // On a busy member, the history can move on faster than this follows it.
    const gap = cursor.hasSkipped
      ? { gap: `Changes from ${first} on may be missing.` }
      : skipTo(cursor, BigInt(oldest));
    if (cursor.hasSkipped) moveTo(cursor, 0n);
    cursor.hasSkipped = true;
    return yield [gap];
  }
  const current = BigInt(stream.index);
  cursor.hasSkipped = false;
  if (current + 1n < cursor.next) return yield [restartAt(cursor, current)];
  cursor.next ||= current + 1n;
  yield [];
  for await (const { progress, action, node } of stream.events) {
    if (!node) {
      if (progress >= cursor.next) moveTo(cursor, BigInt(progress) + 1n);
      continue;
    }
    moveTo(cursor, BigInt(node.modifiedIndex));
    if (cursor.seen.has(node.key)) continue;
    cursor.seen.add(node.key);
    const key = fromText(node.key);
    // The end of a directory above the prefix is the end of its keys too.
    if (key.startsWith(prefix) || prefix.startsWith(`${key}/`))
      yield [{ revision: `${node.modifiedIndex}`, action, key, value: fromText(node.value ?? "") }];
  }
}

// The keys below a prefix, at one revision, in the format of `kvorumctl export`.

import { toText } from "./bytes.js";
import { dialog, download, fill, muted } from "./dom.js";
import { counted } from "./format.js";
import { Sha256 } from "./sha256.js";
import { pages } from "./tree.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */

/** @param {string} name @param {Bytes} bytes */
function bytesField(name, bytes) {
  const text = toText(bytes);
  return text === undefined ? { [`${name}Base64`]: btoa(bytes) } : { [name]: text };
}

/** @param {string} id */
const unsignedHex = (id) => BigInt.asUintN(64, BigInt(id)).toString(16);

/** @param {import("./api.js").Pair} pair */
const keyLine = ({ key, value, created, modified, version, lease }) => ({
  ...bytesField("key", key),
  ...bytesField("value", value),
  createRevision: Number(created),
  modRevision: Number(modified),
  version,
  ...(lease && { lease: unsignedHex(lease) }),
});

/** @param {object[]} lines */
const encode = (lines) => new TextEncoder().encode(lines.map((line) => `${JSON.stringify(line)}\n`).join(""));

/** @param {Bytes} prefix @param {AbortSignal} signal @param {(keys: number) => void} report */
async function exportFile(prefix, signal, report) {
  const [parts, sum] = [/** @type {Blob[]} */ ([]), new Sha256()];
  let keys = 0;
  for await (const { pairs, revision, cluster } of pages(prefix, { isConsistent: true }, signal)) {
    const head = { kvorumExport: 1, cluster: unsignedHex(cluster), revision: Number(revision) };
    const lines = encode([
      ...(parts.length ? [] : [{ ...head, ...bytesField("prefix", prefix) }]),
      ...pairs.map(keyLine),
    ]);
    sum.update(lines);
    parts.push(new Blob([lines]));
    report((keys += pairs.length));
  }
  return [...parts, encode([{ end: true, keys, sha256: sum.finish() }])];
}

/** The file is offered only when it is complete. @param {Bytes} prefix @param {number} count */
export async function exportPrefix(prefix, count) {
  const stop = new AbortController();
  const progress = muted("“kvorumctl import” reads the file. It has all values unencrypted, secrets too.");
  const report = (/** @type {number} */ keys) => fill(progress, `${counted(keys, "key")} read`);
  const work = async () => download(await exportFile(prefix, stop.signal, report), "kvorum-export.jsonl");
  await dialog(`Export ${counted(count, "key")}?`, [progress], "Export", work, { isDangerous: false, canStop: true });
  stop.abort();
}

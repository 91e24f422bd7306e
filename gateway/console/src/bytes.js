// Keys and values as bytes, and the ways to show and type them without losing any.

/** @typedef {string} Bytes One character from 0 to 255 for each byte. */

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** Control characters, and those that are invisible, look like a space, or reorder the text around them. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Z}\u115f\u1160\u2800\u3164\uffa0]/gu;

const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));

/** @param {Bytes} bytes */
export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at);
  return array;
}

/** @param {Uint8Array} array @returns {Bytes} */
export function fromArray(array) {
  const ARGUMENTS_MAX = 8192;
  let bytes = "";
  for (let at = 0; at < array.length; at += ARGUMENTS_MAX)
    bytes += String.fromCharCode(...array.subarray(at, at + ARGUMENTS_MAX));
  return bytes;
}

/** @param {string} text */
export const fromText = (text) => fromArray(new TextEncoder().encode(text));

/** @param {Bytes} bytes @returns {string | undefined} Nothing if it is not UTF-8. */
export function toText(bytes) {
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return undefined;
  }
}

/** @param {Bytes} bytes @param {string} prefix */
const hexBytes = (bytes, prefix) => Array.from(bytes, (b) => prefix + HEX[b.charCodeAt(0)]);

/** @param {string} _match @param {string} digits */
const byteOf = (_match, digits) => String.fromCharCode(parseInt(digits, 16));

/** One line of text in which `\xNN` stands for what cannot be seen. {@link unescape} reverses it. @param {Bytes} bytes */
export function escape(bytes) {
  const hex = (/** @type {Bytes} */ part) => hexBytes(part, "\\x").join("");
  return bytes.replace(
    /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -[\]-~]/g,
    (part) => (part === "\\" ? "\\\\" : (toText(part)?.replace(INVISIBLE, () => hex(part)) ?? hex(part))),
  );
}

/** Like {@link escape}, for a key or a name, in which a space at either end of a level could not be seen. @param {Bytes} bytes */
export const escapeName = (bytes) =>
  escape(bytes).replace(/(?<=^|\/) +| +(?=\/|$)/g, (run) => "\\x20".repeat(run.length));

/** @param {string} text @returns {Bytes} */
export const unescape = (text) =>
  fromText(text).replace(/\\\\|\\x([0-9a-f]{2})/gi, (match, digits) => (digits ? byteOf(match, digits) : "\\"));

/** @param {Bytes} bytes */
export const toHex = (bytes) =>
  hexBytes(bytes, "")
    .join(" ")
    .replace(/(.{47}) /g, "$1\n");

/** Lines of 16 bytes: their offset, their hex digits, and their ASCII. @param {Bytes} bytes */
export function hexDump(bytes, offset = 0) {
  const line = (/** @type {Bytes} */ part, /** @type {number} */ at) =>
    `${(offset + at).toString(16).padStart(6, "0")}  ${hexBytes(part, "").join(" ").padEnd(47)}  ${part.replace(/[^ -~]/g, ".")}\n`;
  return bytes.replace(/.{1,16}/gs, line);
}

/** @param {string} text @returns {Bytes} */
export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits))
    throw new Error("Hex needs two digits from 0 to f for each byte.");
  return digits.replace(/(..)/g, byteOf);
}

/** @param {Bytes} bytes */
export const toUrl = (bytes) => bytes.replace(/[^\w/.-]/g, (byte) => hexBytes(byte, "%")[0]);

/** @param {string} text @returns {Bytes} */
export const fromUrl = (text) => fromText(text).replace(/%([0-9a-f]{2})/gi, byteOf);

/** The first key after all that begin with `prefix`; a zero byte stands for the end of the keyspace. @param {Bytes} prefix */
export function prefixEnd(prefix) {
  let end = prefix.length - 1;
  while (prefix[end] === "\xff") end--;
  return end < 0 ? "\0" : prefix.slice(0, end) + String.fromCharCode(prefix.charCodeAt(end) + 1);
}

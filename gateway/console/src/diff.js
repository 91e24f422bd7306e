// The lines in which two values differ.

import { escape, indentJson, toHex, toText } from "./bytes.js";
import { box, h, muted } from "./dom.js";

/** Above this number of pairs of lines, the changed part is shown as replaced as a whole. */
const PAIRS_MAX = 1_000_000;
const CONTEXT_LINES = 3;
const LINES_MAX = 2000;

/** @typedef {[" " | "-" | "+", string]} Line */

/** By the longest common subsequence. @param {string[]} old @param {string[]} now @returns {Line[]} */
function align(old, now) {
  const isSmall = old.length * now.length <= PAIRS_MAX;
  const common = isSmall ? Array.from({ length: old.length + 1 }, () => new Uint16Array(now.length + 1)) : [];
  for (let i = common.length - 2; i >= 0; i--) {
    for (let j = now.length - 1; j >= 0; j--) {
      common[i][j] = old[i] === now[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  /** @type {Line[]} */
  const lines = [];
  for (let i = 0, j = 0; i < old.length || j < now.length;) {
    const isRemoved = () => j === now.length || !isSmall || common[i + 1][j] >= common[i][j + 1];
    if (old[i] === now[j]) {
      lines.push([" ", old[i++]]);
      j++;
    } else {
      lines.push(i < old.length && isRemoved() ? ["-", old[i++]] : ["+", now[j++]]);
    }
  }
  return lines;
}

/** @param {string} before @param {string} after Both are bytes. */
export function diff(before, after) {
  if (before === after) return muted(after ? "The value is the same." : "The value is empty.");
  const texts = [before, after].map(toText);
  const indented = texts.map((text) => text && (indentJson(text) ?? text));
  const shown = texts.includes(undefined) ? [before, after].map(toHex) : indented[0] === indented[1] ? texts : indented;
  const [old, now] = shown.map((text) => (text ? text.split("\n") : []));
  let [start, end] = [0, 0];
  while (start < Math.min(old.length, now.length) && old[start] === now[start]) start++;
  while (start + end < Math.min(old.length, now.length) && old.at(-1 - end) === now.at(-1 - end)) end++;
  const part = (/** @type {string[]} */ all) =>
    all.slice(Math.max(0, start - CONTEXT_LINES), all.length - Math.max(0, end - CONTEXT_LINES));
  const lines = align(part(old), part(now));
  const line = (/** @type {Line} */ [sign, text]) =>
    h(sign === "-" ? "del" : sign === "+" ? "ins" : "div", {}, `${sign} ${text.replace(/\r/g, escape)}`);
  const rest = lines.length > LINES_MAX && muted(`${lines.length - LINES_MAX} more lines`);
  return box("diff code", lines.slice(0, LINES_MAX).map(line), rest);
}

// A line graph of the last two minutes.

import { box, card, h, muted } from "./dom.js";
import { SAMPLES_MAX } from "./monitor.js";

const HEIGHT = 50;
/** A new graph is stretched as if it had this many samples. */
const SAMPLES_MIN = 20;

/** @param {string} tag @param {Record<string, string>} attributes */
function svg(tag, attributes) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
}

/** @param {string} title @param {(number | undefined)[]} values @param {(value: number) => string} format */
export function chart(title, values, format) {
  const width = Math.min(SAMPLES_MAX, Math.max(SAMPLES_MIN, values.length)) - 1;
  const peak = Math.max(0, ...values.map((value) => value ?? 0));
  let [line, area] = ["", ""];
  values.forEach((value, at) => {
    if (value === undefined) return;
    const [x, y] = [width - (values.length - 1 - at), HEIGHT - (value / (peak || 1)) * HEIGHT * 0.9];
    const [isFirst, isLast] = [values[at - 1] === undefined, values[at + 1] === undefined];
    line += `${isFirst ? `M${x} ${y}` : ""}L${x} ${y}`;
    area += `${isFirst ? `M${x} ${HEIGHT}` : ""}L${x} ${y}${isLast ? `V${HEIGHT}Z` : ""}`;
  });
  const graph = svg("svg", { viewBox: `0 0 ${width} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" });
  graph.append(svg("path", { class: "area", d: area }), svg("path", { class: "line", d: line }));
  const now = values.at(-1);
  const current = h("strong", {}, now === undefined ? "–" : format(now));
  const scale = box("spread", muted(`last ${width + 1} s`), muted(line ? `peak ${format(peak)}` : "no activity"));
  return card(null, box("chart", box("spread", h("h2", {}, title), current), graph, scale));
}

// The part of the cluster's page that shows who causes this member's load: its queues, and its heaviest clients and
// prefixes.

import { account, ApiError, v3 } from "../api.js";
import { fromText } from "../bytes.js";
import { badge, box, card, code, fill, h, link, messageOf, muted, tableOf } from "../dom.js";
import { duration, rate, size } from "../format.js";
import { monitor, series } from "../monitor.js";

const ROWS_SHOWN = 10;
const TITLES = ["Requests", "Received", "Sent", "Read time", "Waiting time"];

function queues() {
  const waiting = series("kvorum_queue_length").filter(([, length]) => length > 0);
  const row = (/** @type {[string, number]} */ [name, length]) => {
    const of = (/** @type {string} */ other) => monitor.metrics.get(name.replace("length", other)) ?? 0;
    const meter = h("progress", { max: of("capacity"), value: of("used"), ariaLabel: "Used part of the capacity" });
    const oldest = of("oldest_seconds");
    return [name.split('"')[1], String(length), badge(duration(oldest), oldest > 1 ? "warn" : ""), meter];
  };
  if (!waiting.length) return muted("No request waits.");
  return tableOf(["Queue", "Waiting", "Longest wait", "Capacity in use"], waiting.map(row));
}

/** @param {AbortSignal} signal */
function fetchUsage(signal) {
  const [, name, password] = /^([^:]*):(.*)$/s.exec(atob(account.basic.replace("Basic ", ""))) ?? [];
  return v3("admission/usage", name ? { v2_user: btoa(name), v2_password: btoa(password) } : {}, signal);
}

const v2Login = () => link("Log in", "access", { api: "v2" });

/** @param {any} answer */
function heaviest({ period_micros: micros = 0, clients = [], prefixes = [], v2_hidden: isV2Hidden }) {
  const seconds = Math.max(1, micros / 1e6);
  const cells = (/** @type {any} */ usage = {}) => [
    rate((usage.requests ?? 0) / seconds),
    ...[usage.received_bytes, usage.sent_bytes].map((bytes = 0) => `${size(bytes / seconds)}/s`),
    ...[usage.read_micros, usage.wait_micros].map((time = 0) => duration(time / 1e6)),
  ];
  const client = (/** @type {any} */ { kind = "ADDRESS", name = "", usage }) => [
    [code(fromText(name)), " ", badge(kind.toLowerCase().replace("_", " "))],
    ...cells(usage),
  ];
  const prefix = (/** @type {any} */ { prefix = "", v2, usage }) => [
    [prefix ? code(atob(prefix)) : h("small", {}, "no common prefix"), " ", v2 && badge("v2")],
    ...cells(usage),
  ];
  const list = (/** @type {string} */ title, /** @type {any[]} */ rows) =>
    rows.length ? tableOf([title, ...TITLES], rows.slice(0, ROWS_SHOWN)) : muted("None.");
  const period = muted(`In the last ${Math.round(seconds)} s.`);
  const hidden = isV2Hidden && muted("Only a root of v2 can see its users and prefixes. ", v2Login());
  return [
    card("Heaviest clients", list("Client", clients.map(client)), period, hidden),
    card("Heaviest prefixes", list("Prefix", prefixes.map(prefix))),
  ];
}

/** The cards, and the function that updates them. @param {AbortSignal} signal */
export function load(signal) {
  const [waiting, usage] = [h("div"), box("stack usage")];
  let isDenied = false;
  const explain = (/** @type {unknown} */ error) => {
    const status = error instanceof ApiError && error.status;
    const needsV2Root = error instanceof ApiError && error.api === "v2";
    isDenied = needsV2Root || (error instanceof ApiError && error.isDenied);
    const denial = needsV2Root ? ["Only a root of v2 can see them. ", v2Login()] : "Only the role root can see them.";
    const reason = status === 404 ? "This member's version does not count them." : messageOf(error);
    return card("Heaviest clients and prefixes", muted(isDenied ? denial : reason));
  };
  const update = async () => {
    fill(waiting, monitor.metrics.size > 0 && card("Queues", queues()));
    if (isDenied) return;
    const cards = await fetchUsage(signal).then(heaviest, explain);
    // Replacing them would take the keyboard's focus from a link, and end the selection of a name.
    const isSelected = !getSelection()?.isCollapsed && usage.contains(getSelection()?.anchorNode ?? null);
    if (!isSelected && !usage.contains(document.activeElement)) fill(usage, cards);
  };
  return { cards: [waiting, usage], update };
}

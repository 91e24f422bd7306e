// The part of the maintenance page that shows what uses the space. The member adds it up, for v3 page by page.

import { ApiError, prefixRange, range, v2LoginApi, v2Sizes, v3 } from "../api.js";
import { fromText } from "../bytes.js";
import { box, button, card, code, fill, h, link, messageOf, muted, notice, state, tableOf } from "../dom.js";
import { counted, size } from "../format.js";
import { loginDialog } from "../login.js";
import { breadcrumbs, PAGE_ENTRIES, search } from "../tree.js";
import { ownPermissions } from "./access.js";

/** @typedef {{name: string, isKey: boolean, keys: number, live: number, history: number}} Group */

/** @param {string} name @returns {Group} */
const emptyGroup = (name, isKey = false) => ({ name, isKey, keys: 0, live: 0, history: 0 });

/** @param {Group} group @param {Record<string, string>} [stats] */
function add(group, { keys = "0", key_bytes = "0", value_bytes = "0", history_bytes = "0" } = {}) {
  group.keys += Number(keys);
  group.live += Number(key_bytes) + Number(value_bytes);
  group.history += Number(history_bytes);
}

/** @param {Group} group */
const total = ({ live, history }) => live + history;

/** The largest groups, and the sums of all. @param {string} prefix @param {AbortSignal} signal @param {(all: Group) => void} report */
async function measure(prefix, signal, report) {
  const [groups, all] = [/** @type {Group[]} */ ([]), emptyGroup("")];
  let page = /** @type {any} */ ({});
  do {
    const { revision, continuation } = page;
    const query = { prefix: btoa(prefix), depth: 1, limit: PAGE_ENTRIES, serializable: true, revision, continuation };
    page = await v3("keyspace/prefixstats", query, signal);
    for (const { name = "", is_key, stats } of page.groups ?? []) {
      if (groups.at(-1)?.name !== atob(name)) groups.push(emptyGroup(atob(name), is_key));
      for (const sum of [groups[groups.length - 1], all]) add(sum, stats);
    }
    add(all, page.omitted);
    report(all);
  } while (page.continuation);
  return { groups: groups.sort((one, other) => total(other) - total(one)).slice(0, PAGE_ENTRIES), all };
}

/** @param {{groups: Group[], all: Group}} measured */
function sizes({ groups, all }) {
  if (!groups.length) return [state("No v3 keys", "v3 has no keys and no history here.")];
  const others = { ...all };
  for (const group of groups)
    for (const sum of /** @type {const} */ (["keys", "live", "history"])) others[sum] -= group[sum];
  const cells = (/** @type {Group} */ group) => [
    size(group.live),
    size(group.history),
    h("progress", { max: total(all), value: total(group), ariaLabel: "Share of the space" }),
  ];
  const rows = groups.map((group) => {
    const { name, keys, isKey } = group;
    const count = keys ? counted(keys, "key") : "deleted";
    return isKey
      ? [link(code(name), keys ? "key" : "history", { key: name }, "leaf"), count, ...cells(group)]
      : [
          link(code(name), "maintenance", { prefix: name }, "folder"),
          keys ? link(count, "keys", { prefix: name }) : count,
          ...cells(group),
        ];
  });
  if (total(others)) rows.push(["All smaller ones", counted(others.keys, "key"), ...cells(others)]);
  return [
    h("p", {}, `${counted(all.keys, "key")}: ${size(all.live)} live, and ${size(all.history)} of history.`),
    tableOf(["Prefix", "Keys", "Live", "History", ""], rows),
    muted(
      "The keys and values of v3, before compression. Deleting turns live data into history; compacting removes history.",
    ),
  ];
}

/** A ranking of a part would mislead, so there is none before the end. @param {import("../dom.js").Context} context */
export function space(context) {
  const [prefix, content] = [context.params.prefix ?? "", box("stack")];
  const run = async () => {
    const stop = new AbortController();
    const signal = AbortSignal.any([context.signal, stop.signal]);
    const [bar, text] = [h("progress", { ariaLabel: "Measured part" }), muted("Measuring")];
    fill(
      content,
      box(
        "spread",
        text,
        button("Stop", () => stop.abort()),
      ),
      bar,
    );
    try {
      const { count } = await range({ ...prefixRange(prefix), count_only: true }, signal);
      const report = (/** @type {Group} */ all) => {
        Object.assign(bar, { max: count + 1, value: all.keys });
        fill(text, `Measuring: ${all.keys.toLocaleString("en")} of ${counted(count, "key")}, ${size(total(all))}`);
      };
      fill(content, sizes(await measure(prefix, signal, report)));
    } catch (error) {
      if (error instanceof ApiError && error.isDenied) {
        const denied = state("Not allowed", "You may not read all keys with this prefix. Your roles permit these:");
        return fill(content, denied, await ownPermissions(context, "maintenance"));
      }
      if (error instanceof ApiError && error.needsLogin) return context.reload();
      const why = signal.aborted ? muted("Stopped.") : notice("bad", `The sizes are not known: ${messageOf(error)}`);
      fill(content, why, box("actions", button("Measure again", run)));
    }
  };
  run();
  return card("Space by prefix", breadcrumbs(prefix, "maintenance"), content);
}

/** @param {import("../api.js").V2Size} all @param {import("../api.js").V2Size[]} groups */
function directorySizes(all, groups) {
  if (!groups.length) return [state("No v2 keys", "v2 has no keys here.")];
  const bytes = (/** @type {typeof all} */ group) => group.keyBytes + group.valueBytes;
  const rows = groups.map((group) => {
    const prefix = fromText(group.prefix);
    return [
      group.prefix === all.prefix
        ? h("span", {}, "Directly in ", code(prefix))
        : link(code(prefix), "maintenance", { v2: prefix }, "folder"),
      link(counted(group.keys, "key"), "v2", { prefix }),
      size(bytes(group)),
      h("progress", { max: bytes(all), value: bytes(group), ariaLabel: "Share of the space" }),
    ];
  });
  return [
    h("p", {}, `${counted(all.keys, "key")}: ${size(bytes(all))} before compression.`),
    tableOf(["Directory", "Keys", "Size", ""], rows),
  ];
}

/** It stays hidden while v2 has no keys, unless a directory was asked for. @param {import("../dom.js").Context} context */
export function v2Space({ params, signal, reload }) {
  const [prefix, content] = [params.v2 ?? "", box("stack", muted("Measuring"))];
  const crumbs = breadcrumbs(prefix.replace(/^\//, ""), "maintenance", "Root", "v2");
  const element = Object.assign(card("Largest v2 directories", crumbs, content), { hidden: !prefix });
  const login = box(
    "actions",
    button("Log in to v2", async () => (await loginDialog(v2LoginApi())) && reload()),
  );
  const run = async () => {
    try {
      const sizes = await v2Sizes(prefix, PAGE_ENTRIES, signal);
      if (!sizes) return fill(content, muted("v2 shows keys of v3 here, so they are counted below."));
      const { all, groups, includesHidden } = sizes;
      fill(
        content,
        directorySizes(all, groups),
        !includesHidden && [muted("Hidden keys are counted only for a root of v2."), login],
      );
      if (includesHidden && !groups.length) return;
    } catch (error) {
      if (error instanceof ApiError && (error.isDenied || error.needsLogin)) {
        const choice = search("Directory", "maintenance", "v2", params, "Measure");
        fill(
          content,
          muted("You may not read all v2 keys here. Type a directory that you may read, or log in."),
          choice,
          login,
        );
      } else fill(content, notice("bad", `The sizes are not known: ${messageOf(error)}`));
    }
    element.hidden = false;
  };
  run();
  return element;
}

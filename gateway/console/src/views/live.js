// The changes below a prefix, as they happen. A pause holds back only the display, so it can be as long as the user likes.

import { ApiError, prefixRange, range, v2Clean, v2Stream } from "../api.js";
import { v2Changes, v2Wait, v3Changes } from "./changes.js";
import { curlButton, v2Command, v3Command } from "../curl.js";
import { badge, box, button, card, code, fill, h, heading, link, messageOf, muted, notice, sleep } from "../dom.js";
import { state, table } from "../dom.js";
import { loginDialog } from "../login.js";
import { search } from "../tree.js";
import { preview } from "../value.js";
import { ownPermissions } from "./access.js";

/** @typedef {import("./changes.js").Change | import("./changes.js").Gap} Row */
/** @typedef {(signal: AbortSignal) => AsyncGenerator<Row[]>} Connect */

const ROWS_MAX = 200;
const RETRY_MS = 500;

/** Fails if the caller may not watch the path. Other errors may pass, and show while watching. @param {string} path */
async function requireV2Access(path) {
  const probe = new AbortController();
  await v2Stream(v2Wait(path), probe.signal).catch(
    (error) => (error.isDenied || error.needsLogin) && Promise.reject(error),
  );
  probe.abort();
}

/** v2 watches whole names, so a part of a name needs its directory. That leaves out hidden names. @param {string} prefix */
async function watchedV2Path(prefix) {
  const directory = prefix.replace(/[^/]*$/, "");
  if (directory !== prefix && prefix[directory.length] !== "_") {
    try {
      await requireV2Access(directory);
      return directory;
    } catch (error) {
      if (!(error instanceof ApiError && (error.isDenied || error.needsLogin))) throw error;
    }
  }
  await requireV2Access(prefix);
  return prefix;
}

/** Fails if the caller may not watch. @param {string} typed @param {boolean} isV2 @param {AbortSignal} signal */
async function openSource(typed, isV2, signal) {
  const cursor = { next: 0n, seen: new Set() };
  if (!isV2) {
    cursor.next = BigInt((await range({ ...prefixRange(typed), count_only: true }, signal)).revision) + 1n;
    const command = v3Command("watch", { create_request: prefixRange(typed) });
    return { command, connect: /** @type {Connect} */ ((stop) => v3Changes(typed, cursor, stop)) };
  }
  const prefix = v2Clean(typed);
  const path = await watchedV2Path(prefix);
  const limit =
    " and what is below it. Longer names are left out, because they are hidden or your roles do not permit them.";
  return {
    command: v2Command(v2Wait(path)),
    connect: /** @type {Connect} */ ((stop) => v2Changes(path, prefix, cursor, stop)),
    remark: !path.endsWith("/") && muted("This shows only ", code(path), limit),
  };
}

/** @param {boolean} isV2 */
function changeTable(isV2) {
  const { element, body, row } = table([isV2 ? "Index" : "Revision", "Action", "Key", "Value"]);
  const content = h("div", {}, state("No changes yet", "They appear here as they happen."));
  const cells = (/** @type {Row} */ one) => {
    if ("gap" in one) return ["", badge("gap", "warn"), one.gap, ""];
    const { revision, action, key, value } = one;
    const target = isV2 ? link(code(key), "v2", { prefix: key }) : link(code(key), "key", { key });
    return [revision, badge(action, /delete|expire/i.test(action) ? "bad" : "good"), target, preview(key, value)];
  };
  const add = (/** @type {Row} */ one) => {
    body.prepend(row(...cells(one)));
    if (body.childElementCount > ROWS_MAX) body.lastChild?.remove();
    if (!element.parentNode) fill(content, element);
  };
  return { content, add };
}

/** @param {import("../dom.js").Context} context */
export async function live(context) {
  const { params, signal, session } = context;
  const isV2 = params.api === "v2";
  const title = isV2 ? "Live, v2" : "Live";
  const other = session.v2 && link(isV2 ? "Watch v3" : "Watch v2", "live", { api: isV2 ? "" : "v2" }, "button");
  const choice = search(isV2 ? "Path or prefix" : "Prefix", "live", "prefix", params, "Watch");
  let source;
  try {
    source = await openSource(params.prefix ?? "", isV2, signal);
  } catch (error) {
    if (!(error instanceof ApiError && error.isDenied)) throw error;
    const denied = state("Not allowed", "You may not read all of these keys. Choose a prefix that your roles permit.");
    return [heading(title, other), choice, card(null, denied, !isV2 && (await ownPermissions(context, "live")))];
  }
  const { connect, command, remark } = source;
  const { content, add } = changeTable(isV2);
  const [status, trouble] = [h("span", { role: "status" }), h("div")];
  /** @type {Row[]} */
  let unshown = [];
  let [isPaused, connection] = [false, "connecting"];
  const show = (/** @type {Row[]} */ rows = []) => {
    unshown = unshown.concat(rows).slice(-ROWS_MAX);
    if (!isPaused) unshown.splice(0).forEach(add);
    const text = isPaused ? "paused" : connection;
    if (status.textContent !== text) fill(status, badge(text, text === "watching" ? "good" : isPaused ? "" : "warn"));
    toggle.textContent = isPaused ? "Resume" : "Pause";
  };
  const follow = async () => {
    fill(trouble);
    while (!signal.aborted) {
      const stop = new AbortController();
      try {
        let hasGap = false;
        for await (const rows of connect(AbortSignal.any([signal, stop.signal]))) {
          [connection, hasGap] = ["watching", rows.some((one) => "gap" in one)];
          show(rows);
        }
        if (hasGap) continue;
      } catch (error) {
        const isRefused = error instanceof ApiError && error.status >= 400 && error.status < 429;
        if (signal.aborted || (isRefused && error.needsLogin && (await loginDialog(error.api)))) continue;
        if (isRefused) {
          connection = "stopped";
          fill(
            trouble,
            notice(
              "warn",
              `${messageOf(error)} `,
              button("Try again", () => void follow()),
            ),
          );
          return show();
        }
      } finally {
        stop.abort();
      }
      connection = "reconnecting";
      show();
      await sleep(RETRY_MS);
    }
  };
  const switchPause = () => {
    isPaused = !isPaused;
    show();
  };
  const toggle = button("Pause", switchPause, "primary");
  show();
  follow();
  const top = box("spread", h("h2", {}, `The last ${ROWS_MAX} changes`), status);
  return [heading(title, toggle, other, curlButton(command)), choice, card(null, top, remark, trouble, content)];
}

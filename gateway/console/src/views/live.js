// The changes below a prefix, as they happen. After a pause or a lost connection, it goes on where it has stopped.

import { ApiError, prefixRange, range, toPair, v2Path, v2Stream, v3Stream } from "../api.js";
import { escape, fromText } from "../bytes.js";
import { curlButton, v2Command, v3Command } from "../curl.js";
import {
  badge,
  box,
  button,
  card,
  code,
  fill,
  h,
  heading,
  link,
  messageOf,
  notice,
  sleep,
  state,
  table,
} from "../dom.js";
import { search } from "../tree.js";

/** @typedef {{revision: string, action: string, key: string, value: string}} Change */
/** The next revision that is needed. @typedef {{next: bigint}} Cursor */

const ROWS_MAX = 200;
const PREVIEW_BYTES = 120;
const RETRY_MS = 500;

/** @param {string} prefix @param {Cursor} cursor @param {AbortSignal} signal @returns {AsyncGenerator<Change[]>} */
async function* v3Changes(prefix, cursor, signal) {
  const create_request = { ...prefixRange(prefix), start_revision: `${cursor.next}` };
  for await (const response of v3Stream("watch", [{ create_request }], signal)) {
    if (response.compact_revision) throw new ApiError("The changes since then are compacted.", 410);
    if (response.canceled) throw new ApiError(response.cancel_reason, 403);
    yield (response.events ?? []).map((/** @type {any} */ { type = "PUT", kv }) => {
      const { key, value, modified } = toPair(kv);
      return { revision: modified, action: type.toLowerCase(), key, value };
    });
  }
}

/** @param {string} prefix @param {Cursor} cursor @param {AbortSignal} signal @returns {AsyncGenerator<Change[]>} */
async function* v2Changes(prefix, cursor, signal) {
  const { events } = await v2Stream(
    `${v2Path(prefix)}?wait=true&recursive=true&stream=true&waitIndex=${cursor.next}`,
    signal,
  );
  yield [];
  for await (const { action, node } of events) {
    yield [{ revision: `${node.modifiedIndex}`, action, key: fromText(node.key), value: fromText(node.value ?? "") }];
  }
}

/** @param {import("../dom.js").Context} context */
export async function live({ params, signal, session }) {
  const [prefix, isV2] = [params.prefix ?? "", params.api === "v2"];
  const cursor = { next: 0n };
  if (isV2) {
    // A wait that ends at once tells the current index, or that the caller may not watch.
    const probe = new AbortController();
    cursor.next = BigInt((await v2Stream(`${v2Path(prefix)}?wait=true&recursive=true`, probe.signal)).index) + 1n;
    probe.abort();
  } else {
    cursor.next = BigInt((await range({ ...prefixRange(prefix), count_only: true }, signal)).revision) + 1n;
  }

  const { element, body, row } = table([isV2 ? "Index" : "Revision", "Action", "Key", "Value"]);
  const [status, trouble] = [h("span", { role: "status" }), h("div")];
  const content = h("div", {}, state("No changes yet", "They appear here as they happen."));
  const show = (/** @type {Change} */ { revision, action, key, value }) => {
    const target = isV2 ? link(code(key), "v2", { prefix: key }) : link(code(key), "key", { key });
    const preview = escape(value.slice(0, PREVIEW_BYTES)) + (value.length > PREVIEW_BYTES ? "…" : "");
    const tone = /delete|expire/i.test(action) ? "bad" : "good";
    body.prepend(row(revision, badge(action, tone), target, h("bdi", { className: "code" }, preview)));
    if (body.childElementCount > ROWS_MAX) body.lastChild?.remove();
    if (!element.parentNode) fill(content, element);
    cursor.next = BigInt(revision) + 1n;
  };

  /** @type {AbortController | undefined} */
  let running;
  const pause = () => {
    running?.abort();
    [running, toggle.textContent] = [undefined, "Resume"];
    fill(status, badge("paused"));
  };
  const follow = async () => {
    const stop = AbortSignal.any([signal, (running = new AbortController()).signal]);
    toggle.textContent = "Pause";
    fill(trouble);
    for (; !stop.aborted; await sleep(RETRY_MS)) {
      try {
        for await (const changes of (isV2 ? v2Changes : v3Changes)(prefix, cursor, stop)) {
          if (stop.aborted) return;
          if (status.textContent !== "watching") fill(status, badge("watching", "good"));
          changes.slice(-ROWS_MAX).forEach(show);
        }
      } catch (error) {
        if (error instanceof ApiError && error.status >= 400 && error.status < 500 && !stop.aborted) {
          fill(trouble, notice("warn", `${messageOf(error)} Reload the page to watch from now on.`));
          return pause();
        }
      }
      if (!stop.aborted) fill(status, badge("reconnecting", "warn"));
    }
  };
  const toggle = button("Pause", () => void (running ? pause() : follow()), "primary");
  follow();

  const other = session.v2 && link(isV2 ? "Watch v3" : "Watch v2", "live", { api: isV2 ? "" : "v2" }, "button");
  const command = isV2
    ? v2Command(`${v2Path(prefix)}?wait=true&recursive=true&stream=true`)
    : v3Command("watch", { create_request: prefixRange(prefix) });
  return [
    heading(isV2 ? "Live, v2" : "Live", toggle, other, curlButton(command)),
    search(isV2 ? "Directory" : "Prefix", "live", "prefix", params, "Watch"),
    card(null, box("spread", h("h2", {}, `The last ${ROWS_MAX} changes`), status), trouble, content),
  ];
}

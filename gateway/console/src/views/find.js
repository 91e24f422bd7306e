// Finds a text in the keys, or also in the values, below a prefix. It reads page by page, until it has enough or is stopped.

import { prefixRange, range } from "../api.js";
import { escape, unescape } from "../bytes.js";
import { box, button, card, checkbox, code, field, fill, form, h, heading, href, link, messageOf } from "../dom.js";
import { muted, navigate, notice, submit, table, textInput } from "../dom.js";
import { counted } from "../format.js";
import { PAGE_ENTRIES, pages } from "../tree.js";
import { preview } from "../value.js";

/** @param {string} prefix @param {string} text @param {boolean} hasValues @param {number} total @param {AbortSignal} signal */
function results(prefix, text, hasValues, total, signal) {
  const { element, body, row } = table(hasValues ? ["Key", "Value"] : ["Key"]);
  const [status, problem] = [h("p", { className: "muted", role: "status" }), h("div")];
  let [from, searched, isComplete] = [prefix, 0, false];
  /** @type {AbortController | undefined} */
  let running;
  const report = () => {
    const done = isComplete
      ? `all ${counted(searched, "key")}`
      : `${searched.toLocaleString("en")} of ${counted(total, "key")}`;
    fill(status, `${body.childElementCount.toLocaleString("en")} found in ${done}`);
    [toggle.textContent, toggle.hidden, element.hidden] = [
      running ? "Stop" : "Search on",
      isComplete,
      !body.firstChild,
    ];
  };
  const scan = async (/** @type {AbortSignal} */ stop) => {
    const enough = body.childElementCount + PAGE_ENTRIES;
    for await (const { pairs } of pages(prefix, { from, hasValues }, stop)) {
      for (const { key, value } of pairs) {
        if (body.childElementCount >= enough) return;
        const at = value.indexOf(text);
        if (at >= 0 || key.includes(text)) {
          body.append(
            row(link(code(key), "key", { key }), ...(hasValues ? [preview(key, value, Math.max(at, 0))] : [])),
          );
        }
        [from, searched] = [`${key}\0`, searched + 1];
      }
      report();
    }
    isComplete = true;
  };
  const start = async () => {
    const stop = AbortSignal.any([signal, (running = new AbortController()).signal]);
    fill(problem);
    report();
    await scan(stop).catch((error) => stop.aborted || fill(problem, notice("bad", messageOf(error))));
    running = undefined;
    report();
  };
  const toggle = button("", () => void (running ? running.abort() : start()));
  start();
  return card(null, box("spread", status, toggle), problem, element);
}

/** @param {import("../dom.js").Context} context */
export async function find({ params, signal }) {
  const { prefix = "", text = "" } = params;
  const [where, what] = [textInput(escape(prefix), "all keys"), textInput(escape(text), "")];
  const values = checkbox("Also in values", !text || Boolean(params.values));
  what.required = true;
  const go = () => {
    const chosen = {
      prefix: unescape(where.value),
      text: unescape(what.value),
      values: values.input.checked ? "1" : "",
    };
    navigate(href("find", chosen));
  };
  const top = [
    heading("Find", link("Keys", "keys", { prefix }, "button")),
    form(
      "stack",
      go,
      box("pair", field("Below the prefix", where), field("Text", what)),
      box("spread", values.label, submit("Find")),
    ),
  ];
  if (!text) return [...top, muted("Upper and lower case differ. \\xNN stands for a byte.")];
  try {
    const { count } = await range({ ...prefixRange(prefix), count_only: true }, signal);
    return [...top, results(prefix, text, Boolean(params.values), count, signal)];
  } catch (error) {
    if (!(/** @type {import("../errors.js").ApiError} */ (error).isDenied)) throw error;
    return [...top, notice("warn", "You may not read all keys with this prefix. Choose a longer one.")];
  }
}

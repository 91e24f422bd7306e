// Shows and edits a value as text, JSON or hex.

import { fromHex, fromText, indentJson, toHex, toText } from "./bytes.js";
import { diff } from "./diff.js";
import { box, button, field, fill, form, h, muted, notice, submit } from "./dom.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** What a change was based on, or what it has met instead. @typedef {{value: Bytes, modified: string}} Version */
/** @typedef {(value: Bytes, modified: string) => Promise<{succeeded: boolean, current?: Version}>} Save */

/** @param {Record<string, () => void>} choices @param {string} first */
function switches(choices, first) {
  const choose = (/** @type {string} */ name) => {
    choices[name]();
    for (const one of buttons) one.ariaPressed = String(one.textContent === name);
  };
  const buttons = Object.keys(choices).map((name) => button(name, () => choose(name)));
  choose(first);
  return h("div", { className: "switches", role: "group", ariaLabel: "Format" }, buttons);
}

/** @param {Bytes} value */
export function viewer(value) {
  if (!value) return muted("The value is empty.");
  const [text, shown] = [toText(value), h("pre", { className: "code", tabIndex: 0, ariaLabel: "Value" })];
  const json = text && indentJson(text);
  const choices = {
    ...(text && { Text: () => fill(shown, text) }),
    ...(json && { JSON: () => fill(shown, json) }),
    Hex: () => fill(shown, toHex(value)),
  };
  return box("stack", switches(choices, json ? "JSON" : text ? "Text" : "Hex"), shown);
}

/** A text area turns every line end into a line feed, so other values are edited in hex. @param {Bytes} value */
const editableText = (value) => (value.includes("\r") || value.includes("\0") ? undefined : toText(value));

/**
 * A form whose change fails if somebody else was faster. It then shows the difference, and keeps the input.
 * @param {Version} base @param {Save} save @param {() => void} done @param {HTMLElement[]} fields
 */
export function editor(base, save, done, ...fields) {
  const input = h("textarea", { rows: 12, className: "code", spellcheck: false, value: toHex(base.value) });
  let isHex = true;
  const read = () => (isHex ? fromHex(input.value) : fromText(input.value));
  const choices = {
    Text: () => {
      const text = editableText(read());
      if (text === undefined) throw new Error("This value has bytes that a text field would change.");
      [input.value, isHex] = [text, false];
    },
    Hex: () => ([input.value, isHex] = [toHex(read()), true]),
  };
  const conflict = box("stack");
  const attempt = async (/** @type {string} */ modified) => {
    const { succeeded, current } = await save(read(), modified);
    if (succeeded) return done();
    const what = !current ? "has deleted this key" : modified === "0" ? "has created this key" : "has changed this key";
    fill(
      conflict,
      notice("warn", `Nothing was saved: somebody else ${what}. This is what saving would change now:`),
      diff(current?.value ?? "", read()),
      box(
        "actions",
        button("Save over their change", () => attempt(current?.modified ?? "0"), "danger"),
      ),
    );
  };
  // The change that was shown belongs to the key that was named then.
  for (const other of fields) other.oninput = () => fill(conflict);
  return form(
    "stack",
    () => attempt(base.modified),
    fields,
    switches(choices, editableText(base.value) === undefined ? "Hex" : "Text"),
    field("Value", input),
    conflict,
    box("actions", submit("Save"), button("Cancel", done)),
  );
}

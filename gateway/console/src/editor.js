// Edits a value as JSON, text or hex, or replaces it by a file. A draft is not discarded without a question.

import { fromArray, fromHex, fromText, toHex, toText } from "./bytes.js";
import { diff } from "./diff.js";
import { box, button, dialog, field, fill, form, h, messageOf, muted, notice, submit, switches } from "./dom.js";
import { size } from "./format.js";
import { compactJson, indentJson, isJson, jsonError } from "./json.js";
import { saveAsFile } from "./value.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** What a change was based on, or what it has met instead. @typedef {{value: Bytes, modified: string}} Version */
/** After a conflict, `expiry` says how saving would change that of the current version.
 * @typedef {{succeeded: boolean, current?: Version, expiry?: import("./dom.js").Child}} Outcome */
/** @typedef {(value: Bytes, modified: string) => Promise<Outcome>} Save */

/** With more characters in a text area, each keystroke takes too long. */
const CHARACTERS_MAX = 256 * 1024;
/** No member takes a larger request, and the browser would hang. */
const FILE_BYTES_MAX = 64 * 1024 * 1024;

/** Of the open editor, if there is one. @type {{isChanged?: () => boolean}} */
export const draft = {};

/** Whether there is no draft, or the user gives it up. */
export async function mayDiscardDraft() {
  const question = [h("p", {}, "What you have typed is not saved.")];
  if (draft.isChanged?.() && !(await dialog("Discard your changes?", question, "Discard"))) return false;
  draft.isChanged = undefined;
  return true;
}

/** Whether the user has typed into a field of an editor or a dialog, even the value that it had. @param {HTMLElement} input */
export const isEdited = (input) => Boolean(input.dataset.isEdited);
addEventListener("input", ({ target }) => target instanceof HTMLElement && (target.dataset.isEdited = "true"), true);

/** A text area turns every line end into a line feed, so other values are edited in hex. @param {Bytes} value */
const editableText = (value) => (value.includes("\r") || value.includes("\0") ? undefined : toText(value));

/** The controls that hold a value. Bytes that the user has not changed stay as they are. @param {Bytes} first */
function valueInput(first) {
  const input = h("textarea", { rows: 10, className: "code", spellcheck: false });
  const [controls, validity] = [box("stack"), h("p", { className: "muted", role: "status" })];
  /** The value when the text area was last filled, and what that showed. */
  let [value, shown, format] = [first, "", ""];
  const read = () => {
    if (input.value === shown) return value;
    if (format === "Hex") return fromHex(input.value);
    if (format !== "JSON" || jsonError(input.value)) return fromText(input.value);
    if (compactJson(input.value) === compactJson(shown)) return value;
    return fromText(compactJson(input.value));
  };
  const validate = () => {
    const error = jsonError(input.value);
    const isMeant = format === "JSON" || (format === "Text" && /^\s*[{[]/.test(input.value));
    const stored = format === "JSON" ? " It is stored in one line." : "";
    fill(validity, isMeant && (error ? `Not valid JSON: ${error}` : `Valid JSON.${stored}`));
    validity.className = isMeant && error ? "invalid" : "muted";
  };
  const showAs = (/** @type {string} */ name) => () => {
    const now = read();
    const text = name === "Hex" ? toHex(now) : editableText(now);
    if (text === undefined) throw new Error("This value has bytes that a text field would change.");
    if (name === "JSON" && !isJson(text)) throw new Error(`This is no JSON object or array. ${jsonError(text) ?? ""}`);
    const next = name === "JSON" ? indentJson(text) : text;
    if (next.length > CHARACTERS_MAX) throw new Error(`This value is too large to be edited as ${name}.`);
    [value, format, input.value, shown] = [now, name, next, next];
    validate();
  };
  const load = (/** @type {Bytes} */ bytes) => {
    [value, input.value, shown] = [bytes, "", ""];
    const text = editableText(bytes);
    if ((text?.length ?? 3 * bytes.length) > CHARACTERS_MAX) {
      const advice = muted(`${size(bytes.length)} is too much to edit here. Download it, and load the changed file.`);
      return fill(
        controls,
        box(
          "spread",
          advice,
          button("Download", () => saveAsFile(value)),
        ),
      );
    }
    // JSON with several lines has a layout that somebody wants.
    const isCompact = text && isJson(text) && !text.includes("\n") && indentJson(text).length <= CHARACTERS_MAX;
    const choices = { JSON: showAs("JSON"), Text: showAs("Text"), Hex: showAs("Hex") };
    fill(
      controls,
      switches(choices, isCompact ? "JSON" : text === undefined ? "Hex" : "Text"),
      field("Value", input),
      validity,
    );
  };
  input.oninput = validate;
  load(first);
  return { controls, read, load, isChanged: () => input.value !== shown || value !== first };
}

/** @param {(bytes: Bytes) => void} load @param {() => boolean} isChanged */
function fileInput(load, isChanged) {
  const [input, problem] = [h("input", { type: "file" }), h("div")];
  input.onchange = async () => {
    const [file] = input.files ?? [];
    input.value = "";
    const question = [h("p", {}, "The file replaces what you have typed.")];
    if (!file || (isChanged() && !(await dialog("Discard your changes?", question, "Discard")))) return;
    try {
      if (file.size > FILE_BYTES_MAX) throw new Error(`${size(file.size)} is too much for a value.`);
      load(fromArray(new Uint8Array(await file.arrayBuffer())));
      fill(problem, muted(`Loaded ${file.name}, ${size(file.size)}, which is not saved yet.`));
    } catch (error) {
      fill(problem, notice("bad", `The file was not loaded: ${messageOf(error)}`));
    }
  };
  return [field("Or load a file", input), problem];
}

/** @param {Bytes} before @param {Bytes} after */
async function mayBreakJson(before, after) {
  const error = isJson(toText(before) ?? "") && jsonError(toText(after) ?? "");
  const problem = [h("p", {}, "The value was valid JSON, and its readers may fail on this one."), muted(error)];
  return !error || dialog("Save invalid JSON?", problem, "Save anyway");
}

/**
 * A form whose change fails if somebody else was faster. It then shows the difference, and keeps the input.
 * @param {Version} base @param {Save} save @param {() => void} done @param {HTMLElement[]} fields
 */
export function editor(base, save, done, ...fields) {
  const { controls, read, load, isChanged } = valueInput(base.value);
  const hasSettings = () => fields.some((one) => [...one.querySelectorAll("input")].some(isEdited));
  const outcome = box("stack");
  draft.isChanged = () => isChanged() || hasSettings();
  const isValueKept = () => base.modified !== "0" && read() === base.value;
  /** A value that the user has not changed stays what the key has. */
  const valueFor = (/** @type {Version | undefined} */ replaced) =>
    isValueKept() && replaced && replaced.modified !== "0" ? replaced.value : read();
  const attempt = async (/** @type {Version} */ replaced) => {
    const value = valueFor(replaced);
    fill(outcome);
    if (replaced === base && isValueKept() && !hasSettings()) {
      return fill(outcome, notice("good", "The value is unchanged, so nothing was written."));
    }
    if (!(await mayBreakJson(replaced.value, value))) return;
    const { succeeded, current, expiry } = await save(value, replaced.modified);
    // After a save whose answer was lost, the key has this value already.
    if (succeeded || (current?.value === value && !hasSettings())) {
      draft.isChanged = undefined;
      return done();
    }
    const other = `somebody else has ${replaced.modified === "0" ? "created" : "changed"} this key`;
    const what = current ? other : "this key was deleted, or has expired";
    const overwrite = button(
      "Save over their change",
      () => attempt(current ?? { value: "", modified: "0" }),
      "danger",
    );
    fill(
      outcome,
      notice("warn", `Nothing was saved: ${what}. This is what saving would change now:`),
      diff(current?.value ?? "", valueFor(current)),
      expiry,
      box("actions", overwrite),
    );
  };
  // The change that was shown belongs to what was typed then.
  for (const other of [...fields, controls]) other.oninput = () => fill(outcome);
  const loadFile = (/** @type {Bytes} */ bytes) => {
    fill(outcome);
    load(bytes);
  };
  const cancel = button("Cancel", async () => (await mayDiscardDraft()) && done());
  return form(
    "stack",
    () => attempt(base),
    fields,
    controls,
    fileInput(loadFile, isChanged),
    outcome,
    box("actions", submit("Save"), cancel),
  );
}

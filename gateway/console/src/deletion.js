// The question before keys are deleted. For many, a click is not enough.

import { escape, unescape } from "./bytes.js";
import { code, dialog, field, h, textInput } from "./dom.js";
import { counted } from "./format.js";

/** From this number of keys on, the name of what is deleted must be typed. */
export const MANY_KEYS = 100;

/**
 * @param {number | undefined} count If it is known.
 * @param {import("./bytes.js").Bytes} name Of the prefix, the directory or the lease.
 * @param {import("./dom.js").Child[]} content @param {string} action @param {() => unknown} work
 */
export function confirmDeletion(count, name, content, action, work) {
  const typed = (count ?? Infinity) >= MANY_KEYS && Object.assign(textInput("", ""), { autocomplete: "off" });
  const request = typed && [h("p", {}, "Type ", code(name), " to confirm."), field("Confirmation", typed)];
  const title = count === undefined ? "Delete all its keys?" : `Delete ${counted(count, "key")}?`;
  dialog(title, [...content, ...(request || [])], action, () => {
    if (typed && unescape(typed.value) !== name) throw new Error(`Nothing was deleted: type “${escape(name)}” first.`);
    return work();
  });
}

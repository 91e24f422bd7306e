// The question before keys are deleted. For many, a click is not enough.

import { escapeName, unescape } from "./bytes.js";
import { diff } from "./diff.js";
import { announce, code, dialog, field, h, hooks, navigate, notice, textInput } from "./dom.js";
import { draft } from "./editor.js";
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
    if (typed && unescape(typed.value) !== name)
      throw new Error(`Nothing was deleted: type “${escapeName(name)}” first.`);
    return work();
  });
}

/** @typedef {import("./editor.js").Version & {expiry: import("./dom.js").Child}} Deleted */

/**
 * Deletes the version of a key that the user has seen. If there is another one, it shows that, and asks again.
 * @param {string} title @param {import("./bytes.js").Bytes} key @param {Deleted} version
 * @param {(modified: string) => Promise<{succeeded: boolean, current?: Deleted}>} remove @param {string} next The view that follows.
 */
export function confirmKeyDeletion(title, key, version, remove, next, isRepeated = false) {
  const conflict = "Nothing was deleted: somebody else has changed this key. This is what deleting would remove now:";
  const changes = isRepeated ? [notice("warn", conflict), diff(version.value, ""), version.expiry] : [];
  dialog(title, [h("p", {}, code(key)), ...changes], isRepeated ? "Delete anyway" : "Delete", async () => {
    const { succeeded, current } = await remove(version.modified);
    if (current) {
      // The page is outdated too, and stays if the user cancels.
      if (!draft.isChanged?.()) hooks.reload();
      return confirmKeyDeletion(title, key, current, remove, next, true);
    }
    // An open editor would keep showing the key.
    draft.isChanged = undefined;
    if (succeeded) return navigate(next);
    announce("warn", "Nothing was deleted: this key was already deleted, or has expired.");
    hooks.reload();
  });
}

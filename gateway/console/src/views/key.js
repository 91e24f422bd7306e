// One v3 key: its value, and the forms to create, change and delete it.

import { compareAndSwap, hexId, range, v3 } from "../api.js";
import { escape, unescape } from "../bytes.js";
import { curlButton, v3Command } from "../curl.js";
import {
  box,
  button,
  card,
  code,
  dialog,
  field,
  fill,
  h,
  heading,
  href,
  link,
  stat,
  state,
  textInput,
} from "../dom.js";
import { duration, size } from "../format.js";
import { breadcrumbs } from "../tree.js";
import { editor, viewer } from "../value.js";

/** @param {string} key */
const folderOf = (key) => ({ prefix: key.slice(0, key.lastIndexOf("/") + 1) });

/** Keeps the lease of a key that exists. @param {string} key @param {string} value @param {string} modified */
export const put = (key, value, modified) =>
  compareAndSwap(key, modified, {
    request_put: { key: btoa(key), value: btoa(value), ignore_lease: modified !== "0" },
  });

/** @param {string} prefix */
function create(prefix) {
  const name = Object.assign(textInput(escape(prefix), "\\xNN stands for a byte"), { required: true });
  const ttl = h("input", { type: "number", min: "1", placeholder: "none" });
  let target = href("keys", folderOf(prefix));
  /** @type {import("../value.js").Save} */
  const save = async (value, modified) => {
    const key = unescape(name.value);
    const lease = ttl.value ? (await v3("lease/grant", { TTL: ttl.value })).ID : "0";
    const outcome = await compareAndSwap(key, modified, { request_put: { key: btoa(key), value: btoa(value), lease } });
    if (outcome.succeeded) target = href("key", { key });
    else if (ttl.value) await v3("lease/revoke", { ID: lease });
    return outcome;
  };
  const fields = [field("Key", name), field("Time to live in seconds", ttl)];
  return [
    heading("New key"),
    card(
      null,
      editor({ value: "", modified: "0" }, save, () => (location.hash = target), ...fields),
    ),
  ];
}

/** @param {import("../api.js").Pair} pair */
function remove({ key, modified }) {
  dialog("Delete this key?", [h("p", {}, code(key))], "Delete", async () => {
    const { succeeded } = await compareAndSwap(key, modified, { request_delete_range: { key: btoa(key) } });
    if (!succeeded) throw new Error("Nothing was deleted: somebody else has changed or deleted this key.");
    location.hash = href("keys", folderOf(key));
  });
}

/** @param {string} lease */
async function leaseStat(lease) {
  if (!lease) return stat("Lease", "None");
  const known = await v3("lease/timetolive", { ID: lease }, AbortSignal.timeout(1000)).catch(() => undefined);
  const left = known ? `${duration(Math.max(0, Number(known.TTL ?? 0)))} left` : "Unknown";
  return stat("Lease", left, link(code(hexId(lease)), "leases", { id: hexId(lease) }));
}

/** @param {import("../dom.js").Context} context */
export async function key({ params, signal, reload }) {
  const key = params.key ?? "";
  if (params.new || !key) return create(key);
  const [pair] = (await range({ key: btoa(key) }, signal)).pairs;
  const history = link("History", "history", { key }, "button");
  if (!pair) {
    const missing = state(
      "No such key",
      "It was deleted, or never existed.",
      link("Create it", "key", { new: "1", key }),
    );
    return [heading("Key", history), breadcrumbs(key, "keys"), card(null, missing)];
  }
  const content = card("Value", viewer(pair.value));
  const edit = () => {
    fill(
      content,
      editor(pair, (value, modified) => put(key, value, modified), reload),
    );
    content.querySelector("textarea")?.focus();
  };
  const curl = curlButton(v3Command("kv/range", { key: btoa(key) }));
  return [
    heading(
      "Key",
      button("Edit", edit, "primary"),
      history,
      curl,
      button("Delete", () => remove(pair), "danger"),
    ),
    breadcrumbs(key, "keys"),
    box(
      "stats",
      stat("Size", size(pair.value.length)),
      stat("Version", String(pair.version)),
      stat("Changed at revision", pair.modified, h("small", {}, `created at ${pair.created}`)),
      await leaseStat(pair.lease),
    ),
    content,
  ];
}

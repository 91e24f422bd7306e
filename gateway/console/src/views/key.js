// One v3 key: its value, and the forms to create, change and delete it.

import { compareAndSwap, hexId, put, range, v3 } from "../api.js";
import { escapeName, unescape } from "../bytes.js";
import { curlButton, v3Command } from "../curl.js";
import { confirmKeyDeletion } from "../deletion.js";
import { box, button, card, code, dialog, field, fill, h, heading, href, link, muted, navigate } from "../dom.js";
import { stat, state, textInput } from "../dom.js";
import { draft, editor } from "../editor.js";
import { expiryChange, expiryOfDeleted, leaseText, ttlInput, ttlText } from "../expiry.js";
import { duration, size } from "../format.js";
import { encryptionOf, isSecret, parseObject } from "../kubernetes.js";
import { breadcrumbs } from "../tree.js";
import { viewer } from "../value.js";

/** @param {string} key */
const folderOf = (key) => ({ prefix: key.slice(0, key.lastIndexOf("/") + 1) });

/** @param {string} prefix */
function create(prefix) {
  const name = Object.assign(textInput(escapeName(prefix), "\\xNN stands for a byte"), { required: true });
  const ttl = ttlInput();
  let target = href("keys", folderOf(prefix));
  /** @type {import("../editor.js").Save} */
  const save = async (value, modified) => {
    const key = unescape(name.value);
    const outcome = await put(key, value, modified, { ttl: ttl.value });
    if (outcome.succeeded) target = href("key", { key });
    const now = leaseText(outcome.current?.lease);
    return { ...outcome, expiry: expiryChange("Lease", now, ttl.value ? `a new one of ${ttlText(ttl.value)}` : now) };
  };
  const fields = [field("Key", name), field("Time to live in seconds", ttl)];
  const content = editor({ value: "", modified: "0" }, save, () => navigate(target), ...fields);
  return [heading("New key"), card(null, content)];
}

/** A key that has lost its lease with a deletion gets one again. @param {import("../api.js").Pair} pair @returns {import("../editor.js").Save} */
function update({ key, lease }) {
  return async (value, modified) => {
    const expiry = modified === "0" && lease ? await expiryOfDeleted(lease) : undefined;
    if (expiry && !(await dialog("Create the key again?", expiry.content, "Create")))
      throw new Error("Nothing was saved.");
    const outcome = await put(key, value, modified, expiry?.chosen());
    lease = outcome.current?.lease ?? lease;
    const question = lease && muted("It had a lease. The next step says what it gets.");
    return {
      ...outcome,
      expiry: outcome.current ? expiryChange("Lease", leaseText(lease), leaseText(lease)) : question,
    };
  };
}

/** @param {import("../api.js").Pair} pair */
function remove(pair) {
  const { key } = pair;
  const describe = (/** @type {import("../api.js").Pair} */ one) => ({
    ...one,
    expiry: one.lease && muted(`It has the lease ${hexId(one.lease)}.`),
  });
  const deleteAt = async (/** @type {string} */ modified) => {
    const { succeeded, current } = await compareAndSwap(key, modified, { request_delete_range: { key: btoa(key) } });
    return { succeeded, current: current && describe(current) };
  };
  confirmKeyDeletion("Delete this key?", key, describe(pair), deleteAt, href("keys", folderOf(key)));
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
  const edit = async () => {
    const isKubernetes = isSecret(pair.value) || parseObject(pair.value) || encryptionOf(pair.value);
    const warning = h(
      "p",
      {},
      "Use kubectl: a wrong byte can stop kube-apiserver from listing this kind. ",
      "The editor shows all data, also that of a Secret.",
    );
    if (isKubernetes && !draft.isChanged && !(await dialog("Edit a Kubernetes object?", [warning], "Edit anyway")))
      return;
    if (!draft.isChanged) fill(content, editor(pair, update(pair), reload));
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

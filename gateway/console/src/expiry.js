// A key that had a lease must not come back as a permanent one unnoticed: a leader key or a lock would block others forever.

import { hexId, v3 } from "./api.js";
import { code, field, h, muted, notice } from "./dom.js";
import { duration } from "./format.js";

const DEFAULT_TTL = 60;

/** @param {number} [seconds] */
export const ttlInput = (seconds) =>
  h("input", { type: "number", min: "1", placeholder: "none", value: `${seconds ?? ""}` });

/** @param {number | string | undefined} seconds */
export const ttlText = (seconds) => (seconds === undefined || seconds === "" ? "none" : duration(Number(seconds)));

/** @param {string | undefined} lease */
export const leaseText = (lease) => (lease ? hexId(lease) : "none");

/** The line of a conflict that says how saving would change a key's expiry. @param {string} label @param {string} now @param {string} after */
export const expiryChange = (label, now, after) =>
  now === after
    ? now !== "none" && muted(`${label}: ${now}, which stays.`)
    : notice("warn", `${label}: from ${now} to ${after}.`);

/**
 * What a dialog says about a deleted key with this lease, and the expiry that the key gets.
 * @param {string} lease @returns {Promise<{content: import("./dom.js").Child[], chosen: () => import("./api.js").Expiry}>}
 */
export async function expiryOfDeleted(lease) {
  const left = Number((await v3("lease/timetolive", { ID: lease })).TTL ?? 0);
  if (left > 0) {
    const text = [`The key gets its lease `, code(hexId(lease)), ` back, which has ${duration(left)} left.`];
    return { content: [notice("warn", text)], chosen: () => ({ lease }) };
  }
  const ttl = ttlInput(DEFAULT_TTL);
  const text =
    "The lease of this key has ended. Without a time to live, it will never expire, and may block other clients.";
  return { content: [notice("warn", text), field("Time to live in seconds", ttl)], chosen: () => ({ ttl: ttl.value }) };
}

// One lock or election. Each of its clients has the key NAME/LEASE, and waits for all older keys below NAME/, whatever they are.

import { hexId, prefixRange, range } from "../api.js";
import { badge, box, code, h, link, muted, tableOf } from "../dom.js";
import { PAGE_ENTRIES } from "../tree.js";

/** @typedef {import("../api.js").Pair} Pair */
/** @typedef {{name: string, clients: number, pairs: Pair[], problem?: string}} Lock With its oldest keys. */

const VALUE_BYTES_SHOWN = 200;

/** @param {{name: string, clients: number}} listed @param {AbortSignal} signal @returns {Promise<Lock>} */
export async function readLock({ name: encoded, clients }, signal) {
  const name = atob(encoded);
  const query = { ...prefixRange(`${name}/`), sort_target: "CREATE", sort_order: "ASCEND", limit: PAGE_ENTRIES };
  try {
    const { pairs } = await range(query, signal);
    const shorten = (/** @type {Pair} */ pair) => ({ ...pair, value: pair.value.slice(0, VALUE_BYTES_SHOWN) });
    return { name, clients, pairs: pairs.map(shorten) };
  } catch (error) {
    return { name, clients, pairs: [], problem: /** @type {Error} */ (error).message };
  }
}

/** Only the candidates of an election have values. @param {Lock} lock */
export function lockView({ name, clients, pairs, problem }) {
  const own = pairs.filter(({ key, lease }) => lease && key === `${name}/${hexId(lease)}`);
  const isElection = own.some((pair) => pair.value);
  const blocker = pairs[0] !== own[0] && pairs[0];
  const rows = own.map(({ lease, value, created }, at) => [
    at || blocker ? badge(`waits, place ${blocker ? at + 1 : at}`) : badge(isElection ? "leads" : "holds", "good"),
    link(code(hexId(lease)), "leases", { id: hexId(lease) }),
    created,
    ...(isElection ? [code(value)] : []),
  ]);
  const older = blocker && link(code(blocker.key), "key", { key: blocker.key });
  return box(
    "stack tight",
    h("h3", {}, isElection ? "Election " : "Lock ", code(name)),
    problem && muted(problem),
    older && muted("Its clients wait for the older key ", older, ", which is below its name."),
    own.length > 0 && tableOf(["State", "Lease", "Since revision", ...(isElection ? ["Value"] : [])], rows),
    pairs.length === PAGE_ENTRIES && clients > own.length && muted(`${clients - own.length} more are waiting.`),
  );
}

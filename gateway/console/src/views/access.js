// Users and roles, and who may read or write a key.

import { v2, v2Access, v3 } from "../api.js";
import { fromText, prefixEnd, toUrl } from "../bytes.js";
import { curlButton, v2Command, v3Command } from "../curl.js";
import { badge, card, code, h, heading, link, muted, notice, state, tableOf } from "../dom.js";
import { search } from "../tree.js";

/** @typedef {import("../dom.js").Context} Context */
/** An empty end stands for the key alone, and a zero byte for no end. @typedef {{key: string, end: string, access: string[]}} Permission */
/** @typedef {{name: string, roles: string[]}} User */
/** @typedef {{users: User[], roles: Map<string, Permission[]>, isPartial?: boolean}} Directory */
/** What the member says that a user may do. Without a name, it is a client that has not logged in. @typedef {{user: string | null, read: boolean, write: boolean}} Verdict */

/** All users for root, and otherwise only the caller. @param {AbortSignal} signal @returns {Promise<Directory>} */
async function readV3(signal) {
  const { users, roles, isPartial } = await v3("auth/overview", {}, signal);
  const decode = (/** @type {Permission} */ { key, end, access }) => ({ key: atob(key), end: atob(end), access });
  const entry = (/** @type {any} */ { name, permissions }) => [name, permissions.map(decode)];
  return { users, roles: new Map(roles.map(entry)), isPartial };
}

/** A v2 pattern is a key, or a prefix followed by a star. @param {AbortSignal} signal @returns {Promise<Directory>} */
async function readV2(signal) {
  const [{ users }, { roles }] = await Promise.all(["users", "roles"].map((list) => v2(`auth/${list}`, { signal })));
  const permissions = (/** @type {Record<string, string[] | null>} */ patterns) =>
    Object.entries(patterns).flatMap(([access, list]) =>
      (list ?? []).map(fromText).map((pattern) => {
        const key = pattern.replace(/\*$/, "");
        return { key, end: key === pattern ? "" : prefixEnd(key), access: [access] };
      }),
    );
  const roleNames = (/** @type {any} */ user) => (user.roles ?? []).map((/** @type {any} */ one) => one.role);
  return {
    users: (users ?? []).map((/** @type {any} */ user) => ({ name: user.user, roles: roleNames(user) })),
    roles: new Map((roles ?? []).map((/** @type {any} */ role) => [role.role, permissions(role.permissions.kv)])),
  };
}

/** @param {Permission} permission @param {string} view Where a prefix leads. */
function describe({ key, end }, view) {
  if (!end) return [view === "v2" ? link(code(key), "v2", { prefix: key }) : link(code(key), "key", { key })];
  if (end === "\0" && key <= "\0") return [link("all keys", view)];
  if (end === prefixEnd(key)) return ["prefix ", link(code(key), view, { prefix: key })];
  return ["from ", code(key), ...(end === "\0" ? [] : [" to before ", code(end)])];
}

/** @param {string} text */
const name = (text) => code(fromText(text));

/** @param {Directory} directory */
function roleTable({ roles }, view = "keys") {
  const rows = [...roles].flatMap(([role, permissions]) =>
    permissions.length
      ? permissions.map((one) => [name(role), one.access.join(" and "), h("span", {}, describe(one, view))])
      : [[name(role), "nothing", ""]],
  );
  return rows.length ? tableOf(["Role", "May", "Keys"], rows) : muted("There are no roles.");
}

/** @param {Context} context @param {string} view Where a prefix leads. */
export const ownPermissions = (context, view) =>
  readV3(context.signal).then(
    (own) => roleTable(own, view),
    (error) => muted(error.message),
  );

/** @param {User[]} users @param {Verdict[] | undefined} verdicts @param {string | undefined} guestRole */
function userTable(users, verdicts, guestRole) {
  const byUser = new Map(verdicts?.map((one) => [one.user, one]));
  const answer = (/** @type {boolean | undefined} */ may) => (may ? badge("yes", "good") : badge("no"));
  /** @param {string | null} user @param {string[]} roles */
  const row = (user, roles) => [
    user === null ? "(not logged in)" : name(user),
    h(
      "span",
      {},
      roles.flatMap((role) => [name(role), " "]),
    ),
    ...(verdicts ? [answer(byUser.get(user)?.read), answer(byUser.get(user)?.write)] : []),
  ];
  if (!users.length) return state("No users", "Create them with “kvorumctl user add”.");
  const rows = [...users.map((user) => row(user.name, user.roles)), ...(guestRole ? [row(null, [guestRole])] : [])];
  return tableOf(["User", "Roles", ...(verdicts ? ["May read it", "May write it"] : [])], rows);
}

/** @param {Context} context @param {boolean} isV2 @returns {Promise<Verdict[]> | undefined} */
function askMember({ params: { key, path }, signal }, isV2) {
  if (isV2) return key ? v2Access(key, signal) : undefined;
  if (key || path) return v3(`auth/access?${path ? `path=${toUrl(path)}` : `key=${toUrl(key)}`}`, {}, signal);
}

/** @param {Context} context */
export async function access(context) {
  const { params, signal, session } = context;
  const isV2 = params.api === "v2" && !session.v2FollowsV3;
  const isOn = isV2 ? (await v2("auth/enable", { signal })).enabled : session.auth;
  const directory = await (isV2 ? readV2 : readV3)(signal);
  const verdicts = await askMember(context, isV2);
  const other =
    session.v2 &&
    !session.v2FollowsV3 &&
    link(isV2 ? "v3 users" : "v2 users", "access", { api: isV2 ? "" : "v2" }, "button");
  const guestRole = isV2 ? directory.roles.has("guest") && "guest" : params.path && "v2-anonymous";
  const open = `Authentication is off for ${isV2 ? "v2" : "v3"}: everybody who reaches this port may read and write its keys.`;
  const hasPaths = session.v2 && session.v2FollowsV3;
  return [
    heading(
      isV2 ? "Access, v2" : "Access",
      other,
      curlButton(isV2 ? v2Command("auth/users") : v3Command("auth/user/list", {})),
    ),
    !isOn && notice("warn", `${open} The users and roles below count only when it is on.`),
    search("Who may read or write this key?", "access", "key", { ...params, path: "" }, "Check"),
    hasPaths && search("Or this v2 path?", "access", "path", { ...params, key: "" }, "Check the path"),
    (isV2 || hasPaths) && muted("A v2 path that ends with a slash stands for the directory with all its keys."),
    card(
      "Users",
      userTable(directory.users, verdicts, guestRole || undefined),
      directory.isPartial && muted("Only the role root can see other users."),
    ),
    card("Roles", roleTable(directory, isV2 ? "v2" : "keys")),
  ];
}

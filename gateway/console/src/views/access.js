// Users and roles, and who may read or write a key.

import { account, ApiError, v2, v3 } from "../api.js";
import { fromText, prefixEnd } from "../bytes.js";
import { curlButton, v2Command, v3Command } from "../curl.js";
import { badge, card, code, h, heading, link, muted, notice, state, tableOf } from "../dom.js";
import { search } from "../tree.js";

/** @typedef {import("../dom.js").Context} Context */
/** An empty end stands for the key alone, and a zero byte for no end. @typedef {{key: string, end: string, access: string[]}} Permission */
/** @typedef {{name: string, roles: string[]}} User */
/** @typedef {{users: User[], roles: Map<string, Permission[]>}} Directory */

/** @param {string} role @param {AbortSignal} signal @returns {Promise<[string, Permission[]]>} */
async function readRole(role, signal) {
  const everything = [{ permType: "READWRITE", range_end: btoa("\0") }];
  const { perm = [] } = role === "root" ? { perm: everything } : await v3("auth/role/get", { role }, signal);
  const permission = (/** @type {Record<string, string>} */ { permType = "READ", key = "", range_end = "" }) => ({
    key: atob(key),
    end: atob(range_end),
    access: permType.toLowerCase().match(/read|write/g) ?? [],
  });
  return [role, perm.map(permission)];
}

/** @param {string[]} names @param {string[] | undefined} roles By default, those of the users. @param {AbortSignal} signal */
async function readV3(names, roles, signal) {
  /** @type {User[]} */
  const users = await Promise.all(
    names.map(async (name) => ({ name, roles: (await v3("auth/user/get", { name }, signal)).roles ?? [] })),
  );
  const wanted = roles ?? users.flatMap((user) => user.roles);
  return { users, roles: new Map(await Promise.all(wanted.map((role) => readRole(role, signal)))) };
}

/** @param {Context} context */
const readOwn = ({ session, signal }) => readV3([account.name || (session.certificate ?? "")], undefined, signal);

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

/** @param {Permission} permission @param {string} key */
const covers = ({ key: start, end }, key) => (end ? start <= key && (end === "\0" || key < end) : key === start);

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
  readOwn(context).then(
    (own) => roleTable(own, view),
    (error) => muted(error.message),
  );

/** @param {Directory} directory @param {string | undefined} key */
function userTable({ users, roles }, key) {
  const may = (/** @type {User} */ user, /** @type {string} */ access) => {
    const permits = (/** @type {Permission} */ one) => one.access.includes(access) && covers(one, key ?? "");
    return user.roles.some((role) => roles.get(role)?.some(permits)) ? badge("yes", "good") : badge("no");
  };
  const row = (/** @type {User} */ user) => [
    name(user.name),
    h(
      "span",
      {},
      user.roles.flatMap((role) => [name(role), " "]),
    ),
    ...(key ? [may(user, "read"), may(user, "write")] : []),
  ];
  if (!users.length) return state("No users", "Create them with “kvorumctl user add”.");
  return tableOf(["User", "Roles", ...(key ? ["May read it", "May write it"] : [])], users.map(row));
}

/** @param {Context} context */
export async function access(context) {
  const { params, signal, session } = context;
  const isV2 = params.api === "v2" && !session.v2FollowsV3;
  const isOn = isV2 ? (await v2("auth/enable", { signal })).enabled : session.auth;
  let directory, remark;
  try {
    const lists = () => Promise.all(["user", "role"].map((list) => v3(`auth/${list}/list`, {}, signal)));
    directory = isV2
      ? await readV2(signal)
      : await lists().then(([{ users = [] }, { roles = [] }]) =>
          readV3(users, [...new Set([...roles, ...(users.includes("root") ? ["root"] : [])])], signal),
        );
  } catch (error) {
    if (isV2 || !(error instanceof ApiError && error.isDenied)) throw error;
    [directory, remark] = [await readOwn(context), muted("Only the role root can see other users.")];
  }
  const other =
    session.v2 &&
    !session.v2FollowsV3 &&
    link(isV2 ? "v3 users" : "v2 users", "access", { api: isV2 ? "" : "v2" }, "button");
  const guest = isV2 && isOn && directory.roles.has("guest") ? [{ name: "(not logged in)", roles: ["guest"] }] : [];
  return [
    heading(
      isV2 ? "Access, v2" : "Access",
      other,
      curlButton(isV2 ? v2Command("auth/users") : v3Command("auth/user/list", {})),
    ),
    !isOn && notice("warn", "Authentication is off: everybody who reaches this port may read and write every key."),
    search("Who may read or write this key?", "access", "key", params, "Check"),
    card("Users", userTable({ ...directory, users: [...directory.users, ...guest] }, params.key), remark),
    card("Roles", roleTable(directory, isV2 ? "v2" : "keys")),
  ];
}

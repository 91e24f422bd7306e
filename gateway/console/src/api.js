// Requests to the member that has served this page, with the caller's credentials.

import { fromText, prefixEnd, toUrl } from "./bytes.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {{key: Bytes, value: Bytes, created: string, modified: string, version: number, lease: string}} Pair */
/** @typedef {{v2: boolean, auth: boolean, certificate: string | null, unlistedCertificate: string | null}} Session */
/** @typedef {{method?: string, body?: BodyInit, signal?: AbortSignal}} Options */

/** A request that the member has refused, or, with the status 0, not answered. */
export class ApiError extends Error {
  /** @param {string} message @param {number} status @param {number} [code] The error code of v2. */
  constructor(message, status, code) {
    super(message);
    this.status = status;
    this.code = code;
    this.needsLogin = status === 401 || /user name is empty|revision of auth store is old/.test(message);
    this.isDenied = status === 403;
  }
}

/** The token lasts as long as the browser's tab. A v2 password is kept only until the page is left. */
export const account = {
  name: sessionStorage.getItem("name") ?? "",
  token: sessionStorage.getItem("token") ?? "",
  basic: "",
};

/** @param {string} name @param {string} token */
export function remember(name, token) {
  Object.assign(account, { name, token });
  sessionStorage.setItem("name", name);
  sessionStorage.setItem("token", token);
}

/** @param {string} path @param {string} authorization @param {Options} options */
async function request(path, authorization, options) {
  /** @type {Record<string, string>} */
  const headers = authorization ? { authorization } : {};
  const response = await fetch(`api/${path}`, { ...options, headers, cache: "no-store" }).catch(() => {
    throw new ApiError("The member does not answer. If this was a change, it may have been made.", 0);
  });
  if (response.ok) return response;
  const text = await response.text();
  const body = text.startsWith("{") ? JSON.parse(text) : { message: text };
  const message = body.message ?? body.error?.message ?? response.statusText;
  throw new ApiError(body.cause ? `${message}: ${body.cause}` : message, response.status, body.errorCode);
}

/** @returns {Promise<Session>} */
export const session = async () => (await request("session", "", {})).json();

/** @param {string} path @param {object} [body] @param {AbortSignal} [signal] @returns {Promise<any>} */
export async function v3(path, body = {}, signal) {
  return (await request(`v3/${path}`, account.token, { method: "POST", body: JSON.stringify(body), signal })).json();
}

/** @param {string} path With its query. @param {Options} [options] @returns {Promise<any>} */
export const v2 = async (path, options = {}) => (await request(`v2/${path}`, account.basic, options)).json();

/** @param {Bytes} key */
export const v2Path = (key) => `keys${toUrl(key.startsWith("/") ? key : `/${key}`)}`;

/** @param {Response} response @returns {AsyncGenerator<any>} */
async function* lines(response) {
  const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
  const read = () => reader.read().catch(() => Promise.reject(new ApiError("The connection was lost.", 0)));
  try {
    for (let rest = "", piece = await read(); !piece.done; piece = await read()) {
      const complete = piece.value.split("\n");
      complete[0] = rest + complete[0];
      rest = complete.pop() ?? "";
      for (const line of complete.filter(Boolean)) yield JSON.parse(line);
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

/** The responses of a streaming call. @param {string} path @param {object[]} requests @param {AbortSignal} signal */
export async function* v3Stream(path, requests, signal) {
  const body = requests.map((one) => JSON.stringify(one)).join("");
  for await (const line of lines(await request(`v3/${path}`, account.token, { method: "POST", body, signal }))) {
    if (line.error) throw new ApiError(line.error.message, line.error.http_code);
    yield line.result;
  }
}

/** Opens a v2 wait, and tells the index at which it begins. @param {string} path @param {AbortSignal} signal */
export async function v2Stream(path, signal) {
  const response = await request(`v2/${path}`, account.basic, { signal });
  return { index: response.headers.get("x-etcd-index") ?? "0", events: lines(response) };
}

/** @param {"v2" | "v3"} api @param {string} name @param {string} password */
export async function logIn(api, name, password) {
  if (api === "v2") {
    account.basic = `Basic ${btoa(fromText(`${name}:${password}`))}`;
    return;
  }
  remember("", "");
  remember(name, (await v3("auth/authenticate", { name, password })).token);
}

/** The range of all keys that begin with `prefix`. @param {Bytes} prefix */
export const prefixRange = (prefix) => ({ key: btoa(prefix || "\0"), range_end: btoa(prefixEnd(prefix)) });

/** @param {any} kv @returns {Pair} */
export const toPair = (kv) => ({
  key: atob(kv.key),
  value: atob(kv.value ?? ""),
  created: kv.create_revision ?? "0",
  modified: kv.mod_revision ?? "0",
  version: Number(kv.version ?? 0),
  lease: kv.lease ?? "",
});

/**
 * Reads what this member has, which also works without a leader.
 * @param {object} query @param {AbortSignal} [signal]
 * @returns {Promise<{pairs: Pair[], count: number, more: boolean, revision: string}>}
 */
export async function range(query, signal) {
  const { kvs = [], count = 0, more = false, header } = await v3("kv/range", { serializable: true, ...query }, signal);
  return { pairs: kvs.map(toPair), count: Number(count), more, revision: header.revision };
}

/**
 * Executes `operation` only if the key was last changed at the revision `modified`, or for "0", if it does not exist.
 * @param {Bytes} key @param {string} modified @param {object} operation
 * @returns {Promise<{succeeded: boolean, current?: Pair}>}
 */
export async function compareAndSwap(key, modified, operation) {
  const compare = [{ key: btoa(key), target: "MOD", mod_revision: modified }];
  const reply = await v3("kv/txn", { compare, success: [operation], failure: [{ request_range: { key: btoa(key) } }] });
  return { succeeded: Boolean(reply.succeeded), current: reply.responses[0].response_range?.kvs?.map(toPair)[0] };
}

/** An id of a member or a lease, as etcdctl prints it. @param {string} id In decimal. */
export const hexId = (id) => BigInt(id).toString(16);

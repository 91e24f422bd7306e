// Requests to the member that has served this page, with the caller's credentials.

import { fromText, prefixEnd, toUrl } from "./bytes.js";
import { ApiError, errorOf, noAnswer, proxyError, tooLarge } from "./errors.js";

export { ApiError, tooLarge };

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {import("./errors.js").Api} Api */
/** @typedef {{key: Bytes, value: Bytes, created: string, modified: string, version: number, lease: string}} Pair */
/** @typedef {{v2: boolean, auth: boolean, v2FollowsV3: boolean, v2BridgePrefix: string | null, hasCertificate: boolean, certificate: string | null, unlistedCertificate: string | null, requestBytesMax: number, v2BodyBytesMax: number}} Session */
/** @typedef {{method?: string, body?: BodyInit, signal?: AbortSignal, headers?: Record<string, string>}} Options */
/** An existing lease, or the seconds of a new one. @typedef {{lease?: string, ttl?: string}} Expiry */

/** Tells the member that a call is from these pages. The page of another site cannot set it. */
export const CONSOLE_HEADER = "X-Kvorum-Console";

/** As of the last view. @type {{session?: Session, isProxied: boolean}} */
export const environment = { isProxied: false };

/** The name of the mark in the browser's storage that each logout changes. */
export const LOGOUT_MARK = "logout";

/** The token lasts as long as the browser's tab. A v2 password is kept only until the page is left. */
export const account = {
  name: sessionStorage.getItem("name") ?? "",
  token: sessionStorage.getItem("token") ?? "",
  v2Name: "",
  basic: "",
  /** The mark at the time of the login. */
  mark: sessionStorage.getItem(LOGOUT_MARK) ?? "",
  /** Has the events "change" and "logout". */
  events: new EventTarget(),
};

export const isLoggedIn = () => Boolean(account.token || account.basic);

/** @param {{name?: string, token?: string, v2Name?: string, basic?: string}} login */
export function remember(login) {
  Object.assign(account, login, { mark: localStorage.getItem(LOGOUT_MARK) ?? "" });
  sessionStorage.setItem("name", account.name);
  sessionStorage.setItem("token", account.token);
  sessionStorage.setItem(LOGOUT_MARK, account.mark);
  account.events.dispatchEvent(new Event("change"));
}

export function forgetLogin() {
  remember({ name: "", token: "", v2Name: "", basic: "" });
  account.events.dispatchEvent(new Event("logout"));
}

/** Makes the members refuse a token, if they can. @param {string} token @returns {Promise<"ended" | "signed" | "level-too-low">} */
export async function endToken(token) {
  try {
    const response = await request("v3/auth/logout", { "grpc-metadata-token": token }, { method: "POST" });
    return (await jsonOf(response)).token;
  } catch (error) {
    if (error instanceof ApiError && error.needsLogin) return "ended";
    throw error;
  }
}

/** The token has its own header, because a proxy may want Authorization for its login. @returns {Record<string, string>} */
function tokenHeader() {
  // While only v2 has users, some calls of v3 need its root.
  const token = account.token || account.basic;
  return token ? { "grpc-metadata-token": token } : {};
}

/** @param {string} path @param {Record<string, string>} credentials @param {Options} options */
async function request(path, credentials, options) {
  const headers = { [CONSOLE_HEADER]: "1", ...credentials, ...options.headers };
  const response = await fetch(`api/${path}`, { ...options, headers, cache: "no-store", redirect: "manual" }).catch(
    () => {
      throw noAnswer();
    },
  );
  // A proxy's own pages are HTML, also when it is told to add or to hide headers.
  const isPage = /html/.test(response.headers.get("content-type") ?? "");
  if (!response.ok) {
    const error = await errorOf(response, !isPage && /no-store/.test(response.headers.get("cache-control") ?? ""));
    const isTooLarge = /(message|body) larger than max|request is too large/.test(error.message) && options.body;
    throw isTooLarge && /kv\/txn|^v2/.test(path) ? tooLarge(environment.session?.requestBytesMax ?? 0) : error;
  }
  if (isPage) throw proxyError(response);
  return response;
}

/** @param {Response} response @returns {Promise<any>} */
const jsonOf = (response) => response.json().catch(() => Promise.reject(noAnswer()));

/** @returns {Promise<Session>} */
export async function session() {
  const response = await request("session", {}, {});
  environment.isProxied = response.headers.has("server") || response.headers.has("via");
  return (environment.session = await jsonOf(response));
}

/** @param {AbortSignal} signal */
export const metricsText = async (signal) => (await request("metrics", {}, { signal })).text();

/** @param {string} path @param {object} [body] @param {AbortSignal} [signal] */
export async function v3(path, body = {}, signal) {
  return jsonOf(await request(`v3/${path}`, tokenHeader(), { method: "POST", body: JSON.stringify(body), signal }));
}

/** Whether the routes of etcd answer this caller. A proxy, a flag or a certificate can prevent it. @param {Api} api */
export async function isPublicApiServed(api) {
  const call = { method: "POST", body: "{}", headers: { [CONSOLE_HEADER]: "1", ...tokenHeader() } };
  const response = api === "v2" ? fetch("../v2/stats/self") : fetch("../v3/maintenance/status", call);
  const body = await response.then(jsonOf).catch(() => ({}));
  return Boolean(body.header ?? body.state);
}

/** @param {string} basic @returns {Record<string, string>} */
const basicHeader = (basic) => (basic ? { authorization: basic } : {});

/** @param {Record<string, string>} credentials @returns {Promise<boolean>} */
const isV2User = async (credentials) =>
  (await jsonOf(await request("v2-login", credentials, { method: "POST" }))).valid;

/** The API whose users count for v2's keys. @returns {Api} */
export const v2LoginApi = () => (environment.session?.v2FollowsV3 ? "v3" : "v2");

/** @param {string} path @param {Options} options */
async function requestV2(path, options) {
  const api = v2LoginApi();
  const credentials = api === "v3" ? tokenHeader() : basicHeader(account.basic);
  try {
    return await request(`v2/${path}`, credentials, options);
  } catch (error) {
    if (!(error instanceof ApiError && error.needsLogin)) throw error;
    // The API has one answer for a wrong password and for a missing permission.
    const cause = (await isV2User(credentials))
      ? new ApiError(`Your ${api} roles do not allow this: permission denied`, 403)
      : error;
    throw Object.assign(cause, { api });
  }
}

/** What each of v2's own users may do. @param {Bytes} path @param {AbortSignal} signal */
export const v2Access = async (path, signal) =>
  jsonOf(await request(`v2-access?path=${toUrl(path)}`, basicHeader(account.basic), { method: "POST", signal }));

/** @param {string} path With its query. @param {Options} [options] */
export const v2 = async (path, options = {}) => jsonOf(await requestV2(path, options));

/** @typedef {{prefix: string, keys: number, directories: number, keyBytes: number, valueBytes: number}} V2Size */

/**
 * The `limit` largest directories below `prefix`. There is no answer if v2 shows the keys of v3.
 * @param {Bytes} prefix @param {number} limit @param {AbortSignal} [signal]
 * @returns {Promise<{all: V2Size, groups: V2Size[], includesHidden: boolean} | undefined>}
 */
export const v2Sizes = (prefix, limit, signal) =>
  v2(`stats/sizes?prefix=${toUrl(prefix)}&limit=${limit}`, { signal }).catch((error) =>
    error.status === 404 ? undefined : Promise.reject(error),
  );

/** A path as the member understands it. It keeps a slash at its end. @param {Bytes} key */
export function v2Clean(key) {
  /** @type {string[]} */
  const parts = [];
  for (const part of key.split("/")) {
    if (part === "..") parts.pop();
    else if (part && part !== ".") parts.push(part);
  }
  return `/${parts.join("/")}${parts.length && key.endsWith("/") ? "/" : ""}`;
}

/** The path is cleaned here, because the member would redirect, and `..` would lead the browser to another route. @param {Bytes} key */
export const v2Path = (key) => `keys${toUrl(v2Clean(key))}`;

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

/**
 * The responses of a streaming call.
 * @param {string} path @param {object[]} requests @param {AbortSignal} signal @param {Record<string, string>} [metadata]
 */
export async function* v3Stream(path, requests, signal, metadata) {
  const body = requests.map((one) => JSON.stringify(one)).join("");
  const headers = { ...tokenHeader(), ...metadata };
  for await (const line of lines(await request(`v3/${path}`, headers, { method: "POST", body, signal }))) {
    if (line.error) throw new ApiError(line.error.message, line.error.http_code);
    yield line.result;
  }
}

/** Opens a v2 wait, and tells the current index. A stream has lines with the progress between its events. @param {string} path @param {AbortSignal} signal */
export async function v2Stream(path, signal) {
  const response = await requestV2(path, { signal, headers: { "X-Kvorum-Progress": "true" } });
  return { index: response.headers.get("x-etcd-index") ?? "0", events: lines(response) };
}

/** @param {Api} api @param {string} name @param {string} password */
export async function logIn(api, name, password) {
  if (api === "v2") {
    const basic = `Basic ${btoa(fromText(`${name}:${password}`))}`;
    if (!(await isV2User(basicHeader(basic))))
      throw new Error("No v2 user has this name and password. The users of v3 are others.");
    return remember({ v2Name: name, basic });
  }
  const body = JSON.stringify({ name, password });
  const { token } = await jsonOf(await request("v3/auth/authenticate", {}, { method: "POST", body }));
  // No later logout would know the token that is replaced. If it cannot be ended, it expires unused.
  if (account.token) endToken(account.token).catch(() => {});
  remember({ name, token });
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
 * @returns {Promise<{pairs: Pair[], count: number, more: boolean, revision: string, cluster: string}>}
 */
export async function range(query, signal) {
  const { kvs = [], count = 0, more = false, header } = await v3("kv/range", { serializable: true, ...query }, signal);
  return { pairs: kvs.map(toPair), count: Number(count), more, revision: header.revision, cluster: header.cluster_id };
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

/**
 * Like {@link compareAndSwap}, with a put. Without an expiry, a key that exists keeps its lease.
 * @param {Bytes} key @param {Bytes} value @param {string} modified @param {Expiry} [expiry]
 */
export async function put(key, value, modified, { lease, ttl } = {}) {
  const bytesMax = environment.session?.requestBytesMax ?? Infinity;
  if (value.length > bytesMax) throw tooLarge(bytesMax);
  if (ttl) lease = (await v3("lease/grant", { TTL: ttl })).ID;
  const request_put = { key: btoa(key), value: btoa(value), lease, ignore_lease: !lease && modified !== "0" };
  const outcome = await compareAndSwap(key, modified, { request_put });
  if (ttl && !outcome.succeeded) await v3("lease/revoke", { ID: lease });
  return outcome;
}

/** An id of a member or a lease, as etcdctl prints it. @param {string} id In decimal. */
export const hexId = (id) => BigInt(id).toString(16);

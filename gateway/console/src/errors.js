// Why a request has failed. A proxy in front of the member answers with the same statuses, for other reasons.

import { size } from "./format.js";

/** @typedef {"v2" | "v3"} Api */

const MAY_HAVE_HAPPENED = "If this was a change, it may have been made.";

/** A request that was refused, or, with the status 0, that the member has not answered. */
export class ApiError extends Error {
  /** @param {string} message @param {number} status @param {number} [code] The error code of v2. */
  constructor(message, status, code) {
    super(message);
    this.status = status;
    this.code = code;
    this.needsLogin =
      status === 401 || /user name is empty|invalid auth token|revision of auth store is old/.test(message);
    this.isDenied = /permission denied$/.test(message);
    /** @type {Api} */
    this.api = "v3";
  }
}

export const noAnswer = () => new ApiError(`The member does not answer. ${MAY_HAVE_HAPPENED}`, 0);

/** @param {number} bytesMax */
export const tooLarge = (bytesMax) =>
  new ApiError(
    `Nothing was saved: the value is too large. With its key, it must fit into a request of ${size(bytesMax)}.`,
    413,
  );

/** A response that is not the member's. @param {Response} response */
export function proxyError({ status, statusText, type }) {
  const start = `The proxy in front of the member answers ${`${status} ${statusText}`.trim()}`;
  if ([502, 503, 504].includes(status))
    return new ApiError(`${start}: it gets no answer from the member. ${MAY_HAVE_HAPPENED}`, 0);
  const text =
    type === "opaqueredirect"
      ? "The proxy in front of the member redirects, perhaps to its own login. Open the console in another tab."
      : status === 413
        ? `${start}. Raise its limit for requests, which is client_max_body_size in nginx.`
        : `${start}, and has not passed this request on. Check its login, and its rules for the paths below ui/api/.`;
  return Object.assign(new ApiError(text, status || 400), { needsLogin: false });
}

/** @param {Response} response @param {boolean} isMarked Whether it has the headers of the console's routes. */
export async function errorOf(response, isMarked) {
  const text = (await response.text().catch(() => "")).trim();
  // The member refuses other origins and hosts, and too many requests, before it looks at the route.
  if (!isMarked && !/^(kvorum|etcdserver): |^etcd received your request/.test(text)) return proxyError(response);
  const body = text.startsWith("{") ? JSON.parse(text) : { message: text };
  const message = body.message || body.error?.message || response.statusText;
  if (/request timed out|deadline exceeded/.test(message))
    return new ApiError(`${message}. ${MAY_HAVE_HAPPENED}`, response.status);
  if (/needs a root of v2/.test(message)) return Object.assign(new ApiError(message, 401), { api: "v2" });
  return new ApiError(body.cause ? `${message}: ${body.cause}` : message, response.status, body.errorCode);
}

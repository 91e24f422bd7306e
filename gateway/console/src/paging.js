// Long lists: their pages, their order, and the place in them, which the browser's history keeps for its button Back.

import { button, link } from "./dom.js";

/** @param {{pages?: number, scroll?: number}} place */
export const rememberPlace = (place) => history.replaceState({ ...history.state, ...place }, "");

/**
 * A button that loads pages, and hides after the last. It begins with as many as the user has seen here before.
 * @param {string} text @param {() => Promise<boolean>} next Tells whether there are more.
 */
export async function pager(text, next) {
  let pages = 0;
  const load = async () => {
    more.hidden = !(await next());
    pages++;
  };
  const more = button(text, () => load().then(() => more.isConnected && rememberPlace({ pages })), "more");
  const seen = history.state?.pages ?? 1;
  while (pages < seen && !more.hidden) await load();
  return more;
}

/** Turns a list around, so that its end is one click away. @param {string} view @param {import("./dom.js").Params} params */
export const orderLink = (view, params) =>
  link(params.last ? "Show from the start" : "Show from the end", view, { ...params, last: params.last ? "" : "1" });

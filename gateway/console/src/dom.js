// The parts that all views are made of. Strings always become text nodes, never markup.

import { escapeName, toUrl } from "./bytes.js";

/** @typedef {Node | string | false | undefined | null} Child */
/** @typedef {Record<string, string>} Params Their values are bytes. */
/** @typedef {{params: Params, signal: AbortSignal, session: import("./api.js").Session, reload: () => void}} Context */

/** @param {Element} parent @param {(Child | Child[])[]} children */
export function fill(parent, ...children) {
  parent.replaceChildren(...children.flat().flatMap((child) => (child ? [child] : [])));
}

/**
 * @template {keyof HTMLElementTagNameMap} T
 * @returns {HTMLElementTagNameMap[T]}
 * @param {T} tag @param {Partial<HTMLElementTagNameMap[T]>} properties @param {(Child | Child[])[]} children
 */
export function h(tag, properties = {}, ...children) {
  const element = document.createElement(tag);
  fill(element, ...children);
  Object.assign(element, properties);
  return element;
}

/** @param {string} className @param {(Child | Child[])[]} children */
export const box = (className, ...children) => h("div", { className }, ...children);

/** @param {string} view @param {Params} [params] */
export function href(view, params = {}) {
  const query = Object.entries(params).flatMap(([name, value]) => (value ? [`${name}=${toUrl(value)}`] : []));
  return `#/${view}${query.length ? "?" : ""}${query.join("&")}`;
}

/** @param {Child} text @param {string} view @param {Params} [params] @param {string} [className] */
export const link = (text, view, params, className = "") => h("a", { href: href(view, params), className }, text);

/** A key or a name. It is isolated, so that its script cannot reorder what is around it. @param {string} bytes */
export const code = (bytes) => h("bdi", { className: "code", dir: "ltr" }, escapeName(bytes));

/** @param {string} text @param {"good" | "warn" | "bad" | "accent" | ""} [tone] */
export const badge = (text, tone = "") => h("span", { className: `badge ${tone}` }, text);

/** @param {(Child | Child[])[]} children */
export const muted = (...children) => h("p", { className: "muted" }, ...children);

/** @param {"good" | "warn" | "bad"} tone @param {(Child | Child[])[]} children */
export const notice = (tone, ...children) => h("div", { className: `notice ${tone}`, role: "alert" }, ...children);

/** A view or a part of it that has no content. @param {string} title @param {string} text @param {Child[]} actions */
export const state = (title, text, ...actions) => box("state", h("h2", {}, title), muted(text), actions);

/** @param {Child} title @param {Child[]} actions */
export const heading = (title, ...actions) => box("heading", h("h1", {}, title), box("actions", actions));

/** @param {Child} title @param {(Child | Child[])[]} children */
export const card = (title, ...children) =>
  h("section", { className: "card" }, title && h("h2", {}, title), ...children);

/** @param {string} label @param {Child} value @param {Child} [detail] */
export const stat = (label, value, detail) => box("stat", muted(label), h("strong", {}, value), detail);

/** @param {string} label @param {HTMLElement} input */
export const field = (label, input) => h("label", {}, h("span", {}, label), input);

/** @param {string} value @param {string} placeholder */
export const textInput = (value, placeholder) =>
  h("input", { value, placeholder, className: "code", spellcheck: false, autocapitalize: "off" });

/** @param {string} text */
export function checkbox(text, checked = false) {
  const input = h("input", { type: "checkbox", checked });
  return { input, label: h("label", { className: "check" }, input, text) };
}

/** On a narrow screen, a row becomes a list with the titles of its cells. @param {string[]} titles */
export function table(titles) {
  const body = h("tbody");
  const head = titles.map((title) => h("th", { scope: "col" }, title));
  /** @param {(Child | Child[])[]} cells */
  const row = (...cells) => {
    const made = cells.map((cell) => h("td", {}, cell));
    made.forEach((cell, at) => (cell.dataset.title = titles[at]));
    return h("tr", {}, made);
  };
  return { element: h("table", {}, h("thead", {}, h("tr", {}, head)), body), body, row };
}

/** @param {string[]} titles @param {(Child | Child[])[][]} rows */
export function tableOf(titles, rows) {
  const { element, body, row } = table(titles);
  body.append(...rows.map((cells) => row(...cells)));
  return element;
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** `recover` tells whether it has removed the cause of an error, as a new login does. `reload` shows the view again. */
export const hooks = {
  recover: /** @type {(error: unknown) => Promise<boolean>} */ (async () => false),
  reload: () => {},
};

/** Shows a view with current data, also if it is the one that is open. @param {string} hash */
export function navigate(hash) {
  if (location.hash === hash) hooks.reload();
  else location.hash = hash;
}

/**
 * Reports the result of an action above the view. It outlasts a reload of the view, but not a move to another one.
 * @param {"good" | "warn" | "bad"} [tone] Without one, the last result is removed. @param {Child[]} children
 */
export function announce(tone, ...children) {
  fill(/** @type {Element} */ (document.querySelector("#outcome")), tone && notice(tone, ...children));
}

/**
 * Runs `work` unless `control` is busy, and shows its error in the nearest card or dialog.
 * @param {HTMLElement} control @param {() => unknown} work
 */
async function run(control, work) {
  if (control.ariaBusy === "true") return;
  const place = control.closest(".card, dialog, main");
  place?.querySelector(":scope > .failure")?.remove();
  control.ariaBusy = "true";
  try {
    try {
      await work();
    } catch (error) {
      if (!(await hooks.recover(error))) throw error;
      await work();
    }
  } catch (error) {
    if (place?.isConnected) place.append(box("failure", notice("bad", messageOf(error))));
    else announce("bad", messageOf(error));
  } finally {
    control.ariaBusy = "false";
  }
}

/** @param {string} text @param {() => unknown} work @param {string} [className] */
export function button(text, work, className = "") {
  const element = h("button", { type: "button", className }, text);
  element.onclick = () => run(element, work);
  return element;
}

/** @param {string} className @param {() => unknown} work @param {(Child | Child[])[]} children */
export function form(className, work, ...children) {
  const element = h("form", { className }, ...children);
  element.onsubmit = (event) => {
    event.preventDefault();
    run(element, work);
  };
  return element;
}

/** @param {string} text */
export const submit = (text, className = "primary") => h("button", { className }, text);

/**
 * A modal dialog. It stays open, with the error, if `work` fails. It cannot be canceled during work that would go on.
 * @param {string} title @param {Child[]} content @param {string} action @param {() => unknown} [work]
 * @param {{isDangerous?: boolean, canStop?: boolean}} [options]
 * @returns {Promise<boolean>} When it closes, whether that was by its action.
 */
export function dialog(title, content, action, work, { isDangerous = true, canStop = false } = {}) {
  const element = h("dialog", { ariaLabel: title });
  const cancel = button("Cancel", () => element.close());
  const setWorking = (/** @type {boolean} */ isWorking) => {
    cancel.disabled = isWorking;
    element.setAttribute("closedby", isWorking ? "none" : "closerequest");
  };
  element.oncancel = () => !cancel.disabled;
  const done = async () => {
    setWorking(!canStop);
    try {
      await work?.();
    } finally {
      setWorking(false);
    }
    element.close("done");
  };
  const actions = box("actions", cancel, submit(action, isDangerous ? "danger" : "primary"));
  element.append(form("stack", done, h("h2", {}, title), content, actions));
  document.body.append(element);
  element.showModal();
  return new Promise((resolve) => {
    element.onclose = () => {
      element.remove();
      resolve(element.returnValue === "done");
    };
  });
}

/** @param {Record<string, () => void>} choices @param {string} first */
export function switches(choices, first) {
  const choose = (/** @type {string} */ name) => {
    choices[name]();
    for (const one of buttons) one.ariaPressed = String(one.textContent === name);
  };
  const buttons = Object.keys(choices).map((name) => button(name, () => choose(name)));
  choose(first);
  return h("div", { className: "switches", role: "group", ariaLabel: "Format" }, buttons);
}

/** @param {BlobPart[]} parts @param {string} name */
export function download(parts, name) {
  const KEEP_MS = 60_000;
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  setTimeout(() => URL.revokeObjectURL(href), KEEP_MS);
  h("a", { href, download: name }).click();
}

/** @param {number} milliseconds */
export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

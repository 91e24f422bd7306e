// "Copy as curl". Commands name credentials by shell variables, and quote everything else.

import { account } from "./api.js";
import { button, dialog, h, muted } from "./dom.js";

/** @param {string} word */
const quote = (word) => `'${word.replaceAll("'", "'\\''")}'`;

/** @param {string} path @param {object} body */
export function v3Command(path, body) {
  const token = account.token ? ' -H "Authorization: $TOKEN"' : "";
  return `curl -N${token} ${quote(`${location.origin}/v3/${path}`)} -d ${quote(JSON.stringify(body))}`;
}

/** @param {string} path */
export function v2Command(path) {
  return `curl -N${account.basic ? ' -u "$NAME:$PASSWORD"' : ""} ${quote(`${location.origin}/v2/${path}`)}`;
}

/** @param {string} command */
export function curlButton(command) {
  return button("Copy as curl", () => {
    const text = h("textarea", { value: command, readOnly: true, rows: 5, className: "code", ariaLabel: "Command" });
    const hint = account.token && muted("Set TOKEN to the token from /v3/auth/authenticate.");
    const copy = () => {
      text.select();
      // The clipboard API exists only with https, or on localhost.
      return navigator.clipboard ? navigator.clipboard.writeText(command) : document.execCommand("copy");
    };
    dialog("This view as a command", [text, hint], "Copy", copy, "primary");
  });
}

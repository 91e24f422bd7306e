// "Copy as curl". Commands name credentials by shell variables, and quote everything else.

import { account, CONSOLE_HEADER, environment, isPublicApiServed, v2LoginApi } from "./api.js";
import { box, button, checkbox, dialog, h, muted } from "./dom.js";

/** @typedef {{api: import("./api.js").Api, path: string, body?: object}} Command */

/** @param {string} word */
const quote = (word) => `'${word.replaceAll("'", "'\\''")}'`;

/** @param {string} path @param {object} body @returns {Command} */
export const v3Command = (path, body) => ({ api: "v3", path, body });

/** @param {string} path @returns {Command} */
export const v2Command = (path) => ({ api: "v2", path });

/** @param {Command} command @param {boolean} isPublic @param {string} options */
function commandText({ api, path, body }, isPublic, options) {
  const base = new URL(`${isPublic ? ".." : "api"}/${api}/`, location.href);
  const curl = `curl -sSN -g${options}${isPublic || api === "v2" ? "" : ` -H '${CONSOLE_HEADER}: 1'`}`;
  const hasV2Login = v2LoginApi() === "v3" ? account.token : account.basic;
  if (api === "v2") return `${curl}${hasV2Login ? ' -u "$NAME:$PASSWORD"' : ""} ${quote(base + path)}`;
  const request = `${quote(base + path)} -d ${quote(JSON.stringify(body))}`;
  if (!account.token) return `${curl} ${request}`;
  const password = String.raw`"$(printf %s "$PASSWORD" | sed 's/["\]/\\&/g')"`;
  const login = `${quote(`{"name":${JSON.stringify(account.name)},"password":"`)}${password}'"}'`;
  // A proxy may want the usual header for its own login.
  const header = environment.isProxied ? "Grpc-Metadata-Token" : "Authorization";
  const token = String.raw`$(printf %s "$reply" | sed -n 's/.*"token":"\([^"]*\)".*/\1/p')`;
  return [
    `reply=\${TOKEN:-$(${curl} ${quote(`${base}auth/authenticate`)} -d ${login})}`,
    `token=\${TOKEN:-${token}}`,
    `if [ -n "$token" ]; then ${curl} -H "${header}: $token" ${request}`,
    String.raw`else printf '%s\n' "$reply" >&2; false; fi`,
  ].join("\n");
}

/** @param {Command} command */
export function curlButton(command) {
  return button("Copy as curl", async () => {
    const { isProxied, session } = environment;
    // Only the console's routes tell a proxy not to hold back the events of a stream.
    const isHeldBack = isProxied && /^watch$|[?&]wait=/.test(command.path);
    const isPublic = !isHeldBack && (await isPublicApiServed(command.api));
    const isDirectTls = location.protocol === "https:" && !isProxied;
    const ca = checkbox("Trust the CA in $ETCDCTL_CACERT", isDirectTls);
    const certificate = checkbox(
      "Show the certificate in $ETCDCTL_CERT and $ETCDCTL_KEY",
      isDirectTls && session?.hasCertificate,
    );
    const gate = checkbox("Log in to the proxy with $PROXY_LOGIN, which is name:password");
    const text = h("textarea", { readOnly: true, rows: 8, className: "code", ariaLabel: "Command" });
    const update = () => {
      const options = [
        ca.input.checked ? ' --cacert "$ETCDCTL_CACERT"' : "",
        certificate.input.checked ? ' --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY"' : "",
        gate.input.checked ? ' -u "$PROXY_LOGIN"' : "",
      ];
      text.value = commandText(command, isPublic, options.join(""));
    };
    ca.input.onchange = certificate.input.onchange = gate.input.onchange = update;
    update();
    const tls = location.protocol === "https:" ? [ca.label, certificate.label] : [];
    const choices = box("stack tight", tls, isProxied && command.api === "v3" && gate.label);
    const variables =
      command.api === "v2" ? account.basic && "NAME and PASSWORD" : account.token && "PASSWORD, or TOKEN,";
    const copy = () => {
      text.select();
      // The clipboard API exists only with https, or on localhost.
      return navigator.clipboard ? navigator.clipboard.writeText(text.value) : document.execCommand("copy");
    };
    dialog("This view as a command", [text, choices, variables && muted(`Set ${variables} first.`)], "Copy", copy, {
      isDangerous: false,
    });
  });
}

// Debian's Chromium, and the members that a test has started before it runs a script with `tests/src/browser.rs`.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { chromium } from "playwright-core";

/** @type {{url: string, pid?: number, leads?: boolean}[]} */
export const members = JSON.parse(process.env.MEMBERS);
export const leader = members.find((member) => member.leads);
export const follower = members.find((member) => !member.leads);

export const base64 = (bytes) => Buffer.from(bytes).toString("base64");

/** A call as another client. */
export async function call(path, body, url = follower.url) {
  const response = await fetch(`${url}/v3/${path}`, { method: "POST", body: JSON.stringify(body) });
  const reply = await response.json();
  if (!response.ok) throw new Error(reply.message);
  return reply;
}

export const put = (key, value, lease) => call("kv/put", { key: base64(key), value: base64(value), lease });

/** Writes the keys `${prefix}0` and following, 100 at once. */
export async function putMany(prefix, count, value, lease) {
  const one = (at) => ({ request_put: { key: base64(`${prefix}${at}`), value: base64(value), lease } });
  const all = Array.from({ length: count }, (_, at) => one(at));
  while (all.length) await call("kv/txn", { success: all.splice(0, 100) });
}

/** The key as the API returns it, or nothing. */
export const pair = async (key) => (await call("kv/range", { key: base64(key) })).kvs?.[0];

/** The value as bytes, or nothing. */
export async function get(key) {
  const found = await pair(key);
  return found && Buffer.from(found.value ?? "", "base64");
}

/** A request for a v2 key as another client. Returns its node, or nothing. */
export async function v2(path, parameters, method = parameters ? "PUT" : "GET") {
  const body = parameters && new URLSearchParams(parameters);
  return (await (await fetch(`${follower.url}/v2/keys${path}`, { method, body })).json()).node;
}

/** Writes the v2 keys `${prefix}1000` and following, 50 at once. */
export async function v2Many(prefix, count) {
  const all = Array.from({ length: count }, (_, at) => `${prefix}${1000 + at}`);
  while (all.length) await Promise.all(all.splice(0, 50).map((path) => v2(path, { value: "x" })));
}

export const kvorumctl = (...words) =>
  execFileSync(process.env.KVORUMCTL, [`--endpoints=${follower.url}`, ...words], { env: {}, stdio: "pipe" }).toString();

/**
 * Runs `steps` in the console at `base`, by default that of a follower. Fails on any script error, dialog or breach of the
 * security policy. Names that end with ".test" lead to this machine, but the browser does not trust them as it does localhost.
 */
export async function inBrowser(steps, base = follower.url, options = {}) {
  const args = ["--no-proxy-server", "--host-resolver-rules=MAP *.test 127.0.0.1"];
  await using browser = await chromium.launch({
    executablePath: "/usr/bin/chromium",
    args: args.slice(options.clientCertificates ? 1 : 0),
  });
  const page = await (await browser.newContext(options)).newPage();
  page.setDefaultTimeout(60_000);
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("dialog", (dialog) => problems.push(dialog.message()) && dialog.dismiss());
  page.on("console", (message) => /Security Policy|Trusted/.test(message.text()) && problems.push(message.text()));
  page.on("request", (request) => request.url().includes(new URL(base).origin) || problems.push(request.url()));
  await page.goto(`${base}/`);
  const click = (name, place = page) => {
    const named = (role) => place.getByRole(role, { name, exact: true });
    return named("button").or(named("link")).first().click();
  };
  const input = (name) => page.getByLabel(name, { exact: true }).and(page.locator("input, textarea"));
  await steps({
    page,
    click,
    input,
    confirm: (name) => click(name, page.getByRole("dialog").last()),
    // The old view is gone before the next step looks for something.
    open: async (route) => {
      await page.goto(`${base}/ui/#/none`);
      await page.getByText("No such page").waitFor();
      await page.goto(`${base}/ui/#/${route}`);
    },
    see: (text) => page.getByText(text).first().waitFor(),
    stat: (hasText) => page.locator(".stat", { hasText }).waitFor(),
    row: (hasText) => page.locator("tbody tr", { hasText }).first().waitFor(),
    type: (name, text) => input(name).fill(text),
    logIn: async (name, password) => {
      await input("User").fill(name);
      await input("Password").fill(password);
      await page.keyboard.press("Enter");
    },
    downloaded: async (start) =>
      readFileSync(await (await Promise.all([page.waitForEvent("download"), start()]))[0].path()),
    /** The command of "Copy as curl". */
    command: async (option) => {
      await click("Copy as curl");
      if (option) await page.getByLabel(option).check();
      const text = await input("Command").inputValue();
      await page.keyboard.press("Escape");
      return text;
    },
  }).catch(async (error) => {
    throw new Error(`${error.stack}\n${problems}\nThe page shows:\n${(await page.innerText("body")).slice(0, 4000)}`);
  });
  assert.deepEqual(problems, []);
}

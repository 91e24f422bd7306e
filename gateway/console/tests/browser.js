// Debian's Chromium, and the cluster that `tests/tests/e2e/first_use/console.rs` has started.

import assert from "node:assert/strict";
import { chromium } from "playwright-core";

/** @type {{url: string, pid: number, leads: boolean}[]} */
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

export const put = (key, value) => call("kv/put", { key: base64(key), value: base64(value) });

/** The value as bytes, or nothing. */
export async function get(key) {
  const { kvs } = await call("kv/range", { key: base64(key) });
  return kvs && Buffer.from(kvs[0].value ?? "", "base64");
}

/** Runs `steps` in the console of a follower. Fails on any script error, dialog or breach of the security policy. */
export async function inBrowser(steps) {
  const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args: ["--no-proxy-server"] });
  try {
    const page = await browser.newPage();
    page.setDefaultTimeout(60_000);
    const problems = [];
    page.on("pageerror", (error) => problems.push(error.message));
    page.on("dialog", (dialog) => problems.push(dialog.message()) && dialog.dismiss());
    page.on("console", (message) => /Security Policy|Trusted/.test(message.text()) && problems.push(message.text()));
    page.on("request", (request) => request.url().includes(follower.url) || problems.push(request.url()));
    await page.goto(follower.url);
    const click = (name, place = page) => {
      const named = (role) => place.getByRole(role, { name, exact: true });
      return named("button").or(named("link")).first().click();
    };
    await steps({
      page,
      click,
      confirm: (name) => click(name, page.getByRole("dialog")),
      open: (route) => page.goto(`${follower.url}/ui/#/${route}`),
      see: (text) => page.getByText(text).first().waitFor(),
      type: (name, text) => page.getByLabel(name, { exact: true }).and(page.locator("input, textarea")).fill(text),
    }).catch(async (error) => {
      throw new Error(`${error.stack}\n${problems}\nThe page shows:\n${await page.innerText("body")}`);
    });
    assert.deepEqual(problems, []);
  } finally {
    await browser.close();
  }
}

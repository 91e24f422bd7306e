// The queues, and the heaviest clients and prefixes, while v2 requires authentication and v3 does not.

import assert from "node:assert/strict";
import { connect } from "node:net";
import { base64, follower, inBrowser, put } from "./browser.js";

const v2 = async (path, body, headers) => {
  const response = await fetch(`${follower.url}/v2/${path}`, { method: "PUT", body, headers });
  assert.ok(response.ok, await response.text());
};
await v2("auth/users/root", JSON.stringify({ user: "root", password: "sä:cret" }));
await v2("auth/enable");
// The script runs with both values of --require-v2-root.
const isRootRequired = !(await fetch(`${follower.url}/v3/admission/usage`, { method: "POST", body: "{}" })).ok;

/** Announces a large request, and sends only its beginning. */
function upload() {
  const { hostname, port } = new URL(follower.url);
  const socket = connect(Number(port), hostname).on("error", () => {});
  socket.write(`POST /v3/kv/put HTTP/1.1\r\nHost: ${hostname}\r\nContent-Length: 1500000\r\n\r\n`);
  socket.write(" ".repeat(100_000));
  return socket.unref();
}

await inBrowser(async ({ page, open, click, see, logIn }) => {
  const row = (card, hasText) => page.locator(".card", { hasText: card }).locator("tbody tr", { hasText }).waitFor();
  const setOld = () =>
    v2("keys/old/plans/1", new URLSearchParams({ value: "1" }), { authorization: `Basic ${base64("root:sä:cret")}` });
  await see("No request waits.");
  await setOld();
  await put(Buffer.from("<img src=x>\xff\x1b/b/key", "latin1"), "v".repeat(1_000_000));
  if (isRootRequired) {
    await see("Only a root of v2 can see them.");
  } else {
    await row("Heaviest clients", /127\.0\.0\.1\s*address/);
    await row("Heaviest prefixes", "<img src=x>\\xff\\x1b/b/");
  }
  assert.doesNotMatch(await page.innerText("main"), /old\/plans|v2 user/);

  const uploads = Array.from({ length: 50 }, upload);
  await row("Queues", /uploads\s*\d+/);
  uploads.forEach((socket) => socket.destroy());
  await see("No request waits.");

  await click("Log in");
  await logIn("root", "sä:cret");
  await see("Who may read or write this key?");
  await setOld();
  await open("cluster");
  await row("Heaviest clients", /root\s*v2 user/);
  await row("Heaviest prefixes", /\/old\/plans\/\s*v2/);

  // An older member behind the same address.
  await page.route("**/admission/usage", (route) => route.fulfill({ status: 404, json: { message: "Not Found" } }));
  await see("This member's version does not count them.");
});

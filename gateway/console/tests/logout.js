// A logout ends the login at all members and in all tabs, and leaves none behind a link. The members may issue JWTs.

import assert from "node:assert/strict";
import { base64, follower, inBrowser, kvorumctl, leader, members } from "./browser.js";

kvorumctl("user", "add", "root:secret");
kvorumctl("user", "grant-role", "root", "root");
kvorumctl("auth", "enable");

async function writes(token, { url }) {
  const request = { method: "POST", headers: { authorization: token }, body: '{"key":"YQ=="}' };
  return (await fetch(`${url}/v3/kv/put`, request)).ok;
}

await inBrowser(async ({ page, open, click, see, logIn }) => {
  const loginOf = (tab) => tab.getByRole("heading", { name: "Log in" });
  const logInAsRoot = async () => {
    await logIn("root", "secret");
    await page.locator("#account", { hasText: "root" }).waitFor();
    const token = await page.evaluate(() => sessionStorage.token);
    assert.ok(await writes(token, leader));
    return token;
  };
  const first = await logInAsRoot();
  const isJwt = first.split(".").length === 3;
  const assertEnded = async (token) => {
    // A linearizable read makes the member apply the logout.
    for (const member of members) {
      await fetch(`${member.url}/v3/auth/status`, { method: "POST", body: "{}" });
      assert.equal(await writes(token, member), isJwt);
    }
  };

  // A tab that the page opens has a copy of its login.
  const [copy] = await Promise.all([page.waitForEvent("popup"), page.evaluate(() => void globalThis.open("#/keys"))]);
  await copy.locator("#account", { hasText: "root" }).waitFor();
  const request = { method: "POST", headers: { authorization: first }, body: '{"create_request":{"key":"YQ=="}}' };
  const watch = (await fetch(`${leader.url}/v3/watch`, request)).body.pipeThrough(new TextDecoderStream()).getReader();
  assert.match((await watch.read()).value, /"created":true/);
  await click("Log out");
  await see(isJwt ? "Your token is a JWT, which cannot be ended." : "You are logged out.");
  await assertEnded(first);
  assert.match((await watch.read()).value, isJwt ? /"events"/ : /"canceled":true/);
  await watch.cancel();
  for (const tab of [page, copy]) {
    await loginOf(tab).waitFor();
    assert.equal(await tab.evaluate(() => sessionStorage.token), "");
  }
  await copy.close();

  const second = await logInAsRoot();
  await open("maintenance");
  page.removeAllListeners("request");
  await click("Open the leader's console");
  if (isJwt) await see("Your token is a JWT").then(() => click("Open the leader's console"));
  await page.waitForURL(`${leader.url}/**`);
  const third = await logInAsRoot();
  await click("Log out");
  await see(/You are logged out/);
  await page.goBack();
  await page.waitForURL(`${follower.url}/**`);
  await loginOf(page).waitFor();
  for (const token of [second, third]) await assertEnded(token);

  // One login opens both APIs, until v2 has its own users. The header then names both.
  await logInAsRoot();
  await open("v2");
  await see("Create one with");
  const headers = { authorization: `Basic ${base64("root:secret")}` };
  for (const [path, body] of [["users/root", '{"user":"root","password":"secret"}'], ["enable"]]) {
    assert.ok((await fetch(`${leader.url}/v2/auth/${path}`, { method: "PUT", headers, body })).ok);
  }
  await open("v2");
  await logIn("root", "secret");
  await page.locator("#account", { hasText: "root (v3), root (v2)" }).waitFor();
  await click("Log out");
  await see("This needs a user of the v2 API.");
  assert.equal(await page.locator("#account").innerText(), "Theme");
});

// Locks are told apart from each other and from ordinary keys, and the member says who may reach a key.

import assert from "node:assert/strict";
import { base64, call, follower, inBrowser, kvorumctl, put } from "./browser.js";

// The leases of the locks come after more than a page of others.
await Promise.all(Array.from({ length: 60 }, (_, at) => call("lease/grant", { ID: `${at + 1}`, TTL: 600 })));
await put("/other/plain", "no lease");
for (const [ID, name] of [
  [161, "/other/a"],
  [162, "/other/b"],
  [163, "/other/b"],
  [164, "/app/job"],
]) {
  await call("lease/grant", { ID, TTL: 600 });
  await put(`${name}/${ID.toString(16)}`, "", ID);
}

const headers = { authorization: `Basic ${base64("root:secret")}` };
async function v2Auth(path, body) {
  const response = await fetch(`${follower.url}/v2/auth/${path}`, {
    method: "PUT",
    body: JSON.stringify(body),
    headers,
  });
  assert.ok(response.ok, await response.text());
}

await inBrowser(async ({ page, open, click, see, row, type, logIn }) => {
  const locks = async () => {
    await see(/^Lock /);
    const texts = await page.locator(".card", { hasText: "Locks and elections" }).locator("h3, .badge").allInnerTexts();
    return texts.join(", ");
  };
  const others = "Lock /other/a, holds, Lock /other/b, holds, waits, place 1";
  await open("leases");
  assert.equal(await locks(), `Lock /app/job, holds, ${others}`);
  await open("leases?name=/other");
  assert.equal(await locks(), others);
  await open("leases?name=/other/a/");
  assert.equal(await locks(), "Lock /other/a, holds");
  await call("lease/grant", { ID: 165, TTL: 600 });
  await put("/other/a5", "", 165);
  await open("leases?id=a5");
  assert.equal(await locks(), "Lock /other, waits, place 1");
  await see("Its clients wait for the older key /other/plain");

  kvorumctl("user", "add", "root:secret");
  kvorumctl("user", "grant-role", "root", "root");
  kvorumctl("user", "setup", "ana:word", "--prefix=/app/");
  kvorumctl("auth", "enable");
  await open("leases");
  await logIn("ana", "word");
  assert.equal(await locks(), "Lock /app/job, holds");
  await see("1 lease");
  await see("You see only leases that have keys");

  const check = async (label, action, text, answer) => {
    await type(label, text);
    await click(action);
    await row(new RegExp(`^ana.*${answer}$`));
  };
  await open("access");
  await check("Or this v2 path?", "Check the path", "app/a", "yesyes");
  await check("Who may read or write this key?", "Check", "app/a", "nono");

  await v2Auth("users/root", { user: "root", password: "secret" });
  await v2Auth("roles/app", { role: "app", permissions: { kv: { read: ["/app/*"], write: [] } } });
  await v2Auth("users/ana", { user: "ana", password: "word", roles: ["app"] });
  await v2Auth("enable");
  await open("access?api=v2");
  await logIn("root", "secret");
  await check("Who may read or write this key?", "Check", "app/a", "yesno");
  await check("Who may read or write this key?", "Check", "/app/../secret/pw", "nono");
});

// What must not mislead: sizes, keys that had a lease, large deletions, and the cause of a v2 refusal.

import assert from "node:assert/strict";
import { base64, call, follower, inBrowser, pair, put, putMany } from "./browser.js";

// The large prefix begins with small keys, lies behind more groups than a page shows, and spans several of the member's pages.
await putMany("a", 120, "x");
await putMany("zeta/first/", 20, "x");
for (let at = 0; at < 20; at++) await put(`zeta/last/${at}`, "x".repeat(1 << 20));
for (let at = 0; at < 4; at++) await put("rewritten/key", "x".repeat(1 << 19));
for (const ID of ["26", "27"]) {
  await call("lease/grant", { ID, TTL: 600 });
  await put(`leader/${ID}`, "node-1", ID);
}
await call("kv/deleterange", { key: base64("leader/26") });
await call("lease/revoke", { ID: "27" });

const v2 = async (path, body) => {
  const response = await fetch(`${follower.url}/v2/${path}`, { method: "PUT", body: JSON.stringify(body), headers });
  assert.ok(response.ok, await response.text());
};
const headers = { authorization: `Basic ${base64("root:secret")}` };

await inBrowser(async ({ page, open, click, confirm, see, row, type, logIn }) => {
  await open("maintenance");
  await see("161 keys: 20.5 MiB live, and 1.5 MiB of history.");
  const rows = await page.locator("tbody tr").allInnerTexts();
  assert.match(rows[0], /^zeta\/\s+40 keys\s+20 MiB\s+0 B/);
  assert.match(rows[1], /^rewritten\/\s+1 key\s+512 KiB\s+1.5 MiB/);
  assert.match(rows[2], /^leader\/\s+deleted\s+0 B\s+48 B/);
  assert.match(rows.at(-1), /^All smaller ones\s+73 keys/);
  await click("zeta/");
  await row(/zeta\/last\/\s*20 keys/);

  await open("history?key=leader/26");
  await click("Restore");
  await see("The key gets its lease 1a back");
  await confirm("Restore");
  await see(/^current$/);
  assert.equal((await pair("leader/26")).lease, "26");
  await open("history?key=leader/27");
  await click("Restore");
  await see("The lease of this key has ended");
  await confirm("Restore");
  await see(/^current$/);
  assert.equal((await call("lease/timetolive", { ID: (await pair("leader/27")).lease })).grantedTTL, "60");

  // Neither does a key lose its lease by being overwritten, or by being deleted during an edit.
  await open("key?new=1&key=leader/26");
  await type("Value", "node-2");
  await click("Save");
  await click("Save over their change");
  await click("Edit");
  assert.equal((await pair("leader/26")).lease, "26");
  await type("Value", "node-3");
  await call("kv/deleterange", { key: base64("leader/26") });
  await click("Save");
  await click("Save over their change");
  await confirm("Create");
  await page.locator("pre", { hasText: "node-3" }).waitFor();
  assert.equal((await pair("leader/26")).lease, "26");

  await open("keys?prefix=a");
  await click("Delete prefix");
  await confirm("Delete 120 keys");
  await see("Nothing was deleted: type “a” first.");
  await type("Confirmation", "a");
  await put("a-late", "");
  await confirm("Delete 120 keys");
  await see("somebody writes to these keys");
  assert.ok(await pair("a0"));
  await page.getByLabel("Also delete keys that are written meanwhile").check();
  await confirm("Delete 120 keys");
  await see("No key begins with this prefix.");

  await v2("auth/users/root", { user: "root", password: "secret" });
  await v2("auth/roles/team", { role: "team", permissions: { kv: { read: ["/team/*"], write: [] } } });
  await v2("auth/users/ana", { user: "ana", password: "word", roles: ["team"] });
  await v2("auth/enable");
  await v2("auth/roles/guest", { role: "guest", revoke: { kv: { read: ["/*"], write: ["/*"] } } });
  await fetch(`${follower.url}/v2/keys/team/plan?value=draft`, { method: "PUT", headers });
  await open("v2");
  await logIn("ana", "wrong");
  await see("No v2 user has this name and password.");
  await logIn("ana", "word");
  await see("Your login is valid, but your roles do not permit this path.");
  await type("Path or prefix", "/team/plan");
  await click("Show");
  await click("Edit");
  await type("Value", "final");
  await click("Save");
  await see("Your v2 roles do not allow this");
});

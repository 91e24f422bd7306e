// Pages of keys, v2, locks, a snapshot, and moving the leader.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { base64, call, follower, inBrowser, leader, put } from "./browser.js";

await Promise.all(Array.from({ length: 120 }, (_, at) => put(`many/${at < 60 ? `big/${at}` : `key-${at}`}`, "x")));
for (const ID of ["26", "27"]) {
  await call("lease/grant", { ID, TTL: 600 });
  await call("kv/put", { key: base64(`jobs/${Number(ID).toString(16)}`), lease: ID });
}

await inBrowser(async ({ page, open, click, confirm, see, type, downloaded }) => {
  await open("keys?prefix=many/");
  await see("60 keys");
  assert.equal(await page.locator("tbody tr").count(), 50);
  await click("Show more");
  await see("key-99");
  assert.equal(await page.locator("tbody tr").count(), 61);

  await open("leases");
  await page.locator("tr", { hasText: "holds1a" }).waitFor();
  await page.locator("tr", { hasText: "waits, place 11b" }).waitFor();

  await open("v2");
  await click("New key");
  await type("Key", "/dir/<b>&?ä");
  await type("Value", "a&b");
  await click("Save");
  await click("dir/");
  await click("<b>&?ä");
  await click("Edit");
  await type("Value", "mine");
  const url = `${follower.url}/v2/keys/dir/${encodeURIComponent("<b>&?ä")}`;
  await fetch(url, { method: "PUT", body: new URLSearchParams({ value: "theirs" }) });
  await click("Save");
  await see("- theirs");
  await click("Cancel");
  await confirm("Discard");
  await open("v2?prefix=/dir/");
  await click("Delete");
  await see("Delete 1 key?");
  await confirm("Delete");
  await see("Create one with");
  await open("live?api=v2");
  await see("watching");
  await fetch(url, { method: "PUT", body: new URLSearchParams({ value: "live value" }) });
  await see("live value");

  await open("maintenance");
  const file = await downloaded(() => click("Download a snapshot"));
  assert.deepEqual(createHash("sha256").update(file.subarray(0, -32)).digest(), file.subarray(-32));
  const withoutLastLine = (text) => text.slice(0, text.lastIndexOf("\n", text.length - 2) + 1);
  const cut = async (route) => route.fulfill({ body: withoutLastLine(await (await route.fetch()).text()) });
  await page.route("**/maintenance/snapshot", cut);
  await click("Download a snapshot");
  await see("The snapshot has ended too early");
  page.removeAllListeners("request");
  await click("Open the leader's console");
  await page.waitForURL(`${leader.url}/**`);
  const target = await page.getByLabel("Hand over to").inputValue();
  await click("Move the leader");
  await see("Open the leader's console");
  assert.equal((await call("maintenance/status", {}, leader.url)).leader, target);
});

// What a page shows is current, long lists keep their place, and refusals can be understood. Then members stop.

import assert from "node:assert/strict";
import { call, follower, inBrowser, leader, members, put, putMany, v2, v2Many } from "./browser.js";

await putMany("queue/", 170, "x");
await v2Many("/queue/", 170);
await put("odd/ ", "x");
await call("lease/grant", { ID: "26", TTL: 600 });
await put("lock/1a", "", "26");

await inBrowser(async ({ page, open, click, confirm, see, stat, row, type, input, downloaded }) => {
  for (const [view, write] of [
    ["keys", put],
    ["v2", (key, value) => v2(key, { value })],
  ]) {
    await open(`${view}?prefix=/late/`);
    await see("No keys");
    await write("/late/key", "x");
    await click("Show");
    await row("key");
  }

  for (const [route, name, last] of [
    ["keys?prefix=queue/", "38", "99"],
    ["v2?prefix=/queue/", "1140", "1169"],
  ]) {
    await open(route);
    await see("170 keys");
    for (const rows of [100, 150]) {
      await click("Show more");
      await page
        .locator("tbody tr")
        .nth(rows - 1)
        .waitFor();
    }
    await click(name);
    await stat("Size");
    await page.goBack();
    await row(name);
    assert.equal(await page.locator("tbody tr").count(), 150);
    const { y } = await page.getByRole("link", { name, exact: true }).boundingBox();
    assert.ok(y >= 0 && y < page.viewportSize().height, `the row is at ${y}`);
    await click("Show from the end");
    await page.locator("tbody tr:first-child td:first-child", { hasText: new RegExp(`^${last}$`) }).waitFor();
    await click("Show more");
    await page.locator("tbody tr").nth(99).waitFor();
    assert.equal(new Set(await page.locator("tbody td:first-child").allInnerTexts()).size, 100);
  }

  await open("keys?prefix=odd/");
  await click("\\x20");
  await click("Edit");
  await input("Or load a file").setInputFiles({
    name: "f",
    mimeType: "text/plain",
    buffer: Buffer.alloc(3 << 20, "x"),
  });
  await see("Loaded");
  await click("Save");
  await see("the value is too large. With its key, it must fit into a request of 1.5 MiB.");
  await click("Delete");
  await confirm("Delete");
  await see("No key begins with this prefix.");

  await open("v2?prefix=/late/key/below");
  await see("A part of this path is a file");
  await type("Path or prefix", "/late/");
  await click("Show");
  await row("key");

  /** Holds back the requests for a path, until the function that it returns is called. */
  const hold = async (path) => {
    const { promise: released, resolve: release } = Promise.withResolvers();
    await page.route(`**/${path}`, (route) => released.then(() => route.continue()), { times: 1 });
    return release;
  };
  await open("maintenance");
  await type("Revisions to keep", "1");
  await click("Compact");
  const compact = await hold("kv/compaction");
  await confirm("Compact");
  await page.getByRole("button", { name: "Cancel", disabled: true }).waitFor();
  compact();
  await see(/The history before revision \d+ is discarded\./);

  const send = await hold("maintenance/snapshot");
  await click("Download a snapshot");
  await click("queue/");
  await row("queue/100");
  assert.ok((await downloaded(send)).includes("lock/1a"));

  await open("leases");
  await row("holds1a");
  await call("lease/grant", { ID: "27", TTL: 600 });
  await see("2 leases");

  const third = members.find((member) => member !== leader && member !== follower);
  process.kill(third.pid, "SIGKILL");
  page.removeAllListeners("request");
  await page.goto(`${leader.url}/ui/#/maintenance`);
  await see("Move the leader");
  assert.equal(await page.getByRole("option").count(), 1);

  await open("cluster");
  await see("2 of 3 voters reached");
  process.kill(leader.pid, "SIGSTOP");
  await page.locator(".badge.bad", { hasText: "1 of 3 voters reached" }).waitFor();
  await see("This member has no leader");
  await open("leases");
  await row(/1a\s*unknown/);
  await row("holds1a");
  await open("access");
  await see("No users");
  await open("v2?prefix=/late/");
  await row("key");
  await open("cluster");
  await see("voters reached");
  for (const { pid } of [leader, follower]) process.kill(pid, "SIGKILL");
  await stat("Fault toleranceUnknown");
});

// A hidden v2 queue is found, paged through and deleted, and no request lists all of it.

import assert from "node:assert/strict";
import { follower, inBrowser } from "./browser.js";

const queue = `${follower.url}/v2/keys/_fleet/jobs`;
const add = (at) => fetch(`${queue}/${encodeURIComponent(`ä+&${1000 + at}`)}?value=job`, { method: "PUT" });
await Promise.all(Array.from({ length: 120 }, (_, at) => add(at)));

await inBrowser(async ({ page, open, click, confirm, row, see, type }) => {
  const reads = [];
  page.on("request", (one) => one.method() === "GET" && one.url().includes("/v2/keys") && reads.push(one.url()));
  const endsWith = async (name, count) => {
    await row(name);
    assert.equal(await page.locator("tbody tr").count(), count);
  };
  await open(`v2?prefix=${encodeURIComponent("/_fleet/jobs/ä+&107")}`);
  await endsWith("1079", 10);
  await open("maintenance");
  await click("/_fleet/");
  await row("/_fleet/jobs/");
  await click("120 keys");
  await endsWith("1049", 50);
  await click("Show more");
  await endsWith("1099", 100);
  await click("Show more");
  await endsWith("1119", 120);
  await click("Delete");
  await see("Delete 120 keys?");
  await type("Confirmation", "/_fleet/jobs/");
  await confirm("Delete");
  await see("Create one with");
  assert.equal((await fetch(queue)).status, 404);
  assert.deepEqual(
    reads.filter((url) => !url.includes("limit=50") || url.includes("recursive")),
    [],
  );
});

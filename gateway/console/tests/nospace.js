// The way out of NOSPACE, when the history of one key has filled the database.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { call, get, inBrowser, put } from "./browser.js";

await assert.rejects(async () => {
  for (let count = 0; count < 1000; count++) await put("large", randomBytes(100_000));
}, /database space exceeded/);

await inBrowser(async ({ page, click, confirm, see }) => {
  await click("Resolve");
  await see("the cluster refuses writes");
  // First, because the step is gone as soon as the member has reclaimed the compacted history by itself.
  await Promise.all([page.waitForResponse("**/defragment"), click("Defragment")]);
  await page.locator('[aria-busy="true"]').waitFor({ state: "detached" });
  await click("Compact");
  await confirm("Compact");
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await call("maintenance/defragment", {});
  await page.reload();
  await see("This member has room, and needs no compaction.");
  assert.equal(await page.getByRole("button", { name: "Defragment" }).count(), 0);
  // The other members raise the alarm again until they have reclaimed their space.
  while (!(await put("again", "works").catch(() => false))) {
    await page.reload();
    await see("Space by prefix");
    const disarm = page.getByRole("button", { name: "Disarm the alarm" });
    if (await disarm.count()) await Promise.all([page.waitForResponse("**/status"), disarm.click()]);
    await page.locator('[aria-busy="true"]').waitFor({ state: "detached" });
  }
  assert.ok(Number((await call("maintenance/status", {})).dbSize) < 1_000_000);
  assert.equal((await get("large")).length, 100_000);
});

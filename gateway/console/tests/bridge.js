// Through the bridge, an edit leaves a key on the lease that a client of v3 renews, and a long directory shows its length.

import assert from "node:assert/strict";
import { call, inBrowser, pair, put, putMany } from "./browser.js";

await call("lease/grant", { ID: "26", TTL: 600 });
await put("/v2/service", "old", "26");
await putMany("/v2/queue/", 60, "x");

await inBrowser(async ({ page, open, click, see, type }) => {
  await open("v2?prefix=/service");
  await click("Edit");
  await type("Value", "new");
  await click("Save");
  await page.locator("pre", { hasText: "new" }).waitFor();
  assert.equal((await pair("/v2/service")).lease, "26");
  await open("v2?prefix=/service/below");
  await see("A part of this path is a file");
  await open("v2?prefix=/queue/");
  await see("v3 has 60 keys below this directory.");
});

// The sites: a switchover that waits for m3, its reversal, and a standby that stops answering.

import assert from "node:assert/strict";
import { call, follower, inBrowser, leader } from "./browser.js";

await inBrowser(async ({ page, open, row }) => {
  const stat = (hasText) => page.locator(".stat", { hasText }).waitFor();
  await open("cluster");
  await stat(/Active site\s*west\s*switchover in progress/);
  await stat(/Failover to west\s*[\d.]+ m?s/);
  await row(/m1.*east\s*leader/);
  await row(/m2\s*west\s*learner/);

  await call("site/promote", { site: "east" }, leader.url);
  await stat(/Active site\s*east$/);
  await stat(/Failover to west\s*[\d.]+ m?s\s*of writes would be lost/);
  await row(/m2\s*west\s*standby\s*up/);
  await row(/m3\s*west\s*standby\s*no contact/);
  assert.equal(await page.getByText("Failover to east").count(), 0);

  process.kill(follower.pid, "SIGKILL");
  await stat(/Failover to west\s*Unknown/);
  await stat(/1 of 1 voters reached/);
}, leader.url);

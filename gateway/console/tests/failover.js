// Live events across a pause and the death of the leader, then the states without a leader and without a member.

import assert from "node:assert/strict";
import { follower, inBrowser, leader, members, put } from "./browser.js";

await inBrowser(async ({ page, open, click, see }) => {
  await open("live?prefix=events/");
  await see("watching");
  await put("events/before", "");
  await see("events/before");
  await click("Pause");
  await put("events/paused", "");
  await click("Resume");
  process.kill(leader.pid, "SIGKILL");
  for (let isWritten = false; !isWritten;) isWritten = await put("events/after", "").catch(() => false);
  await see("events/after");
  const keys = await page.locator("tbody td:nth-child(3)").allInnerTexts();
  assert.deepEqual(keys.slice(-3), ["events/after", "events/paused", "events/before"]);

  await open("cluster");
  await see("None may fail");
  await see("no contact");
  process.kill(members.find((member) => member !== leader && member !== follower).pid, "SIGKILL");
  await see("This member has no leader");
  await see("No majority");
  await open("keys?prefix=events/");
  await see("3 keys");
  process.kill(follower.pid, "SIGKILL");
  await see("This member does not answer");
  await click("Leases");
  await see("Disconnected");
});

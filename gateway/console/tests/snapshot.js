// A member without a quorum gives a snapshot only after a question, and the page then warns.

import assert from "node:assert/strict";
import { follower, inBrowser, members, put } from "./browser.js";

const WARNING = "This snapshot has only what this member had";

await inBrowser(async ({ page, open, click, confirm, see, downloaded }) => {
  await put("order-4711", "paid");
  await open("maintenance");
  assert.ok((await downloaded(() => click("Download a snapshot"))).includes("order-4711"));
  assert.equal(await page.getByText(WARNING).count(), 0);

  for (const { pid } of members.filter((member) => member !== follower)) process.kill(pid, "SIGKILL");
  await see("This member has no leader");
  await open("maintenance");
  await click("Download a snapshot");
  await see("because it has no quorum");
  assert.ok((await downloaded(() => confirm("Download anyway"))).includes("order-4711"));
  await see(WARNING);
});

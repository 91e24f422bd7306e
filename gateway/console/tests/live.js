// Live follows a quiet prefix across a pause and a lost connection, while the rest of the history goes. A real loss is a row.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { call, follower, inBrowser, put, putMany, v2, v2Many } from "./browser.js";

/** Stands between the browser and the member. `received` has what the member has sent. */
const link = { isUp: true, sockets: new Set(), received: "" };
const relay = createServer((browser) => {
  if (!link.isUp) return browser.destroy();
  const member = connect(new URL(follower.url).port, "127.0.0.1");
  member.on("data", (bytes) => (link.received = link.received.slice(-100_000) + bytes));
  browser.pipe(member).pipe(browser);
  for (const socket of [browser, member]) link.sockets.add(socket.on("error", () => {}));
});
await once(relay.listen(0, "127.0.0.1").unref(), "listening");

const revision = async () => (await call("kv/range", { key: "AA==" })).header.revision;
const index = async () => (await fetch(`${follower.url}/v2/keys/quiet`)).headers.get("x-etcd-index");

/** Makes all earlier changes leave the history of both APIs. */
async function dropHistory(isV2) {
  if (isV2) await v2Many("/other/", 1100);
  await putMany("other/", 200, "x");
  await call("kv/compaction", { revision: await revision() });
}

const APIS = [
  {
    route: "live?prefix=/jobs/web",
    write: (name) => put(name, "v3"),
    progress: async () => `"revision":"${await revision()}"`,
  },
  {
    route: "live?api=v2&prefix=/jobs/web",
    write: (name) => v2(name, { value: "v2" }),
    progress: async () => `{"progress":${await index()}}`,
  },
];

await inBrowser(async ({ page, open, click, see, row }) => {
  const whileAway = async (work) => {
    link.isUp = false;
    for (const socket of link.sockets) socket.end();
    await see("reconnecting");
    await work();
    link.isUp = true;
  };
  for (const { route, write, progress } of APIS) {
    const isV2 = route.includes("v2");
    await open(route);
    await see("watching");
    await write("/jobs/db-1");
    await write("/jobs/web-1");
    await row("/jobs/web-1");
    await click("Pause");
    await write("/jobs/web-2");
    await dropHistory(isV2);
    await click("Resume");
    await row("/jobs/web-2");

    const line = await progress();
    for (link.received = isV2 ? link.received : ""; !link.received.includes(line);) await sleep(50);
    await whileAway(() => write("/jobs/web-3"));
    await row("/jobs/web-3");
    await whileAway(async () => {
      await write("/jobs/web-lost");
      await dropHistory(isV2);
      await write("/jobs/web-4");
    });
    await row("/jobs/web-4");
    const rows = await page.locator("tbody td:nth-child(3)").allInnerTexts();
    assert.deepEqual(
      rows.map((text) => (/may be missing/.test(text) ? "gap" : text)),
      ["/jobs/web-4", "gap", "/jobs/web-3", "/jobs/web-2", "/jobs/web-1"],
    );
  }
}, `http://127.0.0.1:${relay.address().port}`);
for (const socket of link.sockets) socket.destroy();

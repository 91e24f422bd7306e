// Saving changes only what the user has changed, every conflict shows what would change, and v2 has directories.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { follower, get, inBrowser, put, v2 } from "./browser.js";

const [LEASE, DAY] = ["/coreos.com/network/subnets/10.5.1.0-24", 86400];
const ATTRIBUTES = '{"PublicIP":"127.0.0.1"}';
const TTL = "Time to live in seconds";

/** Flannel takes its lease, or renews it, when it starts. */
async function renew() {
  if (!process.env.FLANNELD) return v2(LEASE, { value: ATTRIBUTES, ttl: DAY });
  const flags = [`--etcd-endpoints=${follower.url}`, "--iface=127.0.0.1", "--subnet-file=./subnet.env"];
  const flanneld = spawn(process.env.FLANNELD, flags, { stdio: "ignore", timeout: 60_000 });
  const exit = once(flanneld, "exit");
  while (!((await v2(LEASE))?.ttl > DAY - 100) && !flanneld.killed && flanneld.exitCode === null) await sleep(50);
  flanneld.kill("SIGKILL");
  await exit;
}

const network = { Network: "10.5.0.0/16", SubnetMin: "10.5.1.0", SubnetMax: "10.5.1.0", Backend: { Type: "alloc" } };
await v2("/coreos.com/network/config", { value: JSON.stringify(network) });
await renew();
await v2(LEASE, { value: (await v2(LEASE)).value, ttl: 100 });

await inBrowser(async ({ page, open, click, confirm, see, stat, row, type }) => {
  const saved = (text) => page.locator("pre", { hasText: text }).waitFor();
  await open(`v2?prefix=${LEASE}`);
  await click("Edit");
  await type("Value", '{"PublicIP":"127.0.0.1","Note":"edited"}');
  await renew();
  await click("Save");
  await see("Time to live: 24 h, which stays.");
  await click("Save over their change");
  await saved("edited");
  assert.ok((await v2(LEASE)).ttl > DAY - 100);

  // The time for which the page is open does not prolong the key.
  await v2("/short", { value: "old", ttl: 100 });
  await open("v2?prefix=/short");
  await click("Edit");
  await type("Value", "new");
  while ((await v2("/short")).ttl > 96) await sleep(100);
  await click("Save");
  await saved("new");
  assert.ok((await v2("/short")).ttl <= 96);

  // Neither does a new time to live bring back an old value.
  await click("Edit");
  await type(TTL, "3600");
  await v2("/short", { value: "theirs" });
  await click("Save");
  await see("The value is the same.");
  await see("Time to live: from none to 60 min.");
  await click("Save over their change");
  await stat("Time to live60 min");
  assert.equal((await v2("/short")).value, "theirs");

  await click("Edit");
  await type("Value", "a draft");
  await click("Delete");
  await v2("/short", { value: "important", ttl: 600 });
  await confirm("Delete");
  await see("- important");
  await see("Its time to live is 10 min.");
  assert.ok(await v2("/short"));
  await confirm("Delete anyway");
  await row("coreos.com/");
  assert.equal(await v2("/short"), undefined);

  for (const value of ["first", "second"]) await put("key", value);
  await open("history?key=key");
  await click("Restore");
  await put("key", "third");
  await confirm("Restore");
  await see("- third");
  await confirm("Restore anyway");
  await see("version 4");
  await open("key?key=key");
  await click("Delete");
  await put("key", "fourth");
  await confirm("Delete");
  await see("- fourth");
  await confirm("Cancel");
  await saved("fourth");
  assert.equal(`${await get("key")}`, "fourth");

  // v2 does not show bytes that are not UTF-8, so no edit may write back what it shows.
  const binary = `${follower.url}/v2/keys/binary?value=a%FFb`;
  await fetch(binary, { method: "PUT" });
  await open("v2?prefix=/binary");
  await click("Edit");
  await type(TTL, "900");
  await click("Save");
  await stat("Time to live15 min");
  await click("Edit");
  await type("Value", "a\ufffdc");
  await click("Save");
  await see("the stored value has bytes that are not UTF-8");
  assert.ok((await fetch(`${binary}&prevValue=a%FFb`, { method: "PUT" })).ok);
  await click("Cancel");
  await confirm("Discard");

  await open("v2");
  await click("New key");
  await type("Key", "/mydir/");
  await type(TTL, "600");
  await click("Save");
  await stat("Time to live10 min");
  assert.equal((await v2("/mydir")).dir, true);
  await click("New key");
  await type("Key", "/mydir");
  await type("Value", "inside");
  await click("Save");
  await see("/mydir is a directory.");
  await type("Key", "/mydir/file");
  await click("Save");
  await saved("inside");
  await stat("Time to live10 minIt expires with /mydir/");
  await click("/mydir/");
  await click("Change the time to live");
  await type(TTL, "");
  await confirm("Save");
  await stat("Time to liveNone");
  assert.equal((await v2("/mydir")).ttl, undefined);
  assert.equal((await v2("/mydir/file")).value, "inside");
});

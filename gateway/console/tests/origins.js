// What a page can do with a member that has default settings: one of another origin, and one whose name leads to the member.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { follower, get, inBrowser } from "./browser.js";

const site = createServer((_, response) => response.setHeader("Content-Type", "text/html").end("<p>Another site"));
await once(site.listen(process.env.FREE_PORT, "127.0.0.1").unref(), "listening");
await fetch(`${follower.url}/v2/keys/secret?value=hunter2`, { method: "PUT" });

/** Runs in a page. Writes one key in each way, and returns what it could read. */
async function attack([member, name]) {
  const put = (way) => JSON.stringify({ key: btoa(`${name}-${way}`), value: btoa("written") });
  const text = (path, options) =>
    fetch(member + path, options).then(
      (response) => response.text(),
      () => "",
    );
  await text("/v3/kv/put", { method: "POST", body: put("simple"), mode: "no-cors" });
  await text("/v3/kv/put", { method: "POST", body: put("json"), headers: { "Content-Type": "application/json" } });
  await text("/ui/api/v3/kv/put", { method: "POST", body: put("console"), headers: { "X-Kvorum-Console": "1" } });
  await new Promise((done) => {
    const socket = new WebSocket(`${member.replace("http", "ws")}/v3/kv/put`);
    Object.assign(socket, { onopen: () => socket.send(put("socket")), onmessage: done, onclose: done });
  });
  document.body.innerHTML = `<iframe name=result></iframe>
    <form method=POST target=result action="${member}/v2/keys/${name}"><input name=value value=written></form>`;
  await new Promise((done) => {
    document.querySelector("iframe").onload = done;
    document.querySelector("form").submit();
  });
  return text("/v2/keys/secret");
}

await inBrowser(async ({ page }) => {
  const rebound = follower.url.replace("127.0.0.1", "rebound.test");
  for (const [name, origin, member] of [
    ["other-site", `http://other.test:${process.env.FREE_PORT}`, follower.url],
    ["other-port", `http://127.0.0.1:${process.env.FREE_PORT}`, follower.url],
    ["rebound", rebound, rebound],
    ["own", follower.url, follower.url],
  ]) {
    const tab = await page.context().newPage();
    // Whatever the member answers here becomes a page of that origin.
    await tab.goto(`${origin}/version`);
    const isAllowed = name === "own";
    assert.equal((await tab.evaluate(attack, [member, name])).includes("hunter2"), isAllowed, name);
    for (const way of ["simple", "json", "console", "socket"])
      assert.equal(Boolean(await get(`${name}-${way}`)), isAllowed, `${name}-${way}`);
    assert.equal((await fetch(`${follower.url}/v2/keys/${name}?quorum=true`)).ok, isAllowed, `${name}-form`);
    await tab.close();
  }
});

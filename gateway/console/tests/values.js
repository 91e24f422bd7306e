// Reading and editing values: JSON, hex, large ones, drafts, previews, finding and exporting.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { base64, call, get, inBrowser, kvorumctl, pair, put, putMany } from "./browser.js";

const BINARY = Buffer.from("\xff\x00readable\x01", "latin1");
const LARGE = JSON.stringify(Array.from({ length: 60_000 }, (_, at) => ({ at, word: "abc" })));
const SECRET = '{"apiVersion":"v1","data":{"word":"aHVzaA=="},"kind":"Secret"}';
await put("app/config", '{"ttl":30,"big":12345678901234567890}');
await put("app/binary", BINARY);
await put("app/large", LARGE);
await put("app/db-password", "hush");
await put("app/member", '{"url":"postgres://admin:hush@db/"}');
await put("app/object", SECRET);
await put(BINARY, randomBytes(70));
await call("lease/grant", { ID: "26", TTL: 600 });
await put("app/leased", "\ufeffü\u2028\x1b\n", "26");
await putMany("many/", 3000, "hay");
await put("many/2999", "hay and a needle");

await inBrowser(async ({ page, open, click, confirm, see, row, type, input, downloaded }) => {
  await open("keys?prefix=app/");
  await row(/config\s*\{"ttl":30/);
  for (const name of ["db-password", "member", "object"]) await row(new RegExp(`${name}\\s*hidden`));
  await click("object");
  await see("The data of this Secret is hidden.");
  await click("Edit");
  await see("Edit a Kubernetes object?");
  assert.doesNotMatch(await page.content(), /aHVzaA|hush/);
  await confirm("Cancel");
  await click("Show the secret");
  await see("aHVzaA==");

  await open("key?key=app/binary");
  await see(/ff 00 72 .* \.\.readable\./);
  assert.deepEqual(await downloaded(() => click("Download")), BINARY);

  await open("key?key=app/config");
  await page.locator("pre .name", { hasText: '"ttl":' }).waitFor();
  await click("Edit");
  const indented = await input("Value").inputValue();
  await type("Value", `${indented}\n`);
  await click("Save");
  await see("nothing was written");
  await type("Value", indented.replace("30,", "40"));
  await see("Not valid JSON");
  await click("Save");
  await see("Save invalid JSON?");
  await confirm("Cancel");
  assert.equal((await pair("app/config")).version, "1");
  await type("Value", indented.replace("30", "40"));
  for (const leave of ["Cancel", "Leases"]) {
    await click(leave);
    await see("Discard your changes?");
    await confirm("Cancel");
    await page.getByRole("dialog").waitFor({ state: "detached" });
  }
  await click("Edit");
  assert.match(page.url(), /key=app\/config$/);
  await click("Save");
  await page.locator("pre", { hasText: '"ttl": 40' }).waitFor();
  assert.equal(`${await get("app/config")}`, '{"ttl":40,"big":12345678901234567890}');
  await click("Edit");
  await type("Value", "given up");
  await input("Or load a file").setInputFiles({ name: "f", mimeType: "text/plain", buffer: Buffer.from("file") });
  await confirm("Cancel");
  assert.equal(await input("Value").inputValue(), "given up");
  await click("Leases");
  await confirm("Discard");
  await see("Locks and elections");

  // Only a part of a large value is in the page, in each format and in its history.
  const isSmallPage = async () => assert.ok((await page.innerText("main")).length < 200_000);
  await open("key?key=app/large");
  for (const format of ["Text", "Hex", "JSON"]) {
    await click(format);
    await see(/Show more \(\d % shown\)/);
    await isSmallPage();
  }
  await click("Edit");
  await see("is too much to edit here");
  const changed = LARGE.replace('"at":50000', '"at":-1');
  await input("Or load a file").setInputFiles({ name: "f", mimeType: "text/plain", buffer: Buffer.from(changed) });
  await see("Loaded");
  await click("Save");
  await page.locator(".stat", { hasText: "Version2" }).waitFor();
  assert.equal(`${await get("app/large")}`, changed);
  await click("History");
  await page.locator("ins", { hasText: '"at": -1' }).waitFor();
  await isSmallPage();

  await open("keys?prefix=many/");
  await click("Find");
  await type("Text", "needle");
  await click("Find");
  await see("1 found in all 3,000 keys");
  await row(/many\/2999\s*hay and a needle/);
  await open("find?prefix=many/&text=many/1");
  await see("50 found in 51 of 3,000 keys");
  await page.route("**/kv/range", () => {});
  await click("Search on");
  await click("Stop");
  await page.unroute("**/kv/range");
  await click("Search on");
  await see("100 found in 101 of 3,000 keys");

  await open("keys");
  await click("Export");
  const file = await downloaded(() => confirm("Export"));
  const lines = (text) => `${text}`.trim().split("\n").slice(0, -1).map(JSON.parse);
  kvorumctl("export", "--api=v3", "expected.jsonl");
  assert.deepEqual(lines(file), lines(readFileSync("expected.jsonl")));
  await call("kv/deleterange", { key: base64("\0"), range_end: base64("\0") });
  writeFileSync("export.jsonl", file);
  kvorumctl("import", "export.jsonl");
  assert.deepEqual(await get("app/binary"), BINARY);
});

// Behind real nginx with its defaults, over plain http and below a path, with users. And what another site can do there.

import assert from "node:assert/strict";
import { execSync, spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { base64, follower, inBrowser, kvorumctl } from "./browser.js";

const PASSWORD = `a"b\\c'$d`;
const port = process.env.FREE_PORT;
const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${kind};`);
writeFileSync("users", "gate:{PLAIN}keeper\n");
writeFileSync(
  "nginx.conf",
  `daemon off; master_process off; pid pid; events {}
  http { access_log off; ${temporary.join(" ")}
    upstream members { server ${new URL(follower.url).host}; }
    server { listen 127.0.0.1:${port};
      location /kv/ { proxy_pass ${follower.url}/; }
      location /upstream/ { proxy_pass http://members/; }
      location /same-host/ { proxy_pass ${follower.url}/; proxy_set_header Host $host; }
      location = /gated/ { return 302 ui/; absolute_redirect off; }
      location /gated/ui/ { proxy_pass ${follower.url}/ui/; auth_basic gate; auth_basic_user_file users; }
      location /gated/ { return 404; }
      location /other/ { default_type text/html; return 200 "<p>Another site"; }
      location /closed/ { return 403; }
    }
  }`,
);
const nginx = spawn("/usr/sbin/nginx", ["-p", process.cwd(), "-c", "nginx.conf", "-e", "stderr"], { stdio: "inherit" });
process.on("exit", () => nginx.kill("SIGKILL"));
nginx.unref();
while (!(await fetch(`http://127.0.0.1:${port}/kv/version`).catch(() => false))) assert.equal(nginx.exitCode, null);

const env = { PATH: process.env.PATH, PASSWORD, PROXY_LOGIN: "gate:keeper" };
const local = (command, options = "") =>
  command.replaceAll("curl ", `curl --resolve console.test:${port}:127.0.0.1 ${options} `);
const root = (...words) => kvorumctl(`--user=root:${PASSWORD}`, ...words);

// Without users, and with a Host that is not the member's.
for (const path of ["upstream", "same-host"])
  await inBrowser(({ see }) => see("1 more may fail"), `http://console.test:${port}/${path}`);

await inBrowser(async ({ page, open, click, confirm, see, row, type, input, logIn, command, downloaded }) => {
  await see("1 more may fail");
  kvorumctl("put", "key-1", "first");

  // Neither a form's request nor one with the console's header gets through from another site.
  const other = await page.context().newPage();
  await other.goto(`http://other.test:${port}/other/`);
  const forge = async ([url, body]) => {
    await fetch(url, { method: "POST", body, mode: "no-cors" });
    return fetch(url, { method: "POST", body, headers: { "X-Kvorum-Console": "1" } }).catch(() => "refused");
  };
  const deletion = [
    `http://console.test:${port}/kv/ui/api/v3/kv/deleterange`,
    JSON.stringify({ key: base64("key-1") }),
  ];
  assert.equal(await other.evaluate(forge, deletion), "refused");
  await other.close();
  assert.match(kvorumctl("get", "key-1"), /first/);

  await open("live?prefix=key-");
  await see("watching");
  kvorumctl("put", "key-1", "second");
  await row(/key-1\s*second/);
  await open("maintenance");
  assert.ok((await downloaded(() => click("Download a snapshot"))).length > 4096);

  await open("key?key=key-1");
  await click("Edit");
  await input("Or load a file").setInputFiles({
    name: "f",
    mimeType: "text/plain",
    buffer: Buffer.alloc(1_200_000, "x"),
  });
  await see("Loaded");
  await click("Save");
  await see("The proxy in front of the member answers 413");
  await click("Cancel");
  await confirm("Discard");

  const closed = (route) => route.continue({ url: `http://console.test:${port}/closed/` });
  await page.route("**/kv/range", closed);
  await open("keys");
  await see("The proxy in front of the member answers 403 Forbidden");
  await page.unroute("**/kv/range");

  for (const name of ["root", "ana"]) kvorumctl("user", "add", name, `--new-user-password=${PASSWORD}`);
  kvorumctl("role", "add", "editor");
  kvorumctl("role", "grant-permission", "editor", "readwrite", "key-", "--prefix");
  kvorumctl("user", "grant-role", "ana", "editor");
  kvorumctl("user", "grant-role", "root", "root");
  kvorumctl("auth", "enable");
  await open("live");
  await logIn("ana", PASSWORD);
  await see("Choose a prefix that your roles permit.");
  await click("key-");
  await see("watching");
  const watch = spawn("sh", ["-c", local(await command(), "-m 60")], { env, detached: true });
  assert.match(`${await once(watch.stdout, "data")}`, /"created":true/);
  process.kill(-watch.pid);

  // A changed password ends the token, as its expiry does.
  await open("key?key=key-1");
  assert.match(`${execSync(local(await command()), { env })}`, new RegExp(base64("second")));
  await click("Edit");
  await type("Value", "my draft");
  const wrong = local(await command());
  assert.throws(
    () => execSync(wrong, { env: { ...env, PASSWORD: "wrong" }, stdio: "pipe" }),
    /authentication failed, invalid/,
  );
  execSync(
    `"${process.env.KVORUMCTL}" --endpoints=${follower.url} --user="root:$PASSWORD" user passwd ana --interactive=false`,
    { env, input: `${PASSWORD}\n` },
  );
  await click("Save");
  await see("Your login has ended.");
  await logIn("ana", PASSWORD);
  await page.locator("pre", { hasText: "my draft" }).waitFor();
  assert.match(root("get", "key-1"), /my draft/);
}, `http://console.test:${port}/kv`);

// Only /ui/ is passed on, and the proxy has a login of its own.
await inBrowser(
  async ({ open, click, see, logIn, command }) => {
    await logIn("root", PASSWORD);
    await see("Recent events");
    await open("key?key=key-1");
    assert.match(`${execSync(local(await command("Log in to the proxy")), { env })}`, new RegExp(base64("my draft")));
    process.kill(follower.pid, "SIGKILL");
    await click("Keys");
    await see("answers 502 Bad Gateway: it gets no answer from the member.");
  },
  `http://console.test:${port}/gated`,
  { httpCredentials: { username: "gate", password: "keeper" } },
);

// An application that uses npm's etcd3 with its defaults. ../application.rs describes its arguments and its output.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

// Unlike `import`, this looks in NODE_PATH.
const { Etcd3 } = createRequire(import.meta.url)("etcd3");

const WRITE_INTERVAL_MS = 100;
const REQUEST_TIMEOUT_MS = 10_000;

const [prefix, endpoints, caFile, ttl] = process.argv.slice(2);
const report = (kind, detail = "") => console.log(kind, String(detail).replaceAll("\n", " "));

let isReady = false;
let isWriting = true;
process.stdin.on("data", () => (isWriting = false)).on("end", () => process.exit());

const client = new Etcd3({
  // grpc-js sends the host as the TLS server name, and Node.js refuses an IP address there.
  hosts: endpoints.replaceAll("127.0.0.1", "localhost").split(","),
  credentials: { rootCertificate: readFileSync(caFile) },
  auth: { username: "app", password: "word" },
  defaultCallOptions: ({ method, isStream }) => {
    // The library logs in again only after its token was refused.
    if (method === "authenticate" && isReady) report("login-lost");
    return isStream ? {} : { deadline: Date.now() + REQUEST_TIMEOUT_MS };
  },
});

const lease = client.lease(Number(ttl)).on("lost", (error) => report("note", error));
await lease.put(`${prefix}/lease`).value("held");
await client.lock(`${prefix}/lock`).ttl(Number(ttl)).acquire();
for (const name of ["quiet", "busy"]) {
  const watcher = await client.watch().prefix(`${prefix}/${name}/`).create();
  watcher.on("put", (pair) => report(name, pair.value)).on("error", (error) => report(`${name}-ended`, error));
}

isReady = true;
for (let number = 0; isWriting; number++) {
  try {
    await client.put(`${prefix}/busy/${number}`).value(number);
    report("written", number);
  } catch (error) {
    report("failed", error);
  }
  await sleep(WRITE_INTERVAL_MS);
}
report("stopped");

// What backups to a bucket, the audit log and rejoining cost, on three members and MinIO.
// Usage: node bench/options.mjs DIRECTORY_OF_THE_PROGRAMS

import { execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

/** @typedef {import("node:child_process").ChildProcess} ChildProcess */

const [COST_ROUNDS, LOSS_ROUNDS, MEMBERS] = [120, 5, [0, 1, 2]];
const [programs, dir] = [process.argv[2], mkdtempSync("/var/tmp/kvorum-options-")];
const env = {
  PATH: process.env.PATH,
  AWS_ENDPOINT_URL: "http://127.0.0.1:23900",
  AWS_ACCESS_KEY_ID: "benchmark",
  AWS_SECRET_ACCESS_KEY: "benchmark",
  MINIO_ROOT_USER: "benchmark",
  MINIO_ROOT_PASSWORD: "benchmark",
  MINIO_UPDATE: "off",
  MINIO_BROWSER: "off",
  MINIO_CI_CD: "on",
};
/** @type {ChildProcess[]} */
const children = [];
process.on("exit", () => {
  children.forEach((child) => child.kill("SIGKILL"));
  rmSync(dir, { recursive: true, maxRetries: 5 });
});

/** @param {string} program @param {string[]} words */
function start(program, ...words) {
  const child = spawn(program, words, { cwd: dir, env, stdio: "ignore" });
  children.push(child);
  return child;
}

/** @param {string} program @param {string[]} words */
const run = (program, ...words) => promisify(execFile)(program, words, { cwd: dir, env });
/** @param {number} at */
const address = (at) => `127.0.0.1:${23910 + at}`;
/** @param {number} at */
const peerUrl = (at) => `http://127.0.0.1:${23930 + at}`;
/** @param {number[]} values @param {number} digits */
function spread(values, digits) {
  const sorted = values.toSorted((one, other) => one - other).map((value) => value.toFixed(digits));
  return `${sorted[values.length >> 1]} (${sorted[0]} to ${sorted.at(-1)})`;
}

/** @param {string} url */
async function waitOk(url) {
  for (const end = Date.now() + 300_000; !(await fetch(url).catch(() => undefined))?.ok; await sleep(50)) {
    if (Date.now() > end) throw new Error(`${url} does not answer`);
  }
}

/** @param {number} at @param {string[]} flags @param {number[]} places */
function startMember(at, flags, places = MEMBERS) {
  return start(
    `${programs}/kvorum`,
    ...["listen", "advertise"].map((kind) => `--${kind}-client-urls=http://${address(at)}`),
    ...["listen", "initial-advertise"].map((kind) => `--${kind}-peer-urls=${peerUrl(at)}`),
    `--initial-cluster=${places.map((other) => `m${other}=${peerUrl(other)}`)}`,
    `--name=m${at}`,
    `--data-dir=m${at}/data`,
    "--quota-backend-bytes=8000000000",
    ...flags.map((flag) => flag.replace("NAME", `m${at}`)),
  );
}

/** @param {string[]} flags @param {number[]} places */
async function startCluster(flags, places = MEMBERS) {
  places.forEach((at) => mkdirSync(`${dir}/m${at}`));
  const members = places.map((at) => startMember(at, flags, places));
  for (const at of places) await waitOk(`http://${address(at)}/readyz`);
  return members;
}

/** Kills these members, and deletes their files. @param {ChildProcess[]} members @param {number[]} which */
async function lose(members, which = MEMBERS) {
  await Promise.all(which.map((at) => members[at].kill("SIGKILL") && once(members[at], "exit")));
  which.forEach((at) => rmSync(`${dir}/m${at}`, { recursive: true }));
}

/** The user and system time of processes. The kernel counts in hundredths of a second. @param {ChildProcess[]} members */
function cpuMicros(members) {
  const ticks = members.flatMap(({ pid }) => readFileSync(`/proc/${pid}/stat`, "utf8").split(" ").slice(13, 15));
  return 10_000 * ticks.reduce((sum, count) => sum + Number(count), 0);
}

/** @param {number[]} places @param {string[]} words @returns {Promise<any>} */
const load = async (places, ...words) =>
  JSON.parse((await run(`${programs}/bench`, "load", ...words, `--endpoint=${places.map(address)}`)).stdout);

mkdirSync(`${dir}/store/backups`, { recursive: true });
start(process.env.MINIO ?? "minio", "server", "store", "--certs-dir=certs", "--address=127.0.0.1:23900");
await waitOk(`${env.AWS_ENDPOINT_URL}/minio/health/cluster`);
await run("age-keygen", "-o", "key");
const recipient = (await run("age-keygen", "-y", "key")).stdout.trim();
/** @param {string} prefix */
const backups = (prefix) => [`--archive-dir=s3://backups/${prefix}`, `--backup-recipients=${recipient}`];

// A machine's speed drifts, so the clusters run at once, and take short turns. The second shows the noise.
const variants = [
  { name: "neither", flags: [] },
  { name: "neither again", flags: [] },
  { name: "audit log", flags: ["--audit-log-path=NAME/audit.log"] },
  { name: "backups", flags: backups("put") },
].map((variant, number) => ({
  ...variant,
  places: MEMBERS.map((at) => 3 * number + at),
  puts: 0,
}));
const clusters = await Promise.all(variants.map(({ flags, places }) => startCluster(flags, places)));
const cpuBefore = clusters.map(cpuMicros);
for (let round = 0; round < COST_ROUNDS; round++) {
  // In random order, because a cluster's background work falls into the next turn.
  for (const waiting = [...variants]; waiting.length > 0;) {
    const [variant] = waiting.splice(randomInt(waiting.length), 1);
    const result = await load(variant.places, "put", "--compressible", "--duration=0.5", "--warm-up=0");
    variant.puts += result.operations;
  }
}
for (const [number, { name, puts }] of variants.entries()) {
  const share = ((100 * puts) / variants[0].puts).toFixed(1);
  const cpu = ((cpuMicros(clusters[number]) - cpuBefore[number]) / puts).toFixed(1);
  console.log(`${name}: ${puts} puts, ${share} %, ${cpu} µs of CPU`);
}
await lose(
  clusters.flat(),
  variants.flatMap(({ places }) => places),
);

const [lost, rejoined] = [/** @type {number[]} */ ([]), /** @type {number[]} */ ([])];
for (let round = 0; round < LOSS_ROUNDS; round++) {
  const members = await startCluster(backups(`loss-${round}`));
  /** The time of each acknowledged put, by its revision. @type {Map<number, number>} */
  const times = new Map();
  // The rounds end at different times between two uploads.
  for (const end = Date.now() + 6000 + 1000 * round; Date.now() < end; await sleep(10)) {
    const response = await fetch(`http://${address(0)}/v3/kv/put`, { method: "POST", body: '{"key":"aw=="}' });
    times.set(Number(/** @type {any} */ (await response.json()).header.revision), Date.now());
  }
  await lose(members);
  const restore = [`--archive-dir=s3://backups/loss-${round}`, "--identity=key", `--data-dir=restored-${round}`];
  const report = await run(`${programs}/kvorumctl`, "snapshot", "restore", ...restore);
  const restored = /, revision (\d+)/.exec(report.stdout + report.stderr);
  if (!restored) throw new Error(`the restore names no revision: ${report.stderr}`);
  const missing = [...times].filter(([revision]) => revision > Number(restored[1]));
  lost.push(missing.length === 0 ? 0 : (missing[missing.length - 1][1] - missing[0][1]) / 1000);
}
console.log(`writes missing after a total loss: ${spread(lost, 1)} s`);

const flags = ["--auto-rejoin", "--peer-network-trusted"];
const members = await startCluster(flags);
await load(MEMBERS, "fill", "--keys=170000", "--value-size=6000");
for (const at of MEMBERS) {
  await lose(members, [at]);
  const began = performance.now();
  members[at] = startMember(at, flags);
  // A learner is not ready.
  await waitOk(`http://${address(at)}/readyz`);
  rejoined.push((performance.now() - began) / 1000);
}
console.log(`from an empty start to a voter, at 1 GB: ${spread(rejoined, 1)} s`);
process.exit();

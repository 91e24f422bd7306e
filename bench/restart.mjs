// The time from restarting all three members to the first write, for Kvorum and etcd in turns.
// Usage: node bench/restart.mjs KVORUM ETCD...

import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { request } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";

const [ROUNDS, KEYS, MEMBERS] = [Number(process.env.ROUNDS ?? 15), 100, [0, 1, 2]];
const [PUT_INTERVAL_MS, TIMEOUT_MS] = [20, 30_000];
const programs = process.argv.slice(2);
if (programs.length < 2) throw new Error("usage: node bench/restart.mjs KVORUM ETCD...");
const dir = mkdtempSync("/var/tmp/kvorum-restart-");
/** @type {import("node:child_process").ChildProcess[]} */
let members = [];
process.on("exit", () => {
  members.forEach((member) => member.kill("SIGKILL"));
  rmSync(dir, { recursive: true, maxRetries: 5 });
});

/** @param {number} at */
const clientUrl = (at) => `http://127.0.0.1:${23950 + at}`;
/** @param {number} at */
const peerUrl = (at) => `http://127.0.0.1:${23960 + at}`;
/** @param {number[]} values */
function spread(values) {
  const sorted = values.toSorted((one, other) => one - other).map(Math.round);
  return `${sorted[values.length >> 1]} ms (${sorted[0]} to ${sorted.at(-1)})`;
}

/** Starts the cluster of one program. @param {number} number */
function start(number) {
  members = MEMBERS.map((at) => {
    const flags = [
      ...["listen", "advertise"].map((kind) => `--${kind}-client-urls=${clientUrl(at)}`),
      ...["listen", "initial-advertise"].map((kind) => `--${kind}-peer-urls=${peerUrl(at)}`),
      `--initial-cluster=${MEMBERS.map((other) => `m${other}=${peerUrl(other)}`)}`,
      `--name=m${at}`,
      `--data-dir=${dir}/${number}-m${at}`,
    ];
    return spawn(programs[number], flags, { env: { PATH: process.env.PATH }, stdio: "ignore" });
  });
}

/** Stops the members when all of them serve. @param {NodeJS.Signals} signal */
async function stop(signal) {
  for (const at of MEMBERS) await put([at]);
  await Promise.all(members.map((member) => member.kill(signal) && once(member, "exit")));
}

/** Sends puts to these members, and returns the time of the first acknowledgement. @param {number[]} targets */
async function put(targets, key = "key") {
  const end = performance.now() + TIMEOUT_MS;
  const calls = [];
  let acknowledged = 0;
  for (; !acknowledged; await sleep(PUT_INTERVAL_MS)) {
    if (performance.now() > end) throw new Error(`${members[0].spawnfile} accepts no write`);
    for (const at of targets) {
      const call = request(`${clientUrl(at)}/v3/kv/put`, { method: "POST", agent: false }, (response) => {
        if (response.resume().statusCode === 200) acknowledged ||= performance.now();
      });
      // Connections are refused until the member listens.
      calls.push(call.on("error", () => undefined).end(JSON.stringify({ key: btoa(key) })));
    }
  }
  calls.forEach((call) => call.destroy());
  return acknowledged;
}

for (const signal of /** @type {const} */ (["SIGKILL", "SIGTERM"])) {
  for (const number of programs.keys()) {
    start(number);
    for (let key = 0; key < KEYS; key++) await put([0], `key-${key}`);
    await stop(signal);
  }
  const times = programs.map(() => /** @type {number[]} */ ([]));
  for (let round = 0; round < ROUNDS; round++) {
    for (const waiting = [...programs.keys()]; waiting.length > 0;) {
      const [number] = waiting.splice(randomInt(waiting.length), 1);
      const began = performance.now();
      start(number);
      times[number].push((await put(MEMBERS)) - began);
      await stop(signal);
    }
  }
  for (const [number, program] of programs.entries()) {
    const differences = times[number].map((time, round) => time - times[0][round]);
    const comparison = number === 0 ? "" : `; later than the first by ${spread(differences)}`;
    console.log(`after ${signal}, ${program}: ${spread(times[number])}${comparison}`);
  }
}

// Usage: node check-panels.cjs DASHBOARD PROMETHEUS_URL SITUATION
//
// Waits until every status panel has the text and the colour that belong to the situation.

const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const { setTimeout } = require("node:timers/promises");
const { ask, showDashboard } = require("./display.cjs");

const TIMEOUT_MS = Number(process.env.PANELS_TIMEOUT_MS ?? 120_000);
const POLL_INTERVAL_MS = 500;
const GIB = 2 ** 30;

const NO_DATA = "no data [orange]";
const SERVING = "#: serving (next step: none) [green]";
const UNREACHABLE = "#: unreachable [red]";

/**
 * The figures of each panel, in which `#` stands for a number or an address.
 * @param {string} diskColor
 * @returns {Record<string, Record<string, string>>}
 */
function situations(diskColor) {
  const healthy = {
    "Members with a leader": "3 [green]",
    "Members down": "0 [green]",
    Alarms: "0 [green]",
    "Quota used": "v3: #% [green], v2: 0% [green]",
    "Disk free": `# [${diskColor}]`,
    "Leader changes in an hour": "# [green]",
    "State of the members": [SERVING, SERVING, SERVING].join(", "),
    "Active site": "none [text]",
    "A failover would lose": "standby site: none [text]",
  };
  const allDown = {
    "Members with a leader": "0 [red]",
    "Members down": "3 [red]",
    Alarms: NO_DATA,
    "Quota used": NO_DATA,
    "Disk free": NO_DATA,
    "Leader changes in an hour": NO_DATA,
    "State of the members": [UNREACHABLE, UNREACHABLE, UNREACHABLE].join(", "),
    "Active site": NO_DATA,
    "A failover would lose": NO_DATA,
  };
  const twoMembers = {
    ...healthy,
    "Members with a leader": "2 [green]",
    "State of the members": [SERVING, SERVING].join(", "),
  };
  return {
    healthy,
    // Each member that has reached the quota raises its own alarm.
    NOSPACE: { ...healthy, Alarms: "# [red]", "Quota used": "v3: #% [red], v2: 0% [green]" },
    "no quorum": {
      ...healthy,
      "Members with a leader": "0 [red]",
      "Members down": "2 [red]",
      "State of the members": ["#: waiting (next step: start-members) [red]", UNREACHABLE, UNREACHABLE].join(", "),
    },
    "all down": allDown,
    "never scraped": allDown,
    "no targets": {
      ...allDown,
      "Members down": NO_DATA,
      "State of the members": "Prometheus has no target in this job [red]",
    },
    "another program": { ...allDown, "Members down": "1 [red]", "State of the members": "#: reports no state [red]" },
    "a missing target": { ...twoMembers, "Members down": "1 [red]" },
    "a standby": { ...twoMembers, "Active site": "east [text]", "A failover would lose": "west: # [green]" },
    "a lost standby": {
      ...healthy,
      "Members with a leader": "1 [green]",
      "Members down": "1 [red]",
      "State of the members": [SERVING, UNREACHABLE].join(", "),
      "Active site": "east [text]",
      "A failover would lose": "west: unknown [red]",
    },
  };
}

/**
 * The free space is that of the machine that runs the test.
 * @param {string} prometheus
 */
async function expectedDiskColor(prometheus) {
  const { result } = await ask(prometheus, "query", { query: "min(kvorum_disk_free_bytes)" });
  const free = Number(result[0]?.value[1]);
  return free < GIB ? "red" : free < 4 * GIB ? "orange" : "green";
}

/**
 * @param {string} shown
 * @param {string} expected
 */
function matches(shown, expected) {
  const pattern = expected.split("#").map(RegExp.escape).join("[0-9.:]+( ([KMGTP]iB|[nµm]?s))?");
  return new RegExp(`^${pattern}$`).test(shown);
}

/**
 * @param {string} prometheus
 * @param {import("./schema").KvorumDashboard} dashboard
 * @param {string} situation
 */
async function findDifferences(prometheus, dashboard, situation) {
  const expected = situations(await expectedDiskColor(prometheus))[situation];
  assert.ok(expected, `unknown situation: ${situation}`);
  const { stats, filledGraphs } = await showDashboard(prometheus, dashboard);
  assert.deepEqual(Object.keys(stats), Object.keys(expected), "each status panel needs an expectation");
  const differences = Object.keys(stats)
    .filter((title) => !matches(stats[title], expected[title]))
    .map((title) => `${title}: shows "${stats[title]}" instead of "${expected[title]}"`);
  const noMemberReports = expected.Alarms === NO_DATA;
  if (noMemberReports) differences.push(...filledGraphs.map((title) => `${title}: does not show that data is absent`));
  return differences;
}

async function main() {
  const [file, prometheus, situation] = process.argv.slice(2);
  const dashboard = JSON.parse(readFileSync(file, "utf8"));
  const deadline = Date.now() + TIMEOUT_MS;
  for (;;) {
    const differences = await findDifferences(prometheus, dashboard, situation);
    if (differences.length === 0) return;
    assert.ok(Date.now() < deadline, `${situation}:\n${differences.join("\n")}`);
    // Reason to sleep: the panels change only with Prometheus's next scrape.
    await setTimeout(POLL_INTERVAL_MS);
  }
}

main();

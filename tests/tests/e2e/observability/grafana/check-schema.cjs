// Usage: node check-schema.cjs DASHBOARD
//
// @grafana/schema has its schema only as TypeScript types. So the compiler checks the file as a literal of that type, which
// also finds unknown fields.

const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const path = require("node:path");
const ts = require("typescript");

/** @param {string} json */
function findViolations(json) {
  const file = path.join(__dirname, "dashboard.ts");
  const source = `import type { Json, KvorumDashboard } from "./schema"; const _: Json<KvorumDashboard> = ${json}`;
  const options = { strict: true, skipLibCheck: true, types: [], baseUrl: process.env.NODE_PATH };
  const host = ts.createCompilerHost(options);
  host.readFile = (name) => (name === file ? source : ts.sys.readFile(name));
  return ts.formatDiagnostics(ts.getPreEmitDiagnostics(ts.createProgram([file], options, host)), host);
}

const dashboard = readFileSync(process.argv[2], "utf8");
const violations = findViolations(dashboard);
assert.ok(!violations, violations);

// A type that cannot be resolved accepts everything, so planted mistakes must be found.
for (const [right, wrong] of [
  ['"gridPos"', '"gridPosition"'],
  ['"absolute"', '"relative"'],
  ['"textMode": "name"', '"textMode": "title"'],
]) {
  assert.ok(findViolations(dashboard.replace(right, wrong)), `the schema accepts ${wrong}`);
}

// Usage: node check-schema.cjs DASHBOARD
//
// @grafana/schema has its schema only as TypeScript types. So the compiler checks the file as a literal of that type, which
// also finds unknown fields.

const assert = require("node:assert/strict");
const { spawnSync } = require("node:child_process");
const { mkdtempDisposableSync, readFileSync, writeFileSync } = require("node:fs");
const { tmpdir } = require("node:os");
const path = require("node:path");

const modules = process.env.NODE_PATH;
assert.ok(modules, "NODE_PATH must name the folder with Grafana's packages");
const compiler = path.join(modules, "typescript/bin/tsc");
// The compiler ignores NODE_PATH, but it also looks for packages in its type roots.
const options = ["--ignoreConfig", "--noEmit", "--skipLibCheck", "--typeRoots", modules];

/** @param {string} json */
function findViolations(json) {
  using folder = mkdtempDisposableSync(path.join(tmpdir(), "kvorum-dashboard-"));
  const file = path.join(folder.path, "dashboard.ts");
  const imports = `import type { Json, KvorumDashboard } from ${JSON.stringify(path.join(__dirname, "schema"))};`;
  writeFileSync(file, `${imports} const _: Json<KvorumDashboard> = ${json}`);
  const { status, stdout, stderr } = spawnSync(process.execPath, [compiler, ...options, file], { encoding: "utf8" });
  assert.ok(status === 0 || stdout, `the compiler failed: ${stderr}`);
  return stdout;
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

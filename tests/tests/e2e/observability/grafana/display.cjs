// Computes what the dashboard shows for the answers of a Prometheus.
//
// @grafana/data reduces each series, and applies units, mappings and thresholds. This file stands in for the parts of
// Grafana around it: the data source, which makes frames of the answers, and the stat panel, which chooses name or value.

const assert = require("node:assert/strict");
const { JSDOM } = require("jsdom");

// @grafana/data uses a browser's globals.
const { window } = new JSDOM("", { url: "http://localhost" });
Object.assign(globalThis, { window, document: window.document });
const grafana = require("@grafana/data");

/** @import { GraphPanel, KvorumDashboard, StatPanel } from "./schema" */
/** @typedef {{ metric: Record<string, string>, value: [number, string] }} Series */

/** Three scrapes of the tests' Prometheus, so that the rates of a stopped member soon end. */
const RATE_INTERVAL = "6s";

const theme = grafana.createTheme();
const colorNames = new Map(
  ["green", "orange", "red", "text"].map((name) => [theme.visualization.getColorByName(name), name]),
);

/**
 * @param {string} prometheus
 * @param {string} route
 * @param {Record<string, string>} parameters
 */
async function ask(prometheus, route, parameters) {
  const response = await fetch(`${prometheus}/api/v1/${route}?${new URLSearchParams(parameters)}`);
  const body = await response.json();
  assert.equal(body.status, "success", `${JSON.stringify(parameters)}: ${body.error}`);
  return body.data;
}

/**
 * Grafana selects the first value of the variable, or else the empty string. The hidden variable stands for all of its values.
 * @param {string} prometheus
 * @param {KvorumDashboard} dashboard
 * @returns {Promise<string>}
 */
async function selectJob(prometheus, dashboard) {
  /** @type {(variable: string, memberJobs: string[]) => Promise<string[]>} */
  const valuesOf = (variable, memberJobs) => {
    const query = dashboard.templating?.list?.find(({ name }) => name === variable)?.query;
    const selector = /^label_values\((.+), job\)$/.exec(String(query))?.[1];
    assert.ok(selector, `cannot evaluate the variable ${query}`);
    const matched = selector.replace("$member_jobs", `(${memberJobs.join("|")})`);
    return ask(prometheus, "label/job/values", { "match[]": matched });
  };
  const jobs = await valuesOf("job", await valuesOf("member_jobs", []));
  return jobs[0] ?? "";
}

/**
 * Returns a frame for each series, with its current value.
 * @param {string} prometheus
 * @param {string} job
 * @param {StatPanel | GraphPanel} panel
 */
async function queryFrames(prometheus, job, panel) {
  assert.deepEqual(panel.fieldConfig?.overrides, [], "overrides are not evaluated");
  const frames = [];
  for (const { expr, legendFormat } of panel.targets) {
    const query = expr.replaceAll("$job", job).replaceAll("$__rate_interval", RATE_INTERVAL);
    /** @type {{ result: Series[] }} */
    const { result } = await ask(prometheus, "query", { query });
    for (const { metric, value } of result) {
      const displayNameFromDS = grafana.renderLegendFormat(legendFormat, metric);
      const config = { ...panel.fieldConfig?.defaults, displayNameFromDS };
      const values = [Number(value[1].replace("Inf", "Infinity"))];
      frames.push(grafana.toDataFrame({ fields: [{ name: "Value", type: "number", labels: metric, config, values }] }));
    }
  }
  return frames;
}

/**
 * Returns each figure of a stat panel as `TEXT [COLOUR]`.
 * @param {StatPanel} panel
 * @param {import("@grafana/data").DataFrame[]} data
 */
function showStat({ fieldConfig, options = {} }, data) {
  const { reduceOptions, textMode = "auto", colorMode = "value" } = options;
  assert.ok(fieldConfig && reduceOptions);
  const figures = grafana.getFieldDisplayValues({
    data,
    fieldConfig: /** @type {import("@grafana/data").FieldConfigSource} */ (fieldConfig),
    reduceOptions,
    theme,
    replaceVariables: (text) => text,
  });
  return figures.map(({ display }) => {
    const [name, value] = [display.title ?? "", grafana.formattedValueToString(display)];
    const both = name ? `${name}: ${value}` : value;
    const texts = { auto: figures.length > 1 ? both : value, value_and_name: both, name, value, none: "" };
    const color = colorMode === "none" ? "text" : (colorNames.get(display.color ?? "") ?? display.color);
    return `${texts[textMode]} [${color}]`;
  });
}

/**
 * Returns the figures of the stat panels by title, and the titles of the graphs that have a current value, or whose text
 * for absent data does not say so.
 * @param {string} prometheus
 * @param {KvorumDashboard} dashboard
 */
async function showDashboard(prometheus, dashboard) {
  const job = await selectJob(prometheus, dashboard);
  /** @type {Record<string, string>} */
  const stats = {};
  const filledGraphs = [];
  for (const panel of dashboard.panels) {
    const frames = await queryFrames(prometheus, job, panel);
    if (panel.type === "stat") {
      stats[panel.title] = showStat(panel, frames).join(", ");
    } else if (frames.length > 0 || !(panel.fieldConfig?.defaults.noValue ?? "No data").startsWith("No data")) {
      filledGraphs.push(panel.title);
    }
  }
  return { stats, filledGraphs };
}

module.exports = { ask, showDashboard };

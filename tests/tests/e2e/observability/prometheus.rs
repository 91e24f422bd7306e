//! Debian's Prometheus loads the rules, scrapes three members, and must get data for every query of the alerts and
//! the dashboard.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, sites};
use ::tests::{ServerBinary, http1, operator_actions, repository_root, until};
use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::support::KillOnDrop;

/// Timeout until all members are scraped twice, which happens every three seconds.
pub(super) const TIMEOUT: Duration = Duration::from_mins(2);
/// Maximum number of starts, each with a new port, if another process takes the port first.
const STARTS_MAX: usize = 3;

/// This metric is queried, but only exists with TLS.
const TLS_METRIC: &str = "kvorum_tls_certificate_not_after_seconds";
/// This metric is queried, but only exists at proxies.
const PROXY_METRIC: &str = "kvorum_proxy_connections";
/// These queries have a result only if a member's metrics are absent.
const ABSENCE_QUERIES: [&str; 3] = [
    "State of the members: {{instance}}: unreachable",
    "State of the members: {{instance}}: reports no state",
    "State of the members: Prometheus has no target in this job",
];

/// A Prometheus process, which is stopped when this is dropped.
pub(super) struct PrometheusProcess {
    child: KillOnDrop,
    address: SocketAddr,
    _folder: tempfile::TempDir,
}

impl PrometheusProcess {
    /// Starts Prometheus and waits until it responds.
    pub(super) fn start(targets: &[SocketAddr], rules: &str, interval: &str) -> anyhow::Result<Self> {
        for _ in 0..STARTS_MAX {
            let mut server = Self::spawn(targets, rules, interval)?;
            let answers = until(TIMEOUT, || {
                let ended = server.child.0.try_wait().ok().flatten().is_some();
                let answers = !ended && server.get_json("/api/v1/status/runtimeinfo").is_ok();
                (ended || answers).then_some(answers)
            });
            if answers == Some(true) {
                return Ok(server);
            }
        }
        bail!("prometheus does not respond; run `prometheus --version` to check that it works")
    }

    fn spawn(targets: &[SocketAddr], rules: &str, interval: &str) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("kvorum-prometheus-").tempdir()?;
        let targets: Vec<String> = targets.iter().map(|target| format!("'{target}'")).collect();
        fs::write(dir.path().join("alerts.yaml"), rules)?;
        let config = dir.path().join("prometheus.yaml");
        let text = format!(
            "global: {{scrape_interval: {interval}, evaluation_interval: {interval}}}\nrule_files: [alerts.yaml]\nscrape_configs:\n\
             - job_name: etcd\n  static_configs:\n  - targets: [{}]\n",
            targets.join(", ")
        );
        fs::write(&config, text)?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ::tests::free_port()?));
        let log = fs::File::create(dir.path().join("log"))?;
        let child = Command::new("prometheus")
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.tsdb.path={}", dir.path().join("data").display()))
            .arg(format!("--web.listen-address={address}"))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("start prometheus; `make test-interop` installs it")?;
        Ok(Self { child: KillOnDrop(child), address, _folder: dir })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn get_json(&self, path: &str) -> anyhow::Result<Value> {
        let request = http1::encode_request("GET", path, &[], None);
        let reply = http1::send_on_new_connection(self.address, &request, TIMEOUT)?;
        let body: Value = serde_json::from_slice(&reply.body).with_context(|| reply.body_text())?;
        ensure!(body["status"] == "success", "{path}: {body}");
        Ok(body["data"].clone())
    }

    /// The number of series that a query returns.
    pub(super) fn count_series(&self, query: &str) -> anyhow::Result<usize> {
        Ok(self.query_values(query)?.len())
    }

    /// The value of each series that a query returns.
    pub(super) fn query_values(&self, query: &str) -> anyhow::Result<Vec<f64>> {
        let digit = |digit: u8| char::from_digit(digit.into(), 16).unwrap_or_default();
        let escaped = query.bytes().flat_map(|byte| ['%', digit(byte >> 4), digit(byte & 15)]);
        let escaped: String = escaped.collect();
        let data = self.get_json(&format!("/api/v1/query?query={escaped}"))?;
        let series = data["result"].as_array().into_iter().flatten();
        series.map(|one| Ok(one["value"][1].as_str().context("a value")?.parse()?)).collect()
    }
}

/// The queries of our dashboard's panels, for the job of this test, each with `TITLE: LEGEND`.
pub(super) fn panel_queries() -> anyhow::Result<Vec<(String, String)>> {
    let text = fs::read_to_string(repository_root().join("docker/grafana/dashboards/kvorum.json"))?;
    let dashboard: Value = serde_json::from_str(&text)?;
    let panels = dashboard["panels"].as_array().context("panels")?;
    let mut queries = Vec::new();
    for panel in panels {
        for target in panel["targets"].as_array().context("targets")? {
            let query = target["expr"].as_str().context("a query")?;
            let query = query.replace("$job", "etcd").replace("$__rate_interval", "1m");
            let name =
                [&panel["title"], &target["legendFormat"]].map(|text| text.as_str().unwrap_or_default());
            queries.push((name.join(": "), query));
        }
    }
    Ok(queries)
}

/// The metrics used by alerts and panels.
fn queried_metrics() -> anyhow::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for file in ["prometheus/alerts.yaml", "grafana/dashboards/kvorum.json"] {
        let text = fs::read_to_string(repository_root().join("docker").join(file))?;
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let is_metric = |word: &&str| {
            ["etcd_", "grpc_server_", "process_", "kvorum_"].iter().any(|p| word.starts_with(p))
        };
        names.extend(words.filter(is_metric).map(str::to_owned));
    }
    Ok(names)
}

#[test]
#[ignore = "make test-interop: needs Prometheus"]
fn alert_rules_pass_promtool_and_are_documented() -> anyhow::Result<()> {
    let dir = repository_root().join("docker/prometheus");
    for words in [
        ["check", "rules", "alerts.yaml"],
        ["test", "rules", "alerts_test.yaml"],
        ["check", "config", "prometheus.yaml"],
    ] {
        let output = Command::new("promtool")
            .args(words)
            .current_dir(&dir)
            .output()
            .context("run promtool; `make test-interop` installs prometheus")?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "promtool {words:?}: {printed}{stderr}");
    }
    let read = |path: &str| fs::read_to_string(repository_root().join(path));
    let (rules, cases) =
        (read("docker/prometheus/alerts.yaml")?, read("docker/prometheus/alerts_test.yaml")?);
    let manual = read("docs/operations/monitoring.md")?;
    let alerts: BTreeSet<&str> =
        rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    let fired: BTreeSet<&str> = cases.split("alertname: ").skip(1).filter_map(expected_alert).collect();
    ensure!(
        !alerts.is_empty() && alerts == fired,
        "not every alert has a test in which it fires: alerts {alerts:?}, tests {fired:?}"
    );
    let unexplained: Vec<&&str> =
        alerts.iter().filter(|name| !manual.contains(&format!("`{name}`"))).collect();
    ensure!(unexplained.is_empty(), "docs/operations/monitoring.md does not explain {unexplained:?}");
    Ok(())
}

/// The name of the alert, if the test case that starts with it expects it to fire.
fn expected_alert(case: &str) -> Option<&str> {
    let (name, behind) = case.split_once('\n')?;
    behind.trim_start().starts_with("exp_alerts:").then_some(name)
}

#[test]
#[ignore = "make test-interop: needs Prometheus"]
fn prometheus_has_data_for_every_dashboard_query() -> anyhow::Result<()> {
    let backups = tempfile::tempdir()?;
    let archive = format!("--archive-dir={}", backups.path().display());
    let settings =
        ClusterConfig::new(&ServerBinary::kvorum()?, 2).with_flags(&["--metrics=extensive", &archive]);
    // The third member is a standby, without which the panels about sites are empty.
    let mut cluster = sites::start(&settings, 1)?;
    operator_actions::expose_alarm_metric(cluster.member(0).address())?;
    let addresses: Vec<SocketAddr> = (0..3).map(|number| cluster.member(number).address()).collect();
    let leader = cluster.wait_leader()?;
    let load = || -> anyhow::Result<()> {
        for number in 0..10 {
            cluster.member(number % 3).client()?.put(&format!("key-{number}"), "value")?;
        }
        let set = http1::encode_request("PUT", "/v2/keys/a", &[], Some(b"value=1"));
        http1::send_on_new_connection(addresses[leader], &set, TIMEOUT)?;
        Ok(())
    };
    load()?;
    let server = PrometheusProcess::start(
        &addresses,
        &fs::read_to_string(repository_root().join("docker/prometheus/alerts.yaml"))?,
        "3s",
    )?;
    // Twice, because a rate needs two samples.
    let scraped = until(TIMEOUT, || {
        let rows = server.count_series("count_over_time(up{job=\"etcd\"}[1m]) > 1 and up == 1").ok()?;
        (rows == 3).then_some(())
    });
    scraped.with_context(|| format!("not all targets are up: {:?}", server.get_json("/api/v1/targets")))?;
    let known = server.get_json("/api/v1/label/__name__/values")?;
    let known: BTreeSet<&str> = known.as_array().context("names")?.iter().filter_map(Value::as_str).collect();
    let queried = queried_metrics()?;
    let missing: Vec<&String> = queried
        .iter()
        .filter(|name| !known.contains(name.as_str()) && ![TLS_METRIC, PROXY_METRIC].contains(&name.as_str()))
        .collect();
    ensure!(missing.is_empty(), "queried, but missing at all members: {missing:?}");
    for (panel, query) in panel_queries()? {
        let count = server.count_series(&query).with_context(|| format!("{panel}: {query}"))?;
        if ABSENCE_QUERIES.contains(&panel.as_str()) {
            ensure!(count == 0, "{panel:?} is shown for a healthy cluster");
            continue;
        }
        // A quantile is empty unless there were requests between two samples.
        let is_filled = || {
            load().ok()?;
            (query.contains(TLS_METRIC) || server.count_series(&query).ok()? > 0).then_some(())
        };
        until(TIMEOUT, is_filled).with_context(|| format!("the panel {panel:?} is empty: {query}"))?;
    }
    let rules = server.get_json("/api/v1/rules")?.to_string();
    ensure!(rules.contains("etcdInsufficientMembers") && !rules.contains("\"health\":\"err\""), "{rules}");
    drop(server);
    cluster.mark_passed()
}

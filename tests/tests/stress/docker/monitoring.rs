//! The profile `monitoring`. Prometheus' image is built from Debian's program. Debian has no package of Grafana.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use tests::{http1, until};

use super::engine::Engine;
use super::{GAP_MAX, MEMBERS, TIMEOUT, wait_healthy};

const PORT: u16 = 9090;
const MEMBERS_UP: &str = "/api/v1/query?query=sum(up%7Bjob=%22etcd%22%7D)";

/// Prometheus scrapes all members, has loaded the rules, and keeps its series through `down` and `up`.
pub(super) fn check_prometheus(engine: &Engine) -> anyhow::Result<()> {
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT))
        .context("port 9090, which compose.yaml publishes, is taken")?;
    engine.build_prometheus_image(Path::new("/usr/bin/prometheus"))?;
    let start = || engine.run_compose(&["--profile", "monitoring", "up", "-d", "--no-build", "prometheus"]);
    start()?;
    let before = until(TIMEOUT, || sample(MEMBERS_UP).filter(|sample| sample[1] == "3"))
        .context("Prometheus does not scrape all members")?;
    let rules = get("/api/v1/rules").context("Prometheus lists its rules")?.to_string();
    ensure!(rules.contains("\"etcdNoLeader\""), "{rules}");

    engine.run_compose(&["--profile", "monitoring", "down"])?;
    engine.run_compose(&["up", "-d"])?;
    start()?;
    let after = until(TIMEOUT, || sample(&format!("{MEMBERS_UP}&time={}", before[0])))
        .context("Prometheus does not answer")?;
    ensure!(after == before, "the sample {before} has become {after}");
    let format = "{{.HostConfig.RestartPolicy.Name}}";
    let policy = engine.run_docker(&["inspect", "--format", format, &engine.container_id("prometheus")?])?;
    ensure!(policy.trim() == "unless-stopped", "Prometheus would not start after a reboot: {policy}");
    MEMBERS.iter().try_for_each(|(name, _)| wait_healthy(engine, name))
}

/// Waits until Prometheus has scraped the usual three targets with https.
pub(super) fn check_tls_targets() -> anyhow::Result<()> {
    let are_up = || {
        let targets = get("/api/v1/targets")?["data"]["activeTargets"].as_array()?.clone();
        let is_up = |(name, _): &(&str, u16)| {
            targets.iter().any(|target| {
                target["scrapeUrl"] == format!("https://{name}:2379/metrics") && target["health"] == "up"
            })
        };
        MEMBERS.iter().all(is_up).then_some(())
    };
    until(TIMEOUT, are_up).with_context(|| format!("the targets are {:?}", get("/api/v1/targets")))
}

/// The time and the value of a query's first series, which are null if there is none.
fn sample(query: &str) -> Option<Value> {
    Some(get(query)?["data"]["result"][0]["value"].clone())
}

fn get(path: &str) -> Option<Value> {
    let request = http1::encode_request("GET", path, &[], None);
    let reply = http1::send_on_new_connection((Ipv4Addr::LOCALHOST, PORT).into(), &request, GAP_MAX).ok()?;
    serde_json::from_str(&reply.body_text()).ok()
}

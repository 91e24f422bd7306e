//! Grafana's own packages check the dashboard's schema, and compute what its panels show for a real Prometheus.
//!
//! These tests bring a cluster into each situation. `check-panels.cjs` has the texts and colours that belong to it.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use ::tests::cluster::{ClusterConfig, sites};
use ::tests::node::cache_dir;
use ::tests::{Cluster, ServerBinary, repository_root, until};
use anyhow::{Context as _, ensure};
use rand::RngExt as _;
use serde_json::Value;

use super::prometheus::{PrometheusProcess, TIMEOUT};

const SCRIPTS: &str = "tests/tests/e2e/observability/grafana";

fn run_script(script: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let modules = cache_dir()?.join("npm-grafana/node_modules");
    ensure!(modules.is_dir(), "Grafana's packages are missing: run `.ci/prepare monitoring`");
    let output = Command::new("node")
        .arg(repository_root().join(SCRIPTS).join(script))
        .arg(repository_root().join("docker/grafana/dashboards/kvorum.json"))
        .args(arguments)
        .env("NODE_PATH", modules)
        .output()
        .context("run node")?;
    ensure!(output.status.success(), "{script} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn expect_panels(prometheus: &PrometheusProcess, situation: &str) -> anyhow::Result<()> {
    run_script("check-panels.cjs", &[&format!("http://{}", prometheus.address()), situation])
}

fn scrape(targets: &[SocketAddr]) -> anyhow::Result<PrometheusProcess> {
    PrometheusProcess::start(targets, "groups: []", "2s")
}

fn addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    (0..cluster.len()).map(|number| cluster.member(number).address()).collect()
}

/// The long election timeout keeps a busy machine from changing the leader.
fn cluster_config(size: usize) -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, size).with_timing(100, 3000))
}

#[test]
fn grafana_packages_have_the_version_of_the_compose_files() -> anyhow::Result<()> {
    let read = |path: &str| fs::read_to_string(repository_root().join(path));
    let manifest: Value = serde_json::from_str(&read(&format!("{SCRIPTS}/package.json"))?)?;
    for package in ["@grafana/data", "@grafana/schema"] {
        let version = manifest["dependencies"][package].as_str().context(package)?;
        for file in ["compose.yaml", "docker/compose.machine.yaml"] {
            let image = format!("/grafana/grafana:{version}}}");
            ensure!(read(file)?.contains(&image), "{file} does not run Grafana {version}, as {package} does");
        }
    }
    Ok(())
}

#[test]
fn grafana_is_on_loopback_whatever_address_the_members_have() -> anyhow::Result<()> {
    for (file, setting) in [
        ("compose.yaml", r#"ports: ["${KVORUM_GRAFANA_BIND_ADDRESS:-127.0.0.1}:3000:3000"]"#),
        ("docker/compose.machine.yaml", "GF_SERVER_HTTP_ADDR: 127.0.0.1\n"),
    ] {
        ensure!(
            fs::read_to_string(repository_root().join(file))?.contains(setting),
            "{file} lacks {setting}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "make test-full PART=monitoring: needs Grafana's packages"]
fn dashboard_matches_the_schema_of_grafana() -> anyhow::Result<()> {
    run_script("check-schema.cjs", &[])
}

#[test]
#[ignore = "make test-full PART=monitoring: needs Grafana's packages"]
fn status_panels_show_health_and_then_each_lost_member() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&cluster_config(3)?)?;
    let prometheus = scrape(&addresses(&cluster))?;
    expect_panels(&prometheus, "healthy")?;
    cluster.kill_members(&[1, 2])?;
    expect_panels(&prometheus, "no quorum")?;
    cluster.kill_members(&[0])?;
    expect_panels(&prometheus, "all down")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=monitoring: needs Grafana's packages"]
fn status_panels_show_nospace() -> anyhow::Result<()> {
    let cluster = Cluster::start(&cluster_config(3)?.with_flags(&["--quota-backend-bytes=3000000"]))?;
    let (prometheus, client) = (scrape(&addresses(&cluster))?, cluster.member(0).client()?);
    let random = |length| -> String {
        rand::rng().sample_iter(rand::distr::Alphanumeric).take(length).map(char::from).collect()
    };
    let has_alarm = || {
        drop(client.put(&random(8), &random(50_000)));
        prometheus.query_values("etcd_debugging_server_alarms == 1").ok()?.pop()
    };
    until(TIMEOUT, has_alarm).context("the quota raises no alarm")?;
    expect_panels(&prometheus, "NOSPACE")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=monitoring: needs Grafana's packages"]
fn no_panel_looks_healthy_if_no_member_was_ever_scraped() -> anyhow::Result<()> {
    let cluster = Cluster::new_unstarted(&cluster_config(3)?)?;
    let without_targets = scrape(&[])?;
    expect_panels(&without_targets, "no targets")?;
    expect_panels(&scrape(&addresses(&cluster))?, "never scraped")?;
    expect_panels(&scrape(&[without_targets.address()])?, "another program")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=monitoring: needs Grafana's packages"]
fn member_without_a_target_counts_as_down() -> anyhow::Result<()> {
    let cluster = Cluster::start(&cluster_config(3)?)?;
    expect_panels(&scrape(&addresses(&cluster)[..2])?, "a missing target")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=monitoring: needs Grafana's packages"]
fn status_panels_show_a_standby_site_and_its_loss() -> anyhow::Result<()> {
    let mut cluster = sites::start(&cluster_config(1)?, 1)?;
    let prometheus = scrape(&addresses(&cluster))?;
    expect_panels(&prometheus, "a standby")?;
    cluster.kill_members(&[1])?;
    expect_panels(&prometheus, "a lost standby")?;
    cluster.mark_passed()
}

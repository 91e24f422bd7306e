//! The pages that use Compose: the tutorial, and the procedures for lost volumes. The tests with a Docker engine are in
//! `stress`.

use std::fs;

use ::tests::repository_root;
use anyhow::ensure;

use super::TUTORIAL;
use super::page::read_steps;
use super::site::{NODE1, NODE2, Site};

/// The only command that is not run, because there is no Grafana to start. The Docker tests start this profile's Prometheus.
const MONITORING: &str = "docker compose --profile monitoring up -d";

#[test]
#[ignore = "make test-interop: needs curl"]
fn tutorial_prints_what_it_shows() -> anyhow::Result<()> {
    let mut site = Site::prepare_compose()?;
    for step in read_steps(TUTORIAL)?.iter().filter(|step| step.command != MONITORING) {
        site.run_step(NODE1, step)?;
        if step.command.contains("--build") {
            // The tutorial says to wait until the containers are healthy.
            site.wait_serving()?;
        }
    }
    site.cluster.mark_passed()
}

#[test]
fn tutorial_names_panels_of_the_dashboard() -> anyhow::Result<()> {
    let read = |path: &str| fs::read_to_string(repository_root().join(path));
    let tutorial = read("docs/tutorial.md")?.replace('\n', " ");
    let dashboard: serde_json::Value = serde_json::from_str(&read("docker/grafana/dashboards/kvorum.json")?)?;
    ensure!(dashboard["uid"] == "kvorum" && tutorial.contains(":3000/d/kvorum>"), "the link leads nowhere");
    for title in ["Members with a leader", "Members down"] {
        let has_panel =
            dashboard["panels"].as_array().into_iter().flatten().any(|panel| panel["title"] == title);
        ensure!(has_panel && tutorial.contains(title), "the dashboard or the tutorial lacks {title:?}");
    }
    Ok(())
}

/// A query over a range ends at its last step, which is minutes ago if the range is a week.
#[test]
fn single_figures_of_the_dashboard_are_instant_queries() -> anyhow::Result<()> {
    let text = fs::read_to_string(repository_root().join("docker/grafana/dashboards/kvorum.json"))?;
    let dashboard: serde_json::Value = serde_json::from_str(&text)?;
    let figures =
        dashboard["panels"].as_array().into_iter().flatten().filter(|panel| panel["type"] == "stat");
    let queries: Vec<_> = figures.filter_map(|panel| panel["targets"].as_array()).flatten().collect();
    ensure!(queries.len() >= 6 && queries.iter().all(|query| query["instant"] == true), "{queries:?}");
    Ok(())
}

fn lose_volumes(site: &mut Site, members: &[usize]) -> anyhow::Result<()> {
    site.cluster.kill_members(members)?;
    members.iter().try_for_each(|number| site.cluster.member(*number).wipe())
}

#[test]
fn compose_cluster_recovers_from_one_and_from_two_lost_volumes() -> anyhow::Result<()> {
    let (mut site, section) = (Site::prepare_compose()?, "A lost volume in the Compose cluster");
    site.bootstrap("KVORUM_AUTO_REJOIN=false docker compose up -d")?;
    lose_volumes(&mut site, &[NODE1])?;
    site.cluster.wait_leader()?;
    site.shell(NODE1, "KVORUM_AUTO_REJOIN=false")?;
    site.run(NODE1, section, "member replace")?;
    site.check_cluster()?;

    site.shell(NODE1, "unset KVORUM_AUTO_REJOIN; docker compose up -d")?;
    site.wait_serving()?;
    site.cluster.kill_members(&[NODE1])?;
    lose_volumes(&mut site, &[NODE2])?;
    site.shell(NODE1, "docker compose start infra1")?;
    site.cluster.member(NODE2).wait_log_text(&["has data, but no leader"])?;
    let recover = site.command(section, "--lost")?;
    site.run_step(NODE1, &recover)?;
    site.shell(NODE1, "docker compose up -d")?;
    site.cluster.member(NODE1).wait_log_text(&["this member is fenced"])?;
    site.run(NODE1, section, "--rejoin")?;
    let list = site.command(section, "member list")?;
    site.run_step(NODE1, &list)?;
    site.finish("A lost volume in the Compose cluster")?.mark_passed()
}

//! `site list`, `status`, `doctor` and the metrics show the sites, and what a failover would lose.

use ::tests::cluster::sites::{self, EAST, WEST};
use ::tests::cluster::{LinkState, Member};
use ::tests::etcdctl::kvorumctl_command;
use ::tests::metrics::metric_sum;
use ::tests::until;
use anyhow::{Context as _, ensure};

use super::{TIMEOUT, config, switch_over};

/// Waits until the command prints, for each of `lines`, a line with all of its texts. Spaces between columns count as one.
fn expect_lines(member: &Member, words: &[&str], lines: &[&[&str]]) -> anyhow::Result<()> {
    let mut printed = String::new();
    let found = until(TIMEOUT, || {
        let mut command = kvorumctl_command().ok()?;
        let output = command.args(["--endpoints", &member.setup.client_url()]).args(words).output().ok()?;
        printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let all: Vec<_> =
            printed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        let is_printed =
            |texts: &&[&str]| all.iter().any(|line| texts.iter().all(|text| line.contains(text)));
        lines.iter().all(is_printed).then_some(())
    });
    found.with_context(|| format!("{words:?} lacks one of {lines:?}:\n{printed}"))
}

fn gauge(member: &Member, name: &str, site: &str) -> Option<f64> {
    metric_sum(member.address(), &format!("kvorum_site_{name}"), &format!("site=\"{site}\"")).ok()
}

fn wait_lag(member: &Member, site: &str, condition: impl Fn(f64) -> bool) -> anyhow::Result<()> {
    let lag = || gauge(member, "lag_seconds", site);
    until(TIMEOUT, || lag().filter(|lag| condition(*lag)).map(drop))
        .with_context(|| format!("at {}, the lag of {site} stays {:?}", member.name, lag()))
}

/// Waits until the metrics show that `active` has the only vote, and `standby` is current.
fn expect_roles(member: &Member, active: &str, standby: &str) -> anyhow::Result<()> {
    let read = || ["active", "voters"].map(|name| [active, standby].map(|site| gauge(member, name, site)));
    until(TIMEOUT, || (read() == [[Some(1.0), Some(0.0)]; 2]).then_some(()))
        .with_context(|| format!("{} shows {:?}", member.name, read()))?;
    assert_eq!(gauge(member, "lag_seconds", active), Some(0.0));
    wait_lag(member, standby, |lag| lag < 1.0)
}

#[test]
fn commands_and_metrics_show_the_roles_and_a_lag_that_grows_or_is_unknown() -> anyhow::Result<()> {
    let cluster = sites::start(&config(1)?.with_links(), 1)?;
    let (east, west) = (cluster.member(0), cluster.member(1));
    for (member, own, other) in [(east, EAST, WEST), (west, WEST, EAST)] {
        expect_roles(member, EAST, WEST)?;
        assert_eq!([own, other].map(|site| gauge(member, "info", site)), [Some(1.0), None]);
    }
    let loss: &[&str] = &["east is the active site; a failover to west would now lose 0.", " s of writes"];
    expect_lines(west, &["site", "list"], &[&[EAST, "active", "m1"], &[WEST, "standby", "m2", " s"]])?;
    expect_lines(west, &["status"], &[&["m1", "leader", EAST], &["m2", "standby", WEST], loss])?;
    expect_lines(west, &["doctor"], &[loss])?;

    cluster.links().partition(&[0], &[1], LinkState::Cut);
    wait_lag(east, WEST, f64::is_infinite)?;
    wait_lag(west, WEST, |lag| lag > 1.0 && lag.is_finite())?;
    let unknown: &[&str] = &["a failover to west would now lose an unknown span of writes"];
    expect_lines(east, &["site", "list"], &[&[WEST, "standby", "unknown", "m2 does not answer"]])?;
    expect_lines(west, &["site", "list"], &[&[WEST, "standby", "m2 lags by"]])?;
    expect_lines(east, &["status"], &[unknown])?;
    expect_lines(east, &["doctor", "-w", "jsonl"], &[&[unknown[0], "\"bad\""], &["m2 does not answer"]])?;

    cluster.links().heal();
    let printed = switch_over(&cluster, 0, WEST, &[])?;
    ensure!(printed.contains("west is the active site. Voters: m2"), "{printed}");
    [east, west].into_iter().try_for_each(|member| expect_roles(member, WEST, EAST))?;
    cluster.mark_passed()
}

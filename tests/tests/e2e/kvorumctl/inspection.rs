//! `keys stat`, `status`, `doctor` and `top`: they must show the correct state and no secrets.

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::{Cluster, EtcdRelease, ServerBinary, StandaloneServer, until};
use anyhow::{Context, ensure};
use serde_json::Value;

use crate::kvorumctl::{DEAD_URL, TIMEOUT, TestMember, run_with_env, stderr_text, stdout_text};

#[test]
fn keys_stat_counts_keys_per_prefix() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let client = member.client()?;
    for (key, value) in [("/stat/a/1", "12345"), ("/stat/a/2", "1"), ("/stat/b/x/1", "1"), ("/stat/c", "")] {
        client.put(key, value)?;
    }
    client.put("/stat/a/1", "123456")?;
    let json = member.run_kvorumctl(&["keys", "stat", "--prefix", "/stat/", "-w", "json"])?;
    let output: Value = serde_json::from_slice(&json.stdout).with_context(|| format!("{json:?}"))?;
    let groups = output["groups"].as_array().context("groups")?;
    let names: Vec<&str> = groups.iter().filter_map(|group| group["prefix"].as_str()).collect();
    ensure!(names == ["/stat/a/", "/stat/b/", "/stat/c"], "{output}");
    let first = &groups[0];
    ensure!((first["keys"] == 2) && (first["valueBytes"] == 7) && (first["versions"] == 3), "{output}");
    ensure!((output["all"]["keys"] == 4) && (output["all"]["keyBytes"] == 36), "{output}");
    let deeper = stdout_text(
        &member.run_kvorumctl(&["keys", "stat", "--prefix", "/stat/", "--depth", "2", "--limit", "1"])?,
    );
    ensure!(
        deeper.lines().count() == 3 && deeper.contains("/stat/b/x/") != deeper.contains("/stat/a/1"),
        "{deeper}"
    );
    member.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn keys_stat_shows_the_largest_groups_also_from_etcd() -> anyhow::Result<()> {
    for (program, history) in [(ServerBinary::kvorum()?, "2.0 kB"), (ServerBinary::etcd()?, "unknown")] {
        let node = StandaloneServer::start(&program, &[])?;
        let client = ::tests::Client::new(node.address())?;
        (0..100).try_for_each(|number| client.put(&format!("small-{number}"), "1").map(drop))?;
        (0..2).try_for_each(|_| client.put("the/large", &"x".repeat(2000)).map(drop))?;
        let stat = |more: &[&str]| kvorumctl(&[&["keys", "stat", "--endpoints", &node.url()], more].concat());
        let text = stat(&[])?;
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        ensure!(lines.len() == 33 && lines[1][0] == "the/" && lines[1][9..].join(" ") == history, "{text}");
        ensure!(lines[31][..2] == ["(others)", "71"] && lines[32][..2] == ["(all)", "101"], "{text}");
        ensure!(stat(&["--limit=0"])?.lines().count() == 103);
    }
    Ok(())
}

#[test]
fn status_does_not_wait_out_the_timeout_of_a_frozen_member() -> anyhow::Result<()> {
    let mut three = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let leader = three.wait_leader()?;
    let frozen = three.member(three.other_members(leader)[0]);
    frozen.pause()?;
    let leader_url = three.member(leader).setup.client_url();
    // It is found by the member list, or given.
    for endpoints in [leader_url.clone(), format!("{},{leader_url}", frozen.setup.client_url())] {
        let text = stdout_text(&run_with_env(&["status", "--endpoints", &endpoints], &[])?);
        let line = text.lines().find(|line| line.contains(&frozen.setup.client_url()));
        ensure!(line.is_some_and(|line| line.ends_with("--command-timeout waits longer")), "{text}");
    }
    frozen.resume()?;
    three.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn doctor_reports_problems_and_leaks_no_secrets() -> anyhow::Result<()> {
    let program = ServerBinary::kvorum()?;
    let mut three = Cluster::start(&ClusterConfig::new(&program, 3))?;
    let urls: Vec<String> = (0..3).map(|at| three.member(at).setup.client_url()).collect();
    let endpoints = format!("--endpoints={}", urls.join(","));
    let leader = three.wait_leader()?;
    three.member(leader).client()?.put("secret-key", "secret-value")?;
    let words = [endpoints.as_str(), "--user=ana:hush", "--command-timeout=20s", "doctor", "-w", "json"];
    // The speed of disks and network depends on the machine.
    let healthy = || -> Option<Value> {
        let output = run_with_env(&words, &[]).ok()?;
        let printed: Value = serde_json::from_slice(&output.stdout).ok()?;
        let bad = |one: &Value| one["level"] == "bad" && one["area"] != "disk" && one["area"] != "network";
        let is_healthy = !printed["findings"].as_array()?.iter().any(bad);
        (is_healthy && printed["members"].as_array()?.len() == 3).then_some(printed)
    };
    let printed = until(TIMEOUT, healthy).context("a healthy cluster is reported as unhealthy")?;
    let areas: Vec<&str> = printed["findings"]
        .as_array()
        .context("findings")?
        .iter()
        .filter_map(|one| one["area"].as_str())
        .collect();
    for area in
        ["members", "version", "leader", "alarms", "clock", "reach", "quota", "disk", "process", "config"]
    {
        ensure!(areas.contains(&area), "{area} is missing: {printed}");
    }
    let gone = three.other_members(leader)[0];
    three.member_mut(gone).kill()?;
    let bad = run_with_env(&[endpoints.as_str(), "--command-timeout=3s", "doctor"], &[])?;
    let text = stdout_text(&bad);
    ensure!(
        bad.status.code() == Some(1) && text.contains("does not answer") && text.contains("hint: "),
        "{bad:?}"
    );
    for secret in ["secret-key", "secret-value", "hush"] {
        ensure!(!text.contains(secret) && !printed.to_string().contains(secret), "{secret}");
    }
    let silent = run_with_env(&["--endpoints", DEAD_URL, "--command-timeout=1s", "doctor"], &[])?;
    ensure!(silent.status.code() == Some(1) && stdout_text(&silent).starts_with("bad "), "{silent:?}");
    let width = |columns: &[(&str, &str)]| -> anyhow::Result<usize> {
        let printed =
            stdout_text(&run_with_env(&[endpoints.as_str(), "--command-timeout=3s", "doctor"], columns)?);
        printed.lines().map(|line| line.chars().count()).max().context("lines")
    };
    let (usual, wide) = (width(&[])?, width(&[("COLUMNS", "120")])?);
    ensure!(usual <= 80 && wide > 80 && wide <= 120, "{usual} columns, and {wide} of 120");

    // It also works with etcd.
    let etcd = Cluster::start(&ClusterConfig::new(&ServerBinary::etcd_release(EtcdRelease::V3_4)?, 1))?;
    let theirs = run_with_env(
        &["--endpoints", &etcd.member(0).setup.client_url(), "--command-timeout=20s", "doctor"],
        &[],
    )?;
    ensure!(
        stdout_text(&theirs).contains(&EtcdRelease::V3_4.installed_version()?)
            && stdout_text(&theirs).contains("log syncs"),
        "{theirs:?}"
    );
    etcd.mark_passed()?;
    check_member_replace(&mut three, gone, &endpoints)?;
    three.mark_passed()
}

/// `member replace` is rejected while the member is running. Afterwards, a member with an empty directory can take its
/// place.
fn check_member_replace(three: &mut Cluster, gone: usize, endpoints: &str) -> anyhow::Result<()> {
    let other = three.other_members(gone)[0];
    let names = [three.member(gone).setup.name.clone(), three.member(other).setup.name.clone()];
    let replace =
        |name: &str| run_with_env(&[endpoints, "--command-timeout=20s", "member", "replace", name], &[]);
    let alive = replace(&names[1])?;
    ensure!(alive.status.code() == Some(1) && stderr_text(&alive).contains("still answers"), "{alive:?}");
    let replaced = until(TIMEOUT, || replace(&names[0]).ok().filter(|output| output.status.success()));
    let printed = stdout_text(&replaced.context("the member was not replaced")?);
    let cluster = printed.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
    let initial = cluster.with_context(|| printed.clone())?.trim_matches('"').to_owned();
    let repeated = replace(&names[0])?;
    ensure!(!repeated.status.success() && stderr_text(&repeated).contains("start it now"), "{repeated:?}");
    three.member(gone).wipe()?;
    let setup = &mut three.member_mut(gone).setup;
    (setup.initial_cluster, setup.state) = (initial, "existing");
    three.restart(gone)
}

#[test]
fn top_shows_members_and_rates() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let once = member.run_kvorumctl(&["top", "--once"])?;
    let output = stdout_text(&once);
    ensure!(
        once.status.success() && output.starts_with("revision ") && output.contains("leader"),
        "{once:?}"
    );
    ensure!(!output.contains('\u{1b}'), "colours or cursor movements without a terminal: {output}");
    ensure!(output.lines().all(|line| line.chars().count() <= 100), "{output}");
    let json = member.run_kvorumctl(&["top", "--once", "-w", "json"])?;
    let output: Value = serde_json::from_slice(&json.stdout)?;
    ensure!(
        output["members"][0]["role"] == "leader" && output["members"][0]["putsPerSecond"].is_number(),
        "{output}"
    );
    let unreachable = run_with_env(&["--endpoints", DEAD_URL, "--command-timeout=1s", "top", "--once"], &[])?;
    ensure!(unreachable.status.code() == Some(1), "{unreachable:?}");
    member.mark_passed()
}

//! Adds and removes members with etcdctl while the cluster serves requests, as in docs/operations/members.md.

use std::time::Duration;

use ::tests::cluster::{BackgroundWriter, ClusterConfig, program_under_test};
use ::tests::until;
use ::tests::{Cluster, operator_actions};
use anyhow::{Context, ensure};

use crate::support::make_leader;

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(15);

#[test]
fn cluster_grows_to_five_members_and_shrinks_to_one() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 1))?;
    let writer = BackgroundWriter::start(cluster.member(0).address(), "k", TIMEOUT)?;
    let mut alive = vec![0];
    for _ in 0..4 {
        let added = operator_actions::add_member(&mut cluster, &alive)?;
        alive.push(added);
        writer.wait_more_writes(10)?;
    }
    let list = cluster.etcdctl(&alive, &["member", "list"])?;
    ensure!(list.lines().filter(|line| line.contains(", started, ")).count() == 5, "five started:\n{list}");
    cluster.wait_equal_hashes(&alive)?;
    while alive.len() > 1 {
        // Removes the leader, unless the writer uses that member.
        let leader = cluster.wait_leader_among(&alive)?;
        let victim = if leader == 0 { *alive.last().context("more than one")? } else { leader };
        let id = cluster.member(victim).client()?.member_id()?;
        alive.retain(|number| *number != victim);
        operator_actions::remove_member(&cluster, &alive, id)?;
        wait_removed_member_stops(&mut cluster, victim)?;
        writer.wait_more_writes(10)?;
    }
    let report = writer.finish()?;
    report.check_no_lost_writes(&cluster.member(0).client()?)?;
    ensure!(cluster.member(0).client()?.members()?.len() == 1, "more than one member is left");
    cluster.mark_passed()
}

/// Checks that a removed member stops serving and logs the reason. Most also exit.
fn wait_removed_member_stops(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    let silent = until(TIMEOUT, || {
        let running = cluster.member_mut(number).is_running();
        (!running || !cluster.member(number).is_healthy()).then_some(())
    });
    ensure!(silent.is_some(), "it was removed and still serves:\n{}", cluster.member(number).log_tail());
    cluster.member(number).wait_log_text(&["removed"])?;
    if cluster.member(number).pid().is_some() {
        cluster.member_mut(number).kill()?;
    }
    Ok(())
}

#[test]
fn dead_member_is_replaced() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let writer = BackgroundWriter::start(cluster.member(0).address(), "k", TIMEOUT)?;
    let id = cluster.member(2).client()?.member_id()?;
    cluster.member_mut(2).kill()?;
    cluster.member(2).wipe()?;
    writer.wait_more_writes(10)?;
    let output = operator_actions::remove_member(&cluster, &[0, 1], id)?;
    ensure!(output.contains("removed from cluster"), "{output}");
    let new = operator_actions::add_member(&mut cluster, &[0, 1])?;
    writer.wait_more_writes(10)?;
    let report = writer.finish()?;
    report.check_no_lost_writes(&cluster.member(new).client()?)?;
    cluster.wait_equal_hashes(&[0, 1, new])?;
    cluster.mark_passed()
}

#[test]
fn learner_catches_up_and_is_promoted() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    cluster.member(0).client()?.put("k", "1")?;
    let learner = operator_actions::register_member(&mut cluster, &[0, 1, 2], &["--learner"])?;
    let list = cluster.etcdctl(&[0], &["member", "list"])?;
    let line = list.lines().find(|line| line.ends_with(", true")).with_context(|| list.clone())?.to_owned();
    ensure!(line.contains(", unstarted, "), "a learner that was never started: {line}");
    let id = line.split(',').next().context("an id")?.to_owned();
    let early = cluster.etcdctl(&[0, 1, 2], &["member", "promote", &id]);
    let early = early.err().context("a learner that was never started was promoted")?.to_string();
    ensure!(early.contains("can only promote a learner member which is in sync with leader"), "{early}");
    cluster.spawn_member(learner)?;
    let output = operator_actions::etcdctl_with_retry(&cluster, &[0, 1, 2], &["member", "promote", &id])?;
    ensure!(output.contains("promoted in cluster"), "{output}");
    cluster.member_mut(learner).wait_ready()?;
    ensure!(cluster.member(learner).client()?.get("k")?.as_deref() == Some("1"), "it reads");
    cluster.wait_equal_hashes(&[0, 1, 2, learner])?;
    cluster.mark_passed()
}

#[test]
fn member_moves_to_another_peer_url() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let id = cluster.member(1).client()?.member_id()?;
    // Uses the free port of a process that is never started.
    let unstarted = cluster.add_process("existing")?;
    let port = cluster.member(unstarted).setup.peer_port;
    let urls = format!("--peer-urls=http://127.0.0.1:{port}");
    let output = cluster.etcdctl(&[0], &["member", "update", &format!("{id:x}"), &urls])?;
    ensure!(output.contains("updated in cluster"), "{output}");
    cluster.member_mut(1).terminate()?;
    let setup = &mut cluster.member_mut(1).setup;
    (setup.peer_port, setup.advertised_port) = (port, port);
    cluster.restart(1)?;
    cluster.member(0).client()?.put("k", "1")?;
    ensure!(cluster.member(1).client()?.get("k")?.as_deref() == Some("1"), "it does not follow at its URL");
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    let known = cluster.member(2).client()?.members()?;
    let known = known.iter().find(|member| member.id == id).context("it is in the list")?;
    ensure!(known.peer_ur_ls == [format!("http://127.0.0.1:{port}")], "{known:?}");
    cluster.mark_passed()
}

#[test]
fn member_that_has_missed_a_move_finds_the_moved_member_after_its_crash() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&::tests::ServerBinary::kvorum()?, 3))?;
    cluster.member_mut(2).terminate()?;
    cluster.wait_leader_among(&[0, 1])?;
    let id = format!("{:x}", cluster.member(1).client()?.member_id()?);
    // Uses the free port of a process that is never started.
    let unstarted = cluster.add_process("existing")?;
    let port = cluster.member(unstarted).setup.peer_port;
    cluster.etcdctl(&[1], &["member", "update", &id, &format!("--peer-urls=http://127.0.0.1:{port}")])?;
    // Its log then says that the move is committed, while its database has the old URL.
    for value in ["1", "2"] {
        cluster.member(1).client()?.put("k", value)?;
    }
    cluster.kill_members(&[0, 1])?;
    cluster.spawn_member(2)?;
    let setup = &mut cluster.member_mut(1).setup;
    (setup.peer_port, setup.advertised_port) = (port, port);
    // So its first stream reports the old URL.
    setup.environment.push(("KVORUM_FAULT".to_owned(), "slow-replay".to_owned()));
    cluster.restart(1)?;
    cluster.member_mut(2).wait_ready()?;
    ensure!(cluster.member(2).client()?.get("k")?.as_deref() == Some("2"), "it lacks the last write");
    cluster.mark_passed()
}

#[test]
fn restarted_member_finds_leader_at_its_new_peer_url() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    cluster.member_mut(2).terminate()?;
    let id = cluster.member(1).client()?.member_id()?;
    // Uses the free port of a process that is never started.
    let unstarted = cluster.add_process("existing")?;
    let port = cluster.member(unstarted).setup.peer_port;
    let urls = format!("--peer-urls=http://127.0.0.1:{port}");
    operator_actions::etcdctl_with_retry(&cluster, &[0], &["member", "update", &format!("{id:x}"), &urls])?;
    cluster.member_mut(1).terminate()?;
    let setup = &mut cluster.member_mut(1).setup;
    (setup.peer_port, setup.advertised_port) = (port, port);
    cluster.restart(1)?;
    make_leader(&mut cluster, 1)?;
    cluster.member(1).client()?.put("k", "1")?;
    cluster.restart(2)?;
    ensure!(cluster.member(2).client()?.get("k")?.as_deref() == Some("1"), "it does not reach the leader");
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn etcdctl_shows_the_cluster_and_moves_the_leader() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let all = [0, 1, 2];
    cluster.member(0).client()?.put("k", "1")?;
    cluster.wait_equal_hashes(&all)?;
    let table = cluster.etcdctl(&all, &["endpoint", "status", "-w", "table"])?;
    ensure!(table.contains("| IS LEADER |") && table.contains("| ERRORS |"), "{table}");
    let cells = |row: &str| row.split('|').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
    let leaders =
        table.lines().map(cells).filter(|row| row.get(5).is_some_and(|cell| cell == "true")).count();
    ensure!(leaders == 1, "one leader:\n{table}");
    let hashes = cluster.etcdctl(&all, &["endpoint", "hashkv"])?;
    let mut hashes: Vec<&str> = hashes.lines().filter_map(|line| line.split(", ").nth(1)).collect();
    hashes.dedup();
    ensure!(hashes.len() == 1, "one hash: {hashes:?}");
    // Some versions of etcdctl print the plain form to standard error.
    let health = cluster.etcdctl(&all, &["endpoint", "health", "--write-out=json"])?;
    ensure!(health.matches(r#""health":true"#).count() == 3, "{health}");

    let old = cluster.wait_leader()?;
    let target = cluster.other_members(old)[0];
    let writer =
        BackgroundWriter::start(cluster.member(cluster.other_members(old)[1]).address(), "w", TIMEOUT)?;
    let id = format!("{:x}", cluster.member(target).client()?.member_id()?);
    let elsewhere = cluster.etcdctl(&[target], &["move-leader", &id]);
    ensure!(elsewhere.is_err(), "another member accepted move-leader");
    let output = cluster.etcdctl(&[old], &["move-leader", &id])?;
    ensure!(output.contains("Leadership transferred from"), "{output}");
    let moved = until(TIMEOUT, || (cluster.leader() == Some(target)).then_some(()));
    ensure!(moved.is_some(), "the leader is {:?} and not {target}", cluster.leader());
    writer.wait_more_writes(20)?;
    writer.finish()?.check_no_failures()?;
    cluster.mark_passed()
}

#[test]
fn refusals_beside_a_stopped_member_name_their_cause() -> anyhow::Result<()> {
    use std::io::Write as _;

    let mut cluster = Cluster::start(&ClusterConfig::new(&::tests::ServerBinary::kvorum()?, 3))?;
    cluster.member_mut(2).terminate()?;
    let body = r#"{"peerURLs":["http://127.0.0.1:1"]}"#;
    let mut stream = std::net::TcpStream::connect(cluster.member(0).address())?;
    write!(
        stream,
        "POST /v2/members HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    let answer = std::io::read_to_string(stream)?;
    ensure!(answer.contains(r#"{"message":"etcdserver: "#), "{answer}");

    let endpoints = format!("--endpoints={},{}", cluster.member(0).address(), cluster.member(1).address());
    // Until the two have a leader, it fails for that reason.
    let refusal = || ::tests::etcdctl::kvorumctl(&[&endpoints, "move-leader", "m3"]).err();
    until(4 * TIMEOUT, || refusal().filter(|error| error.to_string().contains("the new leader must run")))
        .context("no hint")?;
    cluster.mark_passed()
}

//! The five classes of failure in etcd's documentation, from an operator's view: a few followers, the leader, a
//! majority, a partition, and a failure during bootstrapping.

use std::thread;
use std::time::Duration;

use ::tests::cluster::{BackgroundWriter, ClusterConfig, LinkState, program_under_test};
use ::tests::{Client, ServerBinary, until};
use ::tests::{Cluster, operator_actions};
use anyhow::{Context as _, ensure};

/// A timeout for requests that fail without a majority.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(15);

#[test]
fn losing_a_minority_of_followers_fails_no_write() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 5))?;
    let leader = cluster.wait_leader()?;
    let followers = cluster.other_members(leader);
    let (dead, alive) = followers.split_at(2);
    let at_leader = BackgroundWriter::start(cluster.member(leader).address(), "leader-", TIMEOUT)?;
    let at_follower = BackgroundWriter::start(cluster.member(alive[0]).address(), "follower-", TIMEOUT)?;
    for number in dead {
        cluster.member_mut(*number).kill()?;
        at_follower.wait_more_writes(20)?;
    }
    at_leader.wait_more_writes(20)?;
    ensure!(cluster.leader() == Some(leader), "the leader changed");
    cluster.start_all()?;
    let reports = [at_leader.finish()?, at_follower.finish()?];
    for report in reports {
        report.check_no_failures()?;
        report.check_no_lost_writes(&cluster.member(dead[0]).client()?)?;
    }
    cluster.wait_equal_hashes(&[0, 1, 2, 3, 4])?;
    cluster.mark_passed()
}

#[test]
fn killed_leader_is_replaced_without_data_loss() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let old = cluster.wait_leader()?;
    let others = cluster.other_members(old);
    let writer = BackgroundWriter::start(cluster.member(others[0]).address(), "k", TIMEOUT)?;
    writer.wait_more_writes(20)?;
    cluster.member_mut(old).kill()?;
    let new = cluster.wait_leader_among(&others)?;
    writer.wait_more_writes(20)?;
    cluster.restart(old)?;
    ensure!(cluster.wait_leader()? == new, "the old leader became leader again just because it restarted");
    writer.wait_more_writes(20)?;
    let report = writer.finish()?;
    report.check_no_lost_writes(&cluster.member(old).client()?)?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}

/// A cluster whose leader changes only by a transfer, also on a busy machine.
fn without_elections(size: usize) -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, size).with_timing(100, 5_000))
}

#[test]
fn leadership_moves_to_a_member_whose_connection_returns_during_the_call() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&without_elections(3)?.with_links())?;
    let leader = cluster.wait_leader()?;
    let target = cluster.other_members(leader)[0];
    let (client, id) = (
        Client::with_timeout(cluster.member(leader).address(), 2 * TIMEOUT)?,
        cluster.member(target).client()?.member_id()?,
    );
    cluster.links().set_link_state(leader, target, LinkState::Cut);
    let call = thread::spawn(move || client.move_leader(id));
    cluster.member(leader).wait_log_text(&["leadership transfer starting"])?;
    cluster.links().heal();
    call.join().expect("no panic")?;
    cluster.mark_passed()
}

#[test]
fn stopping_leader_skips_members_that_have_stopped() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&without_elections(5)?)?;
    let leader = cluster.wait_leader()?;
    let ids = cluster
        .other_members(leader)
        .into_iter()
        .map(|number| Ok((cluster.member(number).client()?.member_id()?, number)));
    // Among equal logs, the highest id is chosen.
    let (id, stopped) = ids.collect::<anyhow::Result<Vec<_>>>()?.into_iter().max().context("a follower")?;
    let before = cluster.member(leader).log().len();
    cluster.member_mut(stopped).terminate()?;
    let has_noticed = |line: &str| line.contains("peer became inactive") && line.contains(&format!("{id:x}"));
    until(2 * TIMEOUT, || cluster.member(leader).log()[before..].lines().any(has_noticed).then_some(()))
        .context("it is still connected")?;
    cluster.member_mut(leader).terminate()?;
    let line = cluster.member(leader).wait_log_line(&["leadership transfer starting"])?;
    ensure!(!line.contains(&format!("{id:x}")), "{line}");
    cluster.mark_passed()
}

#[test]
fn put_at_a_cut_off_leader_is_executed_once_or_times_out() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links())?;
    let leader = cluster.wait_leader()?;
    let others = cluster.other_members(leader);
    let client = Client::with_timeout(cluster.member(leader).address(), 2 * TIMEOUT)?;
    let before = client.put("key", "old")?;
    cluster.links().partition(&[leader], &others, LinkState::Cut);
    let call = thread::spawn(move || client.put("key", "new"));
    cluster.wait_leader_among(&others)?;
    cluster.links().heal();
    match call.join().expect("no panic") {
        Ok(revision) => ensure!(revision == before + 1),
        Err(error) => ensure!(format!("{error:#}").contains("request timed out"), "{error:#}"),
    }
    cluster.mark_passed()
}

#[test]
fn quorum_loss_stops_writes_until_members_return() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let leader = cluster.wait_leader()?;
    let others = cluster.other_members(leader);
    let writer = BackgroundWriter::start(cluster.member(leader).address(), "k", SHORT_TIMEOUT)?;
    writer.wait_more_writes(20)?;
    let report = writer.finish()?;
    for number in &others {
        cluster.member_mut(*number).kill()?;
    }
    let alone = Client::with_timeout(cluster.member(leader).address(), SHORT_TIMEOUT)?;
    ensure!(alone.put("lonely", "x").is_err(), "a write without a majority was acknowledged");
    ensure!(alone.get("k00000000").is_err(), "a linearizable read without a majority was answered");
    ensure!(alone.get_serializable("k00000000")?.is_some(), "a serializable read needs no majority");
    ensure!(!cluster.member(leader).is_healthy(), "it reports that it is healthy without a majority");
    cluster.restart(others[0])?;
    ensure!(cluster.member(leader).client()?.put("together", "x")? > 0, "a revision");
    cluster.restart(others[1])?;
    report.check_no_lost_writes(&cluster.member(others[1]).client()?)?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}

#[test]
fn force_new_cluster_recovers_from_permanent_quorum_loss() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let writer = BackgroundWriter::start(cluster.member(0).address(), "k", SHORT_TIMEOUT)?;
    writer.wait_more_writes(20)?;
    let report = writer.finish()?;
    for number in [1, 2] {
        cluster.member_mut(number).kill()?;
        cluster.member(number).wipe()?;
    }
    cluster.member_mut(0).terminate()?;
    cluster.member_mut(0).setup.flags.push("--force-new-cluster".to_owned());
    cluster.restart(0)?;
    let client = cluster.member(0).client()?;
    ensure!(client.members()?.len() == 1, "the lost members are still in the list: {:?}", client.members()?);
    report.check_no_lost_writes(&client)?;
    cluster.member_mut(0).terminate()?;
    cluster.member_mut(0).setup.flags.retain(|flag| flag != "--force-new-cluster");
    cluster.restart(0)?;
    report.check_no_lost_writes(&cluster.member(0).client()?)?;
    let fourth = operator_actions::add_member(&mut cluster, &[0])?;
    let fifth = operator_actions::add_member(&mut cluster, &[0, fourth])?;
    report.check_no_lost_writes(&cluster.member(fifth).client()?)?;
    cluster.wait_equal_hashes(&[0, fourth, fifth])?;
    cluster.mark_passed()
}

#[test]
fn only_the_majority_serves_during_a_partition() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_links())?;
    let old = cluster.wait_leader()?;
    let others = cluster.other_members(old);
    let writer = BackgroundWriter::start(cluster.member(others[0]).address(), "k", TIMEOUT)?;
    writer.wait_more_writes(20)?;
    cluster.links().partition(&[old], &others, LinkState::Silent);
    let new = cluster.wait_leader_among(&others)?;
    writer.wait_more_writes(20)?;
    cluster.member(new).client()?.put("side", "majority")?;
    let parted = Client::with_timeout(cluster.member(old).address(), SHORT_TIMEOUT)?;
    ensure!(parted.get("side").is_err(), "a linearizable read was answered behind a partition");
    ensure!(parted.put("other", "minority").is_err(), "a write was acknowledged behind a partition");
    ensure!(parted.get_serializable("side")?.is_none(), "a partitioned member has received a value");
    cluster.links().heal();
    cluster.wait_leader()?;
    let healed = until(TIMEOUT, || cluster.member(old).client().ok()?.get("side").ok()?);
    ensure!(healed.as_deref() == Some("majority"), "after the partition it reads {healed:?}");
    let report = writer.finish()?;
    report.check_no_lost_writes(&cluster.member(old).client()?)?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}

#[test]
fn partitioned_follower_causes_no_election() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_links())?;
    let leader = cluster.wait_leader()?;
    let others = cluster.other_members(leader);
    let (parted, kept) = (others[0], others[1]);
    let writer = BackgroundWriter::start(cluster.member(kept).address(), "k", TIMEOUT)?;
    cluster.links().partition(&[parted], &[leader, kept], LinkState::Cut);
    let term = cluster.member(leader).client()?.status()?.raft_term;
    let lost = until(TIMEOUT, || (!cluster.member(parted).is_healthy()).then_some(()));
    ensure!(lost.is_some(), "it reports that it is healthy behind a partition");
    writer.wait_more_writes(100)?;
    cluster.links().heal();
    cluster.member_mut(parted).wait_ready()?;
    writer.wait_more_writes(100)?;
    let report = writer.finish()?;
    report.check_no_lost_writes(&cluster.member(parted).client()?)?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    // In etcd 3.4, pre-vote is disabled by default, so the term may grow and the leader may change.
    if !::tests::cluster::is_etcd(&program_under_test()?) {
        report.check_no_failures()?;
        let now = cluster.member(leader).client()?.status()?.raft_term;
        ensure!(now == term, "the reconnected follower started a new term: {term} before, {now} now");
    }
    cluster.mark_passed()
}

#[test]
fn leader_that_receives_no_messages_is_replaced() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3).with_links())?;
    let deaf = cluster.wait_leader()?;
    let others = cluster.other_members(deaf);
    for other in &others {
        cluster.links().set_link_state(*other, deaf, LinkState::Silent);
    }
    cluster.wait_leader_among(&others)?;
    let written = until(TIMEOUT, || cluster.member(others[0]).client().ok()?.put("k", "1").ok());
    ensure!(written.is_some(), "two connected members of three reject writes");
    let client = Client::with_timeout(cluster.member(deaf).address(), SHORT_TIMEOUT)?;
    if let Ok(value) = client.get("k") {
        ensure!(value.as_deref() == Some("1"), "a stale read at the isolated leader: {value:?}");
    }
    cluster.links().heal();
    cluster.wait_leader()?;
    cluster.wait_ready()?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}

#[test]
fn bootstrap_completes_after_a_wrong_name_is_fixed() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&program_under_test()?, 3))?;
    cluster.spawn_member(0)?;
    let alone = Client::with_timeout(cluster.member(0).address(), SHORT_TIMEOUT)?;
    ensure!(alone.put("k", "1").is_err(), "one of three founders acknowledged a write");
    ensure!(!cluster.member(0).is_healthy(), "one of three founders reports that it is healthy");
    // The second member is started with an unknown name.
    let right = cluster.member(1).setup.name.clone();
    cluster.member_mut(1).setup.name = "stranger".to_owned();
    cluster.spawn_member(1)?;
    let status = cluster.member_mut(1).wait_exit()?;
    ensure!(!status.success(), "with a wrong name it exited with {status}");
    cluster.member(1).wait_log_text(&["couldn't find local name \"stranger\" in the initial cluster"])?;
    cluster.member(1).wipe()?;
    cluster.member_mut(1).setup.name = right;
    cluster.start_all()?;
    cluster.member(0).client()?.put("k", "2")?;
    ensure!(cluster.member(2).client()?.get("k")?.as_deref() == Some("2"), "the third member differs");
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}

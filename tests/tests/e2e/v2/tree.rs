//! All members must show exactly the same v2 tree, also after restarts, a leader change, the installation of a
//! snapshot, and restoring a snapshot saved with `etcdctl snapshot save`.
//!
//! Compared are reads of the whole tree and of hidden nodes, the index, and the responses of waits for past events.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, http1, operator_actions, until};
use anyhow::{Context, ensure};

use crate::support::write_until_wal_truncated;

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The whole tree, and nodes that listings do not show.
const READS: [&str; 5] =
    ["?recursive=true", "/_hidden?recursive=true", "/d/_h?recursive=true", "/none", "/?sorted=true"];

/// Paths of waits at each index: all visible nodes, and hidden ones.
const WAITS: [&str; 2] = ["/?recursive=true&", "/_hidden?recursive=true&"];

/// Only every seventh event in the history is read.
const EVENTS_STEP: usize = 7;

/// Writes nodes of all kinds, and more events than the history keeps.
fn write_v2_tree(addresses: &[SocketAddr]) -> anyhow::Result<()> {
    let mut client = V2Client::new(addresses, TIMEOUT);
    let mut write = |method: &str, path: &str, form: &[(&str, &str)]| -> anyhow::Result<()> {
        let response = client.request_with_retry(method, path, form)?;
        ensure!(response.status < 300, "{method} {path}: {response:?}");
        Ok(())
    };
    for number in 0..400 {
        let (path, value) = (format!("/d/{}/{number}", number % 7), format!("%C3%BC%0A{number}"));
        write("PUT", &path, &[("value", &value)])?;
        write("POST", "/queue", &[("value", "job")])?;
        write("PUT", &format!("/leases/{number}"), &[("value", "x"), ("ttl", "86400")])?;
    }
    write("PUT", "/_hidden/a/_b", &[("value", "")])?;
    write("PUT", "/_hidden/c", &[("value", "c"), ("ttl", "3600")])?;
    write("PUT", "/d/_h/x", &[("value", "1")])?;
    write("PUT", "/empty", &[("dir", "true")])?;
    write("PUT", "/later", &[("dir", "true"), ("ttl", "7200")])?;
    write("PUT", "/later/inside", &[("value", "%3Cb%3E%26%22")])?;
    write("PUT", "/later?prevExist=true", &[("dir", "true"), ("ttl", "7300")])?;
    write("PUT", "/leases/1?prevExist=true", &[("refresh", "true"), ("ttl", "90000")])?;
    write("PUT", "/leases/2?prevValue=x", &[("value", "y")])?;
    write("DELETE", "/d/3?recursive=true", &[])?;
    write("DELETE", "/d/2/2", &[])
}

/// A response body and its index, without the remaining TTL, which depends on the clock.
fn get_without_ttl(address: SocketAddr, target: &str) -> anyhow::Result<String> {
    let request = http1::encode_request("GET", &format!("/v2/keys{target}"), &[], None);
    let reply = http1::send_on_new_connection(address, &request, TIMEOUT)?;
    let index = reply.header("x-etcd-index").unwrap_or_default();
    let mut parts = reply.body_text();
    while let Some(at) = parts.find("\"ttl\":") {
        let end = parts.get(at..).and_then(|rest| rest.find(',')).context("the ttl is not the last field")?;
        parts.replace_range(at..=at.saturating_add(end), "");
    }
    Ok(format!("{target} {} {index} {parts}", reply.status))
}

/// Everything that a member shows of the tree and its history.
fn dump_state(address: SocketAddr) -> anyhow::Result<String> {
    let mut state = String::new();
    for target in READS {
        writeln!(state, "{}", get_without_ttl(address, target)?)?;
    }
    let index = V2Client::new(&[address], TIMEOUT).request("GET", "/none", &[])?.index;
    let oldest = index.saturating_sub(999);
    // The event before the oldest one is no longer available. The latest event is always read.
    for since in (oldest.saturating_sub(1)..=index).rev().step_by(EVENTS_STEP) {
        writeln!(
            state,
            "{}",
            get_without_ttl(address, &format!("{}wait=true&waitIndex={since}", WAITS[0]))?
        )?;
    }
    let compacted =
        get_without_ttl(address, &format!("{}wait=true&waitIndex={}", WAITS[0], oldest.saturating_sub(1)))?;
    ensure!(compacted.contains(" 400 ") && compacted.contains("\"errorCode\":401"), "{compacted}");
    let hidden = get_without_ttl(address, &format!("{}wait=true&waitIndex={oldest}", WAITS[1]))?;
    ensure!(hidden.contains("/_hidden/c"), "{hidden}");
    writeln!(state, "{compacted}\n{hidden}")?;
    Ok(state)
}

/// Waits until a member shows the expected state; otherwise reports the difference.
fn wait_for_expected_tree(address: SocketAddr, expected: &str, after: &str) -> anyhow::Result<()> {
    let mut last = Ok(String::new());
    let same = until(TIMEOUT, || {
        last = dump_state(address);
        last.as_ref().is_ok_and(|last| last == expected).then_some(())
    });
    if same.is_some() {
        return Ok(());
    }
    let last = last?;
    let differs = last.lines().zip(expected.lines()).find(|(last, expected)| last != expected);
    anyhow::bail!("after {after} {address} differs: {differs:?}")
}

#[test]
fn tree_is_equal_on_all_members_after_snapshot_and_restarts() -> anyhow::Result<()> {
    let settings = ClusterConfig::new(&program_under_test()?, 3)
        .with_flags(&["--enable-v2=true", "--snapshot-count=10"]);
    let mut cluster = Cluster::start(&settings)?;
    let leader = cluster.wait_leader()?;
    let addresses: Vec<SocketAddr> =
        (0..cluster.len()).map(|number| cluster.member(number).address()).collect();
    let [one, other] = cluster.other_members(leader)[..] else { anyhow::bail!("three members") };
    // This member gets everything as a snapshot, because the others truncate the log entries that it needs.
    cluster.member_mut(other).kill()?;
    write_v2_tree(&[addresses[leader], addresses[one]])?;
    write_until_wal_truncated(&cluster, [one, leader])?;
    let expected = dump_state(addresses[leader])?;
    ensure!(expected.len() > 100_000, "{} bytes of an image", expected.len());
    wait_for_expected_tree(addresses[one], &expected, "writing")?;
    cluster.restart(other)?;
    wait_for_expected_tree(addresses[other], &expected, "a snapshot")?;
    cluster.member(other).wait_log_text(&["installed a snapshot"])?;

    cluster.member_mut(one).kill()?;
    cluster.restart(one)?;
    wait_for_expected_tree(addresses[one], &expected, "a restart")?;
    cluster.member_mut(leader).kill()?;
    cluster.wait_leader_among(&[one, other])?;
    for member in [one, other] {
        wait_for_expected_tree(addresses[member], &expected, "a change of the leader")?;
    }
    for member in [one, other] {
        cluster.member_mut(member).kill()?;
    }
    cluster.start_all()?;
    cluster.wait_leader()?;
    for address in &addresses {
        wait_for_expected_tree(*address, &expected, "a restart of all")?;
    }
    cluster.mark_passed()
}

#[test]
fn snapshot_restore_keeps_v2_store_and_event_history() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&["--enable-v2=true"]))?;
    cluster.wait_leader()?;
    let address = cluster.member(0).address();
    write_v2_tree(&[address])?;
    let expected = dump_state(address)?;
    let file = cluster.dir().join("archive");
    cluster.etcdctl(&[0], &["snapshot", "save", &file.to_string_lossy()])?;
    V2Client::new(&[address], TIMEOUT).request_with_retry("PUT", "/afterwards", &[("value", "1")])?;
    cluster.member_mut(0).kill()?;
    cluster.member(0).wipe()?;
    operator_actions::restore_with_history(cluster.member(0), &[&file.to_string_lossy()], "tests")?;
    cluster.restart(0)?;
    wait_for_expected_tree(address, &expected, "a restore")?;
    let response = V2Client::new(&[address], TIMEOUT).request("POST", "/queue", &[("value", "next")])?;
    ensure!(
        response.status == 201 && expected.contains(&format!(" {} ", response.index.saturating_sub(1))),
        "{response:?}"
    );
    cluster.mark_passed()
}

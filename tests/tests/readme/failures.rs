//! The failures that a cluster survives, or that one command repairs.

use ::tests::cluster::sites::{self, AUTO_REJOIN};
use ::tests::cluster::{BackgroundWriter, Member};
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::operator_actions::wait_voters;
use ::tests::{Cluster, etcdctl, repository_root, until};
use anyhow::{Context as _, ensure};
use backend::{Direction, Family, Options, Span, Store};

use crate::quick_start::check_curl_commands;
use crate::{TIMEOUT, config, curl, read_file};

/// Fails unless the member has the keys of the README's commands.
fn check_keys(member: &Member) -> anyhow::Result<()> {
    ensure!(member.client()?.get("color")?.as_deref() == Some("red"));
    ensure!(curl(member, "GET", "/v2/keys/message?quorum=true", None)?.contains("Hello world"));
    Ok(())
}

fn recover(member: &mut Member, lost: &str) -> anyhow::Result<()> {
    member.wait_no_leader()?;
    let output = member.recover(&[&format!("--lost={lost}"), "--yes"])?;
    ensure!(output.status.success(), "{output:?}");
    member.wait_ready()
}

#[test]
fn killed_leader_loses_no_write_and_catches_up() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3, &[])?)?;
    let leader = cluster.wait_leader()?;
    let follower = cluster.other_members(leader)[0];
    let writer = BackgroundWriter::start(cluster.member(follower).address(), "key/", TIMEOUT)?;
    writer.wait_more_writes(20)?;
    cluster.member_mut(leader).kill()?;
    writer.wait_more_writes(20)?;
    check_curl_commands(cluster.member(follower))?;
    cluster.restart(leader)?;
    writer.finish()?.check_no_lost_writes(&cluster.member(leader).client()?)?;
    check_keys(cluster.member(leader))?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.mark_passed()
}

/// The row "backups".
#[test]
fn encrypted_backups_restore_the_state_before_a_deletion() -> anyhow::Result<()> {
    const IDENTITY: &str = "tests/fixtures/encrypted-archive/key.txt";
    let (backups, identity) = (tempfile::tempdir()?, read_file(IDENTITY)?);
    let recipient =
        identity.split_whitespace().find(|word| word.starts_with("age1")).context("a public key")?;
    let archive = format!("--archive-dir={}", backups.path().display());
    let mut cluster = Cluster::start(&config(1, &[&archive, &format!("--backup-recipients={recipient}")])?)?;
    let member = cluster.member_mut(0);
    wait_metric(member.address(), "kvorum_snapshots_saved_total", "", 1.0..)?;
    check_curl_commands(member)?;
    let deleted = member.client()?.delete("color")?;
    let applied = metric_sum(member.address(), "etcd_server_proposals_applied_total", "")?;
    wait_metric(member.address(), "kvorum_archive_index", "", applied..)?;
    member.terminate()?;
    member.wipe()?;
    etcdctl::kvorumctl(&[
        "snapshot",
        "restore",
        &archive,
        &format!("--identity={}", repository_root().join(IDENTITY).display()),
        &format!("--to-revision={}", deleted - 1),
        &format!("--data-dir={}", member.data_dir().display()),
        &format!("--name={}", member.name),
        &format!("--initial-cluster={}", member.setup.initial_cluster),
        &format!("--initial-advertise-peer-urls={}", member.setup.peer_url()),
    ])?;
    member.start()?;
    check_keys(member)?;
    cluster.mark_passed()
}

/// The row "a member loses its volume".
#[test]
fn member_without_its_volume_rejoins_by_itself() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3, &AUTO_REJOIN)?)?;
    let old_ids = wait_voters(&cluster, 3)?;
    check_curl_commands(cluster.member(0))?;
    cluster.member_mut(2).kill()?;
    cluster.member(2).wipe()?;
    cluster.spawn_member(2)?;
    ensure!(!wait_voters(&cluster, 3)?.contains(&old_ids[2]));
    check_keys(cluster.member(2))?;
    cluster.mark_passed()
}

/// The row "the quorum is lost for good".
#[test]
fn recover_continues_from_one_survivor_and_makes_clients_list_again() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3, &[])?)?;
    cluster.member(0).wait_history_id()?;
    check_curl_commands(cluster.member(0))?;
    let revision = cluster.member(0).client()?.put("last", "write")?;
    cluster.kill_members(&[1, 2])?;
    recover(cluster.member_mut(0), "m2,m3")?;
    check_keys(cluster.member(0))?;
    let old = cluster.etcdctl(&[0], &["get", "color", &format!("--rev={revision}")]);
    ensure!(old.as_ref().is_err_and(|error| error.to_string().contains("compacted")), "{old:?}");
    cluster.mark_passed()
}

/// The row "a data centre is lost".
#[test]
fn standby_site_takes_over_with_revisions_and_leases() -> anyhow::Result<()> {
    let mut cluster = sites::start(&config(1, &[])?, 1)?;
    check_curl_commands(cluster.member(0))?;
    let client = cluster.member(0).client()?;
    client.put_with_lease("leased", client.grant_lease(600)?)?;
    let leased = client.get_prefix("leased")?.kvs;
    cluster.wait_equal_hashes(&[0, 1])?;
    cluster.kill_members(&[0])?;
    recover(cluster.member_mut(1), sites::EAST)?;
    check_keys(cluster.member(1))?;
    assert_eq!(cluster.member(1).client()?.get_prefix("leased")?.kvs, leased);
    check_curl_commands(cluster.member(1))?;
    cluster.mark_passed()
}

/// The row "members compare their data".
#[test]
fn member_that_lost_a_row_gets_an_alarm() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3, &["--corrupt-check-time=500ms"])?)?;
    wait_metric(cluster.member(2).address(), "kvorum_cluster_level", "", f64::from(types::LEVEL)..)?;
    check_curl_commands(cluster.member(2))?;
    let id = cluster.member(2).client()?.member_id()?;
    cluster.member_mut(2).terminate()?;
    let store = Store::open(&cluster.member(2).data_dir().join("member/db"), &Options::default())?;
    let mut batch = store.batch();
    let all = Span { lower: None, upper: None };
    batch.delete(Family::Keys, store.scan(Family::Keys, &all, Direction::Forward).key().context("a row")?);
    store.write(batch)?;
    store.flush()?;
    drop(store);
    cluster.spawn_member(2)?;
    let alarms =
        until(TIMEOUT, || cluster.etcdctl(&[0], &["alarm", "list"]).ok().filter(|text| !text.is_empty()));
    assert_eq!(alarms, Some(format!("memberID:{id} alarm:CORRUPT \n")));
    cluster.mark_passed()
}

//! `snapshot save` has every acknowledged write, or fails and names the flag that saves what the member has.

use std::fs;
use std::process::Output;
use std::time::{Duration, SystemTime};

use ::tests::cluster::{ClusterConfig, LinkState, Proxy, ProxyKind, sites};
use ::tests::etcdctl::{self, kvorumctl_command};
use ::tests::{Cluster, ServerBinary, http1, json, until};
use anyhow::{Context as _, ensure};

use super::automatic::{TIMEOUT, files_with_extension};

const EARLY: &str = "key-early";
const LATE: &str = "key-late";

fn config(size: usize) -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, size).with_links().with_flags(&["--bcrypt-cost=4"]))
}

/// The result of one `snapshot save`.
#[derive(Debug)]
struct Saved {
    output: Output,
    /// Which of the two keys the file has, if there is one.
    keys: Option<[bool; 2]>,
}

impl Saved {
    fn stderr(&self) -> String {
        String::from_utf8_lossy(&self.output.stderr).into_owned()
    }

    fn expect_current(&self) -> anyhow::Result<()> {
        ensure!(self.output.status.success() && self.keys == Some([true; 2]), "{self:?}");
        ensure!(self.stderr().is_empty(), "{self:?}");
        Ok(())
    }

    fn expect_stale(&self) -> anyhow::Result<()> {
        ensure!(self.output.status.success() && self.keys == Some([true, false]), "{self:?}");
        ensure!(self.stderr().contains("may lack acknowledged writes"), "{self:?}");
        Ok(())
    }

    fn expect_refusal(&self, text: &str) -> anyhow::Result<()> {
        ensure!(self.output.status.code() == Some(5) && self.keys.is_none(), "{self:?}");
        ensure!(self.stderr().contains(text), "{self:?}");
        Ok(())
    }
}

fn save_at(endpoints: &str, flags: &[&str]) -> anyhow::Result<Saved> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("backup.db");
    let mut command = kvorumctl_command()?;
    let output =
        command.args(["--endpoints", endpoints, "snapshot", "save"]).args(flags).arg(&file).output()?;
    let keys = fs::read(&file)
        .ok()
        .map(|bytes| [EARLY, LATE].map(|key| String::from_utf8_lossy(&bytes).contains(key)));
    Ok(Saved { output, keys })
}

fn save(cluster: &Cluster, members: &[usize], flags: &[&str]) -> anyhow::Result<Saved> {
    let urls: Vec<_> = members.iter().map(|number| cluster.member(*number).setup.client_url()).collect();
    save_at(&urls.join(","), flags)
}

/// Writes one key to all members, cuts off the last member, and writes the other key.
fn cut_off_last_member(cluster: &Cluster, flags: &[&str]) -> anyhow::Result<()> {
    let last = cluster.len() - 1;
    cluster.etcdctl(&[last], &[flags, &["put", EARLY, "1"]].concat())?;
    let others = cluster.other_members(last);
    cluster.links().partition(&[last], &others, LinkState::Silent);
    // With users, only a login can tell whether the others have a leader.
    let put = || cluster.etcdctl(&[0], &[flags, &["put", LATE, "1"]].concat()).ok();
    until(TIMEOUT, put).map(drop).context("the others accept no write")
}

#[test]
fn cut_off_member_gives_a_snapshot_only_with_the_flag() -> anyhow::Result<()> {
    let cluster = Cluster::start(&config(3)?)?;
    cut_off_last_member(&cluster, &[])?;
    save(&cluster, &[2], &["--command-timeout=1h"])?.expect_refusal("it has no quorum")?;
    save(&cluster, &[2], &["--allow-stale"])?.expect_stale()?;
    save(&cluster, &[2, 1, 0], &[])?.expect_current()?;
    save(&cluster, &[2, 1], &["--allow-stale"])?.expect_refusal("one selected node")?;

    let file = cluster.dir().join("etcdctl.db");
    let refused = cluster.etcdctl(&[2], &["snapshot", "save", &file.to_string_lossy()]);
    let refused = refused.err().context("etcdctl saves an old snapshot")?.to_string();
    ensure!(refused.contains("`kvorumctl snapshot save --allow-stale`") && !file.exists(), "{refused}");

    let post = |number: usize, allows_stale: bool| {
        let header = [("Grpc-Metadata-Kvorum-Allow-Stale".to_owned(), allows_stale.to_string())];
        let request = http1::encode_request("POST", "/v3/maintenance/snapshot", &header, Some(b"{}"));
        http1::send_on_new_connection(cluster.member(number).address(), &request, TIMEOUT)
            .map(|reply| (reply.status, reply.body_text()))
    };
    let (status, text) = post(2, false)?;
    ensure!(status == 400 && text.contains("Kvorum-Allow-Stale"), "{status}: {text}");
    for (number, allows_stale) in [(2, true), (0, false)] {
        let (status, text) = post(number, allows_stale)?;
        ensure!(status == 200 && text.contains("\"header\"") != allows_stale, "{number}: {status}");
    }

    cluster.links().heal();
    cluster.wait_leader_among(&[0, 1, 2])?;
    save(&cluster, &[2], &[])?.expect_current()?;
    cluster.mark_passed()
}

#[test]
fn member_that_started_without_a_quorum_is_named_with_the_way_to_keep_its_data() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3)?)?;
    cluster.kill_members(&[0, 1, 2])?;
    cluster.spawn_member(0)?;
    cluster.member(0).wait_no_leader()?;
    for flags in [&["--command-timeout=1s"][..], &["--command-timeout=1s", "--allow-stale"]] {
        let saved = save(&cluster, &[0], flags)?;
        saved.expect_refusal("the member runs, but serves no clients yet")?;
        saved.expect_refusal("`kvorumctl backup")?;
    }
    let stopped = save(&cluster, &[1], &["--command-timeout=1s"])?;
    ensure!(stopped.keys.is_none() && !stopped.stderr().contains("serves no clients"), "{stopped:?}");
    cluster.mark_passed()
}

#[test]
fn only_root_saves_a_stale_snapshot_and_needs_no_login() -> anyhow::Result<()> {
    const ROOT: &str = "--user=root:secret";
    let cluster = Cluster::start(&config(3)?)?;
    etcdctl::create_users(|words| cluster.etcdctl(&[0], words).map(drop))?;
    cut_off_last_member(&cluster, &[ROOT])?;
    save(&cluster, &[2], &[ROOT])?.expect_refusal("--allow-stale")?;
    save(&cluster, &[2], &[ROOT, "--allow-stale"])?.expect_stale()?;
    for (user, refusal) in [
        ("--user=", "user name is empty"),
        ("--user=root:wrong", "authentication failed"),
        ("--user=ana:word", "permission denied"),
    ] {
        save(&cluster, &[2], &[user, "--allow-stale"])?.expect_refusal(refusal)?;
    }
    save(&cluster, &[2, 1, 0], &[ROOT])?.expect_current()?;
    cluster.mark_passed()
}

#[test]
fn save_outlasts_an_election_and_alarms() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3)?)?;
    let leader = cluster.wait_leader()?;
    for key in [EARLY, LATE] {
        cluster.member(leader).client()?.put(key, "1")?;
    }
    let follower = cluster.other_members(leader)[0];
    cluster.kill_members(&[leader])?;
    save(&cluster, &[follower], &[])?.expect_current()?;

    let id = cluster.member(follower).client()?.member_id()?.to_string();
    let raise = |alarm: &str| {
        let request = serde_json::json!({"action": "ACTIVATE", "memberID": id, "alarm": alarm});
        json::call_v3(cluster.member(follower).address(), "maintenance/alarm", &request)
    };
    raise("NOSPACE")?;
    save(&cluster, &[follower], &[])?.expect_current()?;
    raise("CORRUPT")?;
    let saved = save(&cluster, &[follower], &[])?;
    ensure!(saved.keys == Some([true; 2]) && saved.stderr().contains("CORRUPT"), "{saved:?}");
    save(&cluster, &[0, 1, 2], &[])?.expect_current()?;
    cluster.mark_passed()
}

#[test]
fn standby_without_a_leader_gives_a_snapshot_only_with_the_flag() -> anyhow::Result<()> {
    let cluster = sites::start(&config(1)?, 1)?;
    cut_off_last_member(&cluster, &[])?;
    save(&cluster, &[1], &[])?.expect_refusal("--allow-stale")?;
    save(&cluster, &[1], &["--allow-stale"])?.expect_stale()?;
    cluster.links().heal();
    sites::wait_healthy(&cluster, &[1])?;
    save(&cluster, &[1], &[])?.expect_current()?;
    cluster.mark_passed()
}

#[test]
fn grpc_proxy_finds_a_current_member_or_passes_on_the_refusal() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(3)?)?;
    let proxy = Proxy::start_with_cluster(&mut cluster, ProxyKind::Grpc)?;
    let endpoint = proxy.address.to_string();
    cut_off_last_member(&cluster, &[])?;
    for _ in 0..cluster.len() {
        save_at(&endpoint, &[])?.expect_current()?;
    }
    cluster.kill_members(&[0, 1])?;
    save_at(&endpoint, &[])?.expect_refusal("--allow-stale")?;
    save_at(&endpoint, &["--allow-stale"])?.expect_stale()?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn cut_off_etcd_gives_a_snapshot_only_with_the_flag() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::etcd()?, 3).with_links())?;
    cut_off_last_member(&cluster, &[])?;
    save(&cluster, &[2], &[])?.expect_refusal("--allow-stale")?;
    save(&cluster, &[2], &["--allow-stale"])?.expect_stale()?;
    save(&cluster, &[1], &[])?.expect_current()?;
    cluster.mark_passed()
}

#[test]
fn last_copy_is_saved_with_a_warning() -> anyhow::Result<()> {
    let cluster = Cluster::start(&config(1)?)?;
    let member = cluster.member(0);
    member.client()?.put(EARLY, "1")?;
    fs::rename(member.data_dir(), cluster.dir().join("moved"))?;
    member.wait_log_text(&["the data directory is gone"])?;
    save(&cluster, &[0], &[])?.expect_stale()?;
    cluster.mark_passed()
}

#[test]
fn automatic_snapshot_without_a_quorum_is_dated_by_its_last_write() -> anyhow::Result<()> {
    let seconds = || SystemTime::UNIX_EPOCH.elapsed().as_ref().map(Duration::as_secs).ok();
    let mut cluster = Cluster::new_unstarted(&config(3)?)?;
    let dir = cluster.dir().join("snapshots");
    let flags = [format!("--snapshot-dir={}", dir.display()), "--snapshot-every=10s".to_owned()];
    cluster.member_mut(2).setup.flags.extend(flags);
    cluster.start_all()?;
    cluster.member(2).wait_history_id()?;
    cluster.member(2).wait_log_text(&["wrote an automatic snapshot"])?;
    cut_off_last_member(&cluster, &[])?;
    let cut_at = seconds().context("no time")?;
    let find = || {
        let has_key = |file: &std::path::PathBuf| {
            fs::read(file).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(EARLY))
        };
        files_with_extension(&dir, ".db").ok()?.into_iter().find(has_key)
    };
    let file = until(TIMEOUT, find).context("no snapshot is written")?;
    let name = file.file_name().context("no name")?.to_string_lossy();
    let dated: u64 = name.split('-').nth(3).context("no time in the name")?.parse()?;
    // The time is rounded up, and the member looks at its log twice a second. The snapshot is written about ten seconds later.
    ensure!(dated <= cut_at + 3, "{name} is dated after {cut_at}");
    cluster.mark_passed()
}

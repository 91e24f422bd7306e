//! `--auto-rejoin`: when a member without data founds a cluster, replaces its old identity, or waits.

use std::fs;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::operator_actions::wait_voters;
use ::tests::{Cluster, ServerBinary, etcdctl, until};
use anyhow::ensure;

const FLAGS: [&str; 2] = ["--auto-rejoin", "--peer-network-trusted"];

fn config() -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&FLAGS))
}

/// Returns the ids, when a write is on all members.
fn start(config: &ClusterConfig) -> anyhow::Result<(Cluster, Vec<u64>)> {
    let cluster = Cluster::start(config)?;
    let ids = wait_voters(&cluster, 3)?;
    cluster.etcdctl(&[0, 1, 2], &["put", "key-1", "kept"])?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    Ok((cluster, ids))
}

/// Does what a member of the old history advises. Those before it have founded the new one.
fn ensure_forced_start_keeps_data(cluster: &mut Cluster, old: usize) -> anyhow::Result<()> {
    (0..=old).try_for_each(|number| cluster.member_mut(number).kill())?;
    cluster.member_mut(old).setup.flags.push("--force-new-cluster".to_owned());
    cluster.restart(old)?;
    ensure!(cluster.etcdctl(&[old], &["get", "key-1"])?.contains("kept"));
    Ok(())
}

#[test]
fn empty_member_and_new_names_join_and_an_old_volume_is_refused() -> anyhow::Result<()> {
    let (mut cluster, old_ids) =
        start(&config()?.with_flags(&["--bcrypt-cost=4", "--audit-log-path=stderr"]))?;
    let aside = cluster.dir().join("aside");
    cluster.member_mut(2).kill()?;
    fs::rename(cluster.member(2).data_dir(), &aside)?;
    for _ in 0..2 {
        cluster.add_process("new")?;
    }
    (2..5).try_for_each(|number| cluster.spawn_member(number))?;
    let ids = wait_voters(&cluster, 5)?;
    ensure!(ids[..2] == old_ids[..2] && !ids.contains(&old_ids[2]), "{old_ids:x?} became {ids:x?}");
    cluster.wait_equal_hashes(&[0, 1, 2, 3, 4])?;
    for (operation, id) in [("MemberRemove", old_ids[2]), ("MemberAdd", ids[2]), ("MemberPromote", ids[2])] {
        let line = format!(r#""{operation}","result":"ok","api":"rejoin","target_member":"{id:x}""#);
        let is_audited = || (0..5).any(|number| cluster.member(number).log().contains(&line)).then_some(());
        ensure!(until(Duration::from_mins(1), is_audited).is_some(), "no audit log has {line}");
    }

    cluster.member_mut(2).kill()?;
    cluster.member(2).wipe()?;
    fs::rename(&aside, cluster.member(2).data_dir())?;
    cluster.spawn_member(2)?;
    cluster.member_mut(2).wait_exit()?;
    cluster.member(2).wait_log_text(&["permanently removed"])?;

    // Users of the API are not needed.
    etcdctl::create_users(|words| cluster.etcdctl(&[0, 1], words).map(drop))?;
    cluster.member(2).wipe()?;
    cluster.spawn_member(2)?;
    cluster.member(2).wait_log_text(&["this member had no data, and was added"])?;
    // A learner would refuse it.
    let read =
        until(Duration::from_mins(1), || cluster.etcdctl(&[2], &["--user=ana:word", "get", "key-1"]).ok());
    ensure!(read.is_some_and(|read| read.contains("kept")), "it was not promoted");
    cluster.mark_passed()
}

#[test]
fn without_a_majority_members_wait_for_a_late_volume_or_a_forced_start() -> anyhow::Result<()> {
    let (mut cluster, old_ids) = start(&config()?)?;
    let aside = cluster.dir().join("aside");
    (0..3).try_for_each(|number| cluster.member_mut(number).kill())?;
    fs::rename(cluster.member(1).data_dir(), &aside)?;
    cluster.member(2).wipe()?;
    (1..3).try_for_each(|number| cluster.spawn_member(number))?;
    let silent = format!("{} may have data, and cannot be asked", cluster.member(0).setup.peer_url());
    (1..3).try_for_each(|number| cluster.member(number).wait_log_text(&[&silent]))?;
    cluster.spawn_member(0)?;
    (1..3).try_for_each(|number| cluster.member(number).wait_log_text(&["run `kvorum recover`"]))?;
    fs::rename(&aside, cluster.member(1).data_dir())?;
    ensure!(wait_voters(&cluster, 3)?[..2] == old_ids[..2], "the late volume was not used");

    for number in 1..3 {
        cluster.member_mut(number).kill()?;
        cluster.member(number).wipe()?;
    }
    (1..3).try_for_each(|number| cluster.spawn_member(number))?;
    cluster.member_mut(0).setup.flags.push("--force-new-cluster".to_owned());
    cluster.member_mut(0).kill()?;
    cluster.spawn_member(0)?;
    wait_voters(&cluster, 3)?;
    ensure!(cluster.etcdctl(&[1, 2], &["get", "key-1"])?.contains("kept"));
    cluster.mark_passed()
}

#[test]
fn running_member_is_not_replaced_and_the_leader_needs_the_flag() -> anyhow::Result<()> {
    let (mut cluster, ids) = start(&config()?)?;
    let twin = cluster.add_process("new")?;
    let urls = [0, 1, twin].map(|number| cluster.member(number).setup.peer_url());
    let setup = &mut cluster.member_mut(twin).setup;
    setup.initial_cluster = format!("m1={},m2={},m3={}", urls[0], urls[1], urls[2]);
    "m3".clone_into(&mut setup.name);
    cluster.spawn_member(twin)?;
    cluster.member(twin).wait_log_text(&["has not been silent for long enough"])?;

    for number in 0..2 {
        cluster.member_mut(number).setup.flags.retain(|flag| !FLAGS.contains(&flag.as_str()));
        cluster.member_mut(number).kill()?;
        cluster.restart(number)?;
    }
    // The twin goes first, or it would rightly take the place.
    cluster.member_mut(twin).kill()?;
    cluster.member_mut(2).kill()?;
    cluster.spawn_member(twin)?;
    cluster.member(twin).wait_log_text(&["the leader runs without --auto-rejoin"])?;
    let members = cluster.member(0).client()?.members()?;
    ensure!(members.len() == 3 && members.iter().all(|member| ids.contains(&member.id)), "{members:?}");
    cluster.mark_passed()
}

#[test]
fn cluster_grows_only_with_its_token_and_if_no_member_would_found_another() -> anyhow::Result<()> {
    const WARNING: &str = "could bootstrap a second cluster";
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&FLAGS))?;
    let (short_list, new) = (cluster.member(0).setup.initial_cluster.clone(), cluster.add_process("new")?);
    let token = std::mem::replace(&mut cluster.member_mut(new).setup.token, "staging".to_owned());
    cluster.spawn_member(new)?;
    cluster.member(new).wait_log_text(&["the leader has another --initial-cluster-token"])?;
    cluster.member_mut(new).kill()?;
    cluster.member_mut(new).setup.token = token;
    cluster.spawn_member(new)?;
    cluster.member(new).wait_log_text(&["would list no majority"])?;
    let whole_list = cluster.member(new).setup.initial_cluster.clone();
    let mut restart_first = |list| {
        cluster.member_mut(0).setup.initial_cluster = list;
        cluster.member_mut(0).kill()?;
        cluster.spawn_member(0)?;
        wait_voters(&cluster, 2).map(|_| cluster.member(0).log())
    };
    ensure!(!restart_first(whole_list)?.contains(WARNING));
    restart_first(short_list)?;
    cluster.member(0).wait_log_text(&[WARNING])?;
    cluster.mark_passed()
}

#[test]
fn cluster_founded_again_refuses_members_of_the_old_history() -> anyhow::Result<()> {
    let (mut cluster, _) = start(&config()?)?;
    for number in 3..5 {
        cluster.add_process("new")?;
        cluster.spawn_member(number)?;
        wait_voters(&cluster, number + 1)?;
    }
    cluster.member(0).wait_log_text(&["does not list all members"])?;
    cluster.wait_equal_hashes(&[0, 1, 2, 3, 4])?;
    (0..5).try_for_each(|number| cluster.member_mut(number).kill())?;
    (0..3).try_for_each(|number| cluster.member(number).wipe())?;
    (0..3).try_for_each(|number| cluster.spawn_member(number))?;
    (0..3).try_for_each(|number| cluster.member(number).wait_history_id())?;

    cluster.spawn_member(3)?;
    cluster.member(3).wait_log_text(&["has another history than"])?;
    cluster.member(0).wait_log_line(&["rejected a request from a peer", "but with the history"])?;
    ensure!(!cluster.etcdctl(&[0, 1, 2], &["get", "key-1"])?.contains("kept"));
    ensure_forced_start_keeps_data(&mut cluster, 3)?;
    cluster.mark_passed()
}

#[test]
fn last_member_with_data_keeps_it_when_two_bootstrap_while_its_volume_is_not_mounted() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    cluster.member(2).wait_history_id()?;
    cluster.etcdctl(&[2], &["put", "key-1", "kept"])?;
    // A member that was stopped has applied all that it has answered.
    (0..3).rev().try_for_each(|number| cluster.member_mut(number).terminate().map(drop))?;
    (0..2).try_for_each(|number| cluster.member(number).wipe())?;
    cluster.bootstrap_without(2)?;
    (0..20).try_for_each(|_| cluster.member(0).client()?.put("key-1", "replaced").map(drop))?;

    cluster.spawn_member(2)?;
    cluster.member(2).wait_log_text(&["has another history than"])?;
    let doctor = etcdctl::kvorumctl(&["doctor", "--endpoints", &cluster.member(0).setup.client_url()]);
    let findings = doctor.unwrap_or_else(|error| error.to_string());
    ensure!(findings.contains("1 down; 0 more can fail"), "{findings}");
    ensure_forced_start_keeps_data(&mut cluster, 2)?;
    cluster.mark_passed()
}

#[test]
fn unusable_directories_do_not_cost_the_old_identity() -> anyhow::Result<()> {
    let (mut cluster, ids) = start(&config()?)?;
    let (aside, file) = (cluster.dir().join("aside"), cluster.dir().join("file"));
    cluster.member_mut(2).kill()?;
    fs::rename(cluster.member(2).data_dir(), &aside)?;
    fs::write(&file, "")?;
    for (wal_dir, reason) in
        [(aside.join("member/wal"), "--wal-dir is not empty"), (file.join("wal"), "not a directory")]
    {
        cluster.member_mut(2).setup.flags.push(format!("--wal-dir={}", wal_dir.display()));
        cluster.spawn_member(2)?;
        cluster.member_mut(2).wait_exit()?;
        cluster.member(2).wait_log_text(&[reason])?;
        cluster.member_mut(2).setup.flags.pop();
    }
    fs::rename(&aside, cluster.member(2).data_dir())?;
    cluster.spawn_member(2)?;
    ensure!(wait_voters(&cluster, 3)? == ids);
    cluster.mark_passed()
}

#[test]
fn flag_needs_peer_certificates_that_clients_lack() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    for name in ["one", "other"] {
        etcdctl::kvorumctl(&[
            "tls",
            "init",
            "--hosts=127.0.0.1",
            "--dir",
            &dir.path().join(name).to_string_lossy(),
        ])?;
    }
    fs::copy(dir.path().join("one/ca.pem"), dir.path().join("copy.pem"))?;
    let peers = "--listen-peer-urls=https://127.0.0.1:1 --peer-cert-file=@/one/peer.pem --peer-key-file=@/one/peer-key.pem";
    let verified = format!("{peers} --peer-trusted-ca-file=@/one/ca.pem");
    for (flags, is_accepted) in [
        (String::new(), false),
        ("--peer-network-trusted".to_owned(), true),
        (format!("{peers} --peer-cert-allowed-cn=peer"), false),
        (format!("{verified} --trusted-ca-file=@/copy.pem"), false),
        (format!("{verified} --trusted-ca-file=@/copy.pem --peer-cert-allowed-cn=peer"), true),
        (format!("{verified} --trusted-ca-file=@/other/ca.pem"), true),
        (
            format!(
                "{verified} --peer-cert-allowed-cn=peer --listen-peer-urls=https://127.0.0.1:1,http://127.0.0.1:2"
            ),
            false,
        ),
    ] {
        let words = format!("config check --auto-rejoin {flags}").replace('@', &dir.path().to_string_lossy());
        let output = ServerBinary::kvorum()?.run(&words.split_whitespace().collect::<Vec<_>>())?;
        let is_refused = String::from_utf8_lossy(&output.stderr).contains("--peer-network-trusted");
        ensure!((output.status.success(), is_refused) == (is_accepted, !is_accepted), "{flags}: {output:?}");
    }
    Ok(())
}

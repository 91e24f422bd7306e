//! A member that executes itself again keeps its settings and its rights, and begins no cluster of its own.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::process::Command;

use ::tests::cluster::ClusterConfig;
use anyhow::{Context as _, ensure};
use rustix::process::Signal;

use super::{
    LOST, expect_recovered_once, expect_superseded, recover, recovered_cluster, start_named,
    start_without_quorum,
};
use crate::cluster::startup::{
    ALL, FORCE, config, expect_log, expect_value, expect_waiting, lose_volumes, write,
};

const CONFIG_FILE: &str = "--config-file=settings.yml";

#[test]
fn force_new_cluster_is_not_repeated_from_any_source() -> anyhow::Result<()> {
    // The flag has no effect at a first start, so these members form one cluster.
    let mut cluster = ::tests::Cluster::new_unstarted(&ClusterConfig { size: 4, ..config()? })?;
    cluster.member_mut(1).setup.flags.push(FORCE.to_owned());
    cluster.member_mut(2).setup.environment.push(("ETCD_FORCE_NEW_CLUSTER".to_owned(), "true".to_owned()));
    cluster.member_mut(3).setup.flags.push(CONFIG_FILE.to_owned());
    fs::write(cluster.member(3).dir().join("settings.yml"), "force-new-cluster: true")?;
    cluster.start_all()?;
    (0..4).try_for_each(|number| cluster.member(number).wait_history_id())?;
    write(&cluster, &[0, 1, 2, 3], "first")?;
    (1..4).try_for_each(|number| cluster.member(number).pause())?;
    recover(cluster.member(0), &["--lost=m2,m3,m4"])?;
    for number in 1..4 {
        cluster.member(number).resume()?;
        expect_superseded(cluster.member_mut(number))?;
    }
    cluster.mark_passed()
}

/// The signal is not ignored for a moment before the restart, and no test can aim a write at that moment.
#[test]
fn every_thread_blocks_sigpipe() -> anyhow::Result<()> {
    let cluster = ::tests::Cluster::start(&ClusterConfig { size: 1, ..config()? })?;
    cluster.member(0).pause()?;
    for thread in fs::read_dir(format!("/proc/{}/task", cluster.member(0).pid().context("it runs")?))? {
        let status = fs::read_to_string(thread?.path().join("status"))?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).context("a signal mask")?;
        ensure!(u64::from_str_radix(mask.trim(), 16)? & (1 << (Signal::PIPE.as_raw() - 1)) != 0, "{status}");
    }
    cluster.member(0).resume()?;
    cluster.mark_passed()
}

#[test]
fn changed_config_file_has_no_effect_except_for_a_reloaded_log_level() -> anyhow::Result<()> {
    for change in [None, Some("[broken"), Some("max-request-bytes: 2000000")] {
        let mut cluster = start_named(&config()?)?;
        cluster.kill_members(&ALL)?;
        let file = cluster.member(0).dir().join("settings.yml");
        fs::write(&file, "log-level: error\nmax-request-bytes: 1234567")?;
        cluster.member_mut(0).setup.flags.push(CONFIG_FILE.to_owned());
        start_without_quorum(&mut cluster, 0)?;
        fs::write(&file, "debug: true")?;
        cluster.member(0).signal(Signal::HUP)?;
        expect_log(cluster.member(0), &["restart the member to apply it"])?;
        change.map_or_else(|| fs::remove_file(&file), |text| fs::write(&file, text))?;
        recover(cluster.member(0), &[LOST])?;
        expect_recovered_once(&cluster, 0, "first")?;
        expect_log(cluster.member(0), &["starting an etcd server", "1234567"])?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn fenced_member_does_not_bootstrap_when_its_directory_is_moved() -> anyhow::Result<()> {
    let mut cluster = recovered_cluster(&config()?)?;
    let setup = &mut cluster.member_mut(1).setup;
    setup.initial_cluster = format!("{}={}", setup.name, setup.peer_url());
    cluster.spawn_member(1)?;
    expect_superseded(cluster.member_mut(1))?;
    lose_volumes(&mut cluster, &[0])?;
    // The first process has restarted in place, and the second was fenced from its start. Only the first may have been
    // called by its cluster, which is another reason to wait.
    for reason in ["", "was removed from its data directory"] {
        let (member, aside) = (cluster.member(1).data_dir(), cluster.dir().join("aside"));
        fs::rename(&member, &aside)?;
        expect_waiting(cluster.member_mut(1), reason)?;
        cluster.kill_members(&[1])?;
        fs::rename(aside, member)?;
        cluster.spawn_member(1)?;
        expect_superseded(cluster.member_mut(1))?;
    }
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn root_keeps_its_rights_on_the_data_of_another_user_needs_root() -> anyhow::Result<()> {
    let mut cluster = start_named(&config()?)?;
    cluster.kill_members(&ALL)?;
    let data = cluster.member(0).data_dir();
    ensure!(Command::new("chown").args(["-R", "998:998"]).arg(&data).status()?.success());
    fs::set_permissions(cluster.member(0).dir(), fs::Permissions::from_mode(0o700))?;
    start_without_quorum(&mut cluster, 0)?;
    let status = format!("/proc/{}/status", cluster.member(0).pid().context("it runs")?);
    let rights = || -> anyhow::Result<Vec<String>> {
        let counts =
            |line: &&str| ["Uid", "Gid", "Groups", "Cap", "Umask"].iter().any(|name| line.starts_with(name));
        Ok(fs::read_to_string(&status)?.lines().filter(counts).map(str::to_owned).collect())
    };
    let before = rights()?;
    recover(cluster.member(0), &[LOST])?;
    expect_value(&cluster, &[0], "first")?;
    assert_eq!(rights()?, before);
    assert_eq!(data.join("member/db/CURRENT").metadata()?.uid(), 998);
    cluster.mark_passed()
}

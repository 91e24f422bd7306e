//! Backups around a recovery: each history can be restored, and no restore continues from one into the next.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use ::tests::cluster::Member;
use ::tests::operator_actions::{save_snapshot, wait_voters};
use ::tests::revision_clock::{self, ensure_jumped};
use ::tests::until;
use anyhow::{Context as _, ensure};

use super::clients::grant_with_key;
use super::{LOST, expect_superseded, recover, revision, start_named};
use crate::cluster::startup::{
    AUTO_REJOIN, TIMEOUT, config, expect_value, lose_volumes, start_restored, write,
};
use crate::support::{file_names, renew, wait_archived};

/// The files of the member's current history in `archive`, once one of them is a snapshot, which is then the last.
fn wait_files_of_history(member: &Member, archive: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let id = member.peer_status()?["history"]["Named"][0].as_u64().context("the id of the history")?;
    let list = || {
        let mut names = file_names(archive).ok()?;
        names.retain(|name| [".kvlog", ".db"].iter().any(|end| name.ends_with(&format!("{id:016x}{end}"))));
        names.last()?.starts_with("snapshot").then(|| names.iter().map(|name| archive.join(name)).collect())
    };
    until(TIMEOUT, list).context("the history gets no snapshot")
}

#[test]
#[ignore = "make test-full PART=recovery: two recoveries and four restores"]
fn after_two_recoveries_each_history_restores_from_the_archive() -> anyhow::Result<()> {
    let flags = ["--archive-dir=archive", "--snapshot-every=1h", "--snapshot-keep=1"];
    let mut cluster = start_named(&config()?.with_flags(&AUTO_REJOIN).with_flags(&flags))?;
    let archive = cluster.member(0).dir().join("archive");
    let (mut files, mut histories) = (BTreeMap::new(), Vec::new());
    for (value, lost) in [("original", &[1, 2][..]), ("once", &[1]), ("twice", &[])] {
        // A snapshot from before the write makes the restore replay the archive.
        let snapshot = wait_files_of_history(cluster.member(0), &archive)?.pop().context("a snapshot")?;
        if value == "once" {
            cluster.member(1).wipe()?;
            cluster.spawn_member(1)?;
            wait_voters(&cluster, 2)?;
        }
        cluster.member(0).client()?.put("key", value)?;
        wait_archived(cluster.member(0))?;
        histories.push((snapshot, value, revision(cluster.member(0))?));
        for path in wait_files_of_history(cluster.member(0), &archive)? {
            files.insert(path.clone(), fs::read(path)?);
        }
        if !lost.is_empty() {
            cluster.kill_members(lost)?;
            let since = revision_clock::now();
            recover(cluster.member(0), &[LOST])?;
            ensure_jumped(revision(cluster.member(0))?, since)?;
        }
    }
    // One was lost in each recovery.
    for number in [1, 2] {
        cluster.spawn_member(number)?;
        expect_superseded(cluster.member_mut(number))?;
    }
    cluster.member_mut(0).terminate()?;
    for (path, content) in &files {
        ensure!(fs::read(path).is_ok_and(|now| now.starts_with(content)), "{} has changed", path.display());
    }

    let flag = format!("--archive-dir={}", archive.display());
    for (snapshot, value, last) in histories {
        let restored = start_restored(&[&snapshot.to_string_lossy(), &flag])?;
        expect_value(&restored, &[0], value)?;
        assert_eq!(revision(restored.member(0))?, last);
        restored.mark_passed()?;
    }
    let newest = start_restored(&[&flag])?;
    expect_value(&newest, &[0], "twice")?;
    newest.mark_passed()?;
    cluster.mark_passed()
}

#[test]
fn restored_snapshot_of_a_recovered_cluster_can_keep_its_leases_and_fences_nobody() -> anyhow::Result<()> {
    let mut cluster = start_named(&config()?)?;
    let old = grant_with_key(&cluster, 3600)?;
    lose_volumes(&mut cluster, &[1, 2])?;
    recover(cluster.member(0), &[LOST])?;
    write(&cluster, &[0], "recovered")?;
    let file = save_snapshot(&cluster, 0)?;

    let restored = start_restored(&[&file.to_string_lossy()])?;
    expect_value(&restored, &[0], "recovered")?;
    let member = restored.member(0);
    let new = member.client()?.grant_lease(60)?;
    assert_eq!((renew(member, old)?, renew(member, new)?), (3600, 60));
    ensure!(cluster.member(0).peer_status()?["recovery"].is_object(), "the original announces nothing");
    ensure!(member.peer_status()?["recovery"].is_null(), "the copy announces the recovery");
    restored.mark_passed()?;
    cluster.mark_passed()
}

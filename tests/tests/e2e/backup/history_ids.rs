//! Backups of several histories in one directory: none deletes, replaces or continues the files of another.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::operator_actions::{member_id, replace_member, restore_snapshot, wait_voters};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context, ensure};
use tempfile::TempDir;
use testbed::disk::TmpfsDisk;

use super::automatic::{ensure_restore_refused, files_with_extension};
use crate::cluster::startup::start_restored;
use crate::support::{file_names, wait_archived};

const TIMEOUT: Duration = Duration::from_mins(1);

/// Members that are not started yet. They share one archive, and keep two snapshots each.
fn prepare_cluster(archive: &TempDir, size: usize, every: &str) -> anyhow::Result<Cluster> {
    let flags = [&archive_flag(archive), &format!("--snapshot-every={every}"), "--snapshot-keep=2"];
    Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, size).with_flags(&flags))
}

fn archive_flag(archive: &TempDir) -> String {
    format!("--archive-dir={}", archive.path().display())
}

/// Waits until the first member has written more snapshots than it keeps, and has archived everything.
fn wait_snapshots_pruned(cluster: &Cluster) -> anyhow::Result<()> {
    let (address, saved) = (cluster.member(0).address(), "kvorum_snapshots_saved_total");
    wait_metric(address, saved, "", metric_sum(address, saved, "").unwrap_or_default() + 4.0..)?;
    wait_archived(cluster.member(0))
}

fn stop_members(cluster: &mut Cluster, members: &[usize]) -> anyhow::Result<()> {
    members.iter().try_for_each(|number| cluster.member_mut(*number).terminate().map(drop))
}

pub(super) fn move_files(from: &Path, to: &Path) -> anyhow::Result<()> {
    Ok(file_names(from)?.iter().try_for_each(|name| fs::rename(from.join(name), to.join(name)))?)
}

fn read_files(dir: &Path) -> anyhow::Result<BTreeMap<PathBuf, Vec<u8>>> {
    files_with_extension(dir, "")?.into_iter().map(|path| Ok((path.clone(), fs::read(path)?))).collect()
}

fn ensure_files_unchanged(files: &BTreeMap<PathBuf, Vec<u8>>) -> anyhow::Result<()> {
    for (path, content) in files {
        ensure!(fs::read(path).is_ok_and(|now| now == *content), "{} was deleted or changed", path.display());
    }
    Ok(())
}

/// The keys after a restore with these arguments.
fn restore_and_list_keys(words: &[&str]) -> anyhow::Result<Vec<String>> {
    let copy = start_restored(words)?;
    let keys = copy.member(0).client()?.get_prefix("/")?.kvs;
    copy.mark_passed()?;
    Ok(keys.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect())
}

/// The last field of a file name.
fn history_id_of_file(path: &Path) -> Option<&str> {
    path.file_stem()?.to_str()?.rsplit('-').next()
}

#[test]
fn wiped_members_keep_the_old_backups() -> anyhow::Result<()> {
    for (size, running) in [(1, &[0][..]), (3, &[0, 1])] {
        let archive = tempfile::tempdir()?;
        let mut cluster = prepare_cluster(&archive, size, "1s")?;
        let mut live = |key: &str| {
            running.iter().try_for_each(|number| cluster.member(*number).wipe())?;
            // The members bootstrap only while they do not see the old backups, as if their volume were not mounted.
            let aside = tempfile::tempdir()?;
            move_files(archive.path(), aside.path())?;
            if size == 1 { cluster.start_all() } else { cluster.bootstrap_without(2) }?;
            move_files(aside.path(), archive.path())?;
            cluster.member(0).client()?.put(key, "1")?;
            wait_snapshots_pruned(&cluster)?;
            // The second run reaches a higher revision than the first.
            for number in 0..key.len() * 2 {
                cluster.member(0).client()?.put("counter", &number.to_string())?;
            }
            stop_members(&mut cluster, running)
        };
        live("/old")?;
        let (old_files, old) = (read_files(archive.path())?, files_with_extension(archive.path(), ".db")?);
        live("/after-the-loss")?;
        ensure_files_unchanged(&old_files)?;
        let mut new = files_with_extension(archive.path(), ".db")?;
        new.retain(|path| !old.contains(path));
        ensure!(new.len() <= 3 * running.len(), "the new history does not delete its own: {new:?}");

        let flag = archive_flag(&archive);
        for (snapshots, key) in [(&old, "/old"), (&new, "/after-the-loss")] {
            let snapshot = snapshots.last().context("a snapshot")?.to_string_lossy();
            assert_eq!(restore_and_list_keys(&[&snapshot, &flag])?, [key]);
        }
        if size == 1 {
            cluster.member(0).wait_log_text(&["found snapshots of another history"])?;
            ensure_restore_refused(&archive, &[&flag], "several clusters or histories: specify one")?;
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn each_restore_gets_a_new_history_id() -> anyhow::Result<()> {
    let archive = tempfile::tempdir()?;
    let mut cluster = prepare_cluster(&archive, 1, "1s")?;
    cluster.start_all()?;
    cluster.member(0).client()?.put("/saved", "1")?;
    let (file, token) = (cluster.dir().join("saved.db"), cluster.member(0).setup.token.clone());
    cluster.etcdctl(&[0], &["snapshot", "save", &file.to_string_lossy()])?;
    cluster.member(0).client()?.put("/original", "1")?;
    for key in ["/first", "/second"] {
        stop_members(&mut cluster, &[0])?;
        let files = read_files(archive.path())?;
        cluster.member(0).wipe()?;
        restore_snapshot(&cluster, 0, &file, &token)?;
        cluster.restart(0)?;
        cluster.member(0).client()?.put(key, "1")?;
        wait_snapshots_pruned(&cluster)?;
        ensure_files_unchanged(&files)?;
    }
    stop_members(&mut cluster, &[0])?;
    let flag = archive_flag(&archive);
    assert_eq!(restore_and_list_keys(&[&file.to_string_lossy(), &flag])?, ["/original", "/saved"]);

    // With the files of a single history, no snapshot needs to be named, and that of another one is refused.
    let newest = files_with_extension(archive.path(), ".db")?
        .into_iter()
        .max_by_key(|path| path.metadata().and_then(|file| file.modified()).ok());
    let newest = newest.context("a snapshot")?;
    for path in files_with_extension(archive.path(), "")?
        .iter()
        .filter(|path| history_id_of_file(path) != history_id_of_file(&newest))
    {
        fs::remove_file(path)?;
    }
    assert_eq!(restore_and_list_keys(&[&flag])?, ["/saved", "/second"]);
    ensure_restore_refused(
        &archive,
        &[&file.to_string_lossy(), &flag],
        "no files of the history that the snapshot is from",
    )?;
    cluster.mark_passed()
}

#[test]
fn force_new_cluster_on_a_copy_keeps_the_original_backups() -> anyhow::Result<()> {
    let archive = tempfile::tempdir()?;
    let mut cluster = prepare_cluster(&archive, 1, "1s")?;
    cluster.start_all()?;
    cluster.member(0).client()?.put("/before", "1")?;
    wait_snapshots_pruned(&cluster)?;
    stop_members(&mut cluster, &[0])?;
    let (data, copy) = (cluster.member(0).data_dir(), cluster.dir().join("copy"));
    ensure!(std::process::Command::new("cp").arg("-a").args([&data, &copy]).status()?.success());
    cluster.restart(0)?;
    cluster.member(0).client()?.put("/lost", "1")?;
    stop_members(&mut cluster, &[0])?;
    let files = read_files(archive.path())?;

    cluster.member(0).wipe()?;
    fs::rename(copy, data)?;
    cluster.member_mut(0).setup.flags.push("--force-new-cluster".to_owned());
    cluster.restart(0)?;
    cluster.member(0).client()?.put("/after", "1")?;
    wait_snapshots_pruned(&cluster)?;
    stop_members(&mut cluster, &[0])?;
    ensure_files_unchanged(&files)?;
    assert_eq!(restore_and_list_keys(&[&archive_flag(&archive)])?, ["/after", "/before"]);
    cluster.mark_passed()
}

#[test]
fn retention_deletes_the_backups_of_replaced_members_but_not_those_from_before_a_restore()
-> anyhow::Result<()> {
    const ALL: [usize; 3] = [0, 1, 2];
    let archive = tempfile::tempdir()?;
    let mut cluster = prepare_cluster(&archive, 3, "1s")?;
    let files_of = |id: u64| {
        let mut names = file_names(archive.path()).ok()?;
        names.retain(|name| name.contains(&format!("-{id:016x}-")));
        Some(names)
    };
    let wait_snapshots = |id, count| {
        let is_snapshot = |name: &&String| Path::new(name).extension().is_some_and(|end| end == "db");
        until(TIMEOUT, || files_of(id).filter(|names| names.iter().filter(is_snapshot).count() >= count))
            .context("a snapshot is missing")
    };
    for number in ALL {
        cluster
            .member_mut(number)
            .setup
            .flags
            .extend(["--auto-replace", "--peer-network-trusted"].map(String::from));
    }
    cluster.start_all()?;
    let first = member_id(&cluster, &[1], &cluster.member(0).setup.name)?;
    wait_snapshots(first, 1)?;
    cluster.member(0).client()?.put("/early", "1")?;
    wait_snapshots(first, 2)?;
    cluster.kill_members(&[0])?;
    cluster.member(0).wipe()?;
    cluster.spawn_member(0)?;
    until(TIMEOUT, || files_of(first).filter(Vec::is_empty)).context("its backups stay")?;
    wait_voters(&cluster, 3)?;

    // With the same token, the restored members get the ids of the first ones again.
    let file = cluster.dir().join("saved.db");
    cluster.etcdctl(&[1], &["snapshot", "save", &file.to_string_lossy()])?;
    stop_members(&mut cluster, &ALL)?;
    assert_eq!(restore_and_list_keys(&[&archive_flag(&archive)])?, ["/early"]);
    let earlier = read_files(archive.path())?;
    for number in ALL {
        cluster.member(number).wipe()?;
        restore_snapshot(&cluster, number, &file, &cluster.member(number).setup.token)?;
    }
    cluster.start_all()?;
    cluster.member(2).wait_history_id()?;
    let history = cluster.member(2).peer_status()?["history"]["Named"][0].as_u64().context("no history")?;
    let third = member_id(&cluster, &[1], &cluster.member(2).setup.name)?;
    let has_files = || Some(files_of(third)?.iter().any(|name| name.contains(&format!("{history:016x}"))));
    until(TIMEOUT, || has_files().filter(|has| *has)).context("the restored member writes no backup")?;
    cluster.kill_members(&[2])?;
    // As after a kill right after its creation.
    std::fs::write(archive.path().join(format!("log-{third:016x}-{:016x}-{history:016x}.kvlog", 5)), "")?;
    replace_member(&mut cluster, 2)?;
    until(TIMEOUT, || has_files().filter(|has| !has))
        .with_context(|| format!("the removed member's backups stay: {:?}", files_of(third)))?;
    ensure_files_unchanged(&earlier)?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn replaced_member_deletes_the_snapshots_of_its_old_id_for_space_needs_root() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let disk = TmpfsDisk::mount(&cluster.dir().join("snapshots"), 160 << 20)?;
    let dir_flag = format!("--snapshot-dir={}", disk.dir().display());
    let flags = [&dir_flag, "--snapshot-every=1s", "--snapshot-keep=1000"];
    cluster.member_mut(0).setup.flags.extend(flags.map(String::from));
    cluster.start_all()?;
    let client = cluster.member(0).client()?;
    (0..10).try_for_each(|number| client.put(&format!("/{number}"), &"x".repeat(1_000_000)).map(drop))?;
    cluster.member(0).wait_log_text(&["removed files that are older than the snapshots to keep"])?;
    let old_id = format!("-{:016x}-", member_id(&cluster, &[1], &cluster.member(0).setup.name)?);
    cluster.kill_members(&[0])?;
    replace_member(&mut cluster, 0)?;
    let has_only_new_files = || {
        let names = file_names(disk.dir()).ok()?;
        (names.len() >= 2 && !names.iter().any(|name| name.contains(&old_id))).then_some(())
    };
    until(TIMEOUT, has_only_new_files).context("the snapshots of the old id keep the space")?;
    cluster.mark_passed()
}

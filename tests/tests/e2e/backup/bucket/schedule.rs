//! Automatic snapshots when the bucket or the settings change around them.

use std::fs;

use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::object_store::ObjectStore;
use ::tests::{ServerBinary, StandaloneServer, until};
use anyhow::{Context as _, ensure};

use super::{TIMEOUT, generate_key, list, open_prefix, prepare_cluster, wait_archived};

#[test]
#[ignore = "make test-interop: needs age and MinIO"]
fn snapshot_follows_a_deletion_and_the_start_of_encryption() -> anyhow::Result<()> {
    let store = ObjectStore::start()?;
    let (prefix, mut cluster) =
        (open_prefix(&store)?, prepare_cluster(&store, 1, &["--snapshot-every=30s"])?);
    cluster.start_all()?;
    wait_archived(cluster.member(0))?;
    prefix.remove(&list(&prefix, "")?.into_iter().map(|(path, _)| path).collect::<Vec<_>>())?;
    cluster.member(0).wait_log_text(&["snapshots were deleted"])?;
    wait_metric(cluster.member(0).address(), "kvorum_snapshots_saved_total", "", 2.0..)?;

    let recipient = generate_key(cluster.dir(), "key")?.1;
    let member = cluster.member_mut(0);
    member.terminate()?;
    member
        .setup
        .flags
        .extend(["--snapshot-every=24h".to_owned(), format!("--backup-recipients={recipient}")]);
    member.start()?;
    wait_metric(member.address(), "kvorum_snapshots_saved_total", "", 1.0..)?;
    ensure!(
        list(&prefix, "snapshot-")?.iter().any(|(path, _)| path.extension().is_some_and(|end| end == "age"))
    );
    cluster.mark_passed()
}

#[test]
fn failed_deletion_is_reported_until_it_is_repeated_with_success() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let flags =
        [&format!("--snapshot-dir={}", dir.path().display()), "--snapshot-keep=1", "--snapshot-every=24h"];
    let mut node = StandaloneServer::start(&ServerBinary::kvorum()?, &flags)?;
    node.wait_log_text(&["wrote an automatic snapshot"])?;
    node.terminate()?;
    // An old snapshot that not even root can unlink.
    let first = fs::read_dir(&dir)?.next().context("a snapshot")??.path();
    let name = first.file_name().context("a name")?.to_string_lossy();
    let old = dir.path().join(name.replace(name.split('-').nth(3).context("a time")?, "1"));
    fs::create_dir(&old)?;
    fs::remove_file(&first)?;
    node.restart()?;
    node.wait_log_text(&["cannot delete old backups"])?;
    let failing = || metric_sum(node.address(), "kvorum_backup_failing", "snapshot").ok();
    ensure!(failing() == Some(1.0));
    fs::remove_dir(&old)?;
    fs::write(&old, "")?;
    until(TIMEOUT, || failing().filter(|failing| *failing == 0.0)).context("it keeps failing")?;
    ensure!(!old.exists());
    Ok(())
}

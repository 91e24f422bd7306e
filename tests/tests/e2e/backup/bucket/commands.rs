//! `snapshot save`, `status`, `list` and `restore` with a bucket and with keys, and what they say about bad objects.

use std::fs;
use std::process::{Command, Output};

use ::tests::metrics::wait_metric;
use ::tests::object_store::{ObjectStore, PREFIX, check_no_credentials};
use ::tests::{ServerBinary, StandaloneServer, repository_root};
use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{
    failed_with, generate_key, list, open_prefix, prepare_cluster, restored_revision, succeeded,
    wait_archived,
};

/// Restores into a new directory. A failure must leave none.
fn restore(store: &ObjectStore, words: &[&str]) -> anyhow::Result<Output> {
    let dir = tempfile::tempdir()?;
    let target = dir.path().join("data");
    let output = store
        .kvorumctl(&[&["snapshot", "restore", "--data-dir", &target.to_string_lossy()], words].concat())?;
    ensure!(
        fs::read_dir(&dir)?.count() == usize::from(output.status.success()),
        "files are left: {output:?}"
    );
    Ok(output)
}

#[test]
#[ignore = "make test-interop: needs age and MinIO"]
fn saved_snapshot_is_encrypted_for_age_and_never_replaced() -> anyhow::Result<()> {
    let (store, dir) = (ObjectStore::start()?, tempfile::tempdir()?);
    let ((key, recipient), (other_key, _)) =
        (generate_key(dir.path(), "key")?, generate_key(dir.path(), "other")?);
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let client = ::tests::Client::new(node.address())?;
    (0..18).try_for_each(|at| client.put(&format!("{at}"), &"x".repeat(1 << 20)).map(drop))?;
    let save = |target: &str, recipients: &str| {
        let encryption: &[&str] = if recipients.is_empty() { &[] } else { &["--recipients", recipients] };
        store.kvorumctl(&[&["snapshot", "save", target, "--endpoints", &node.url()], encryption].concat())
    };
    succeeded(&save(&format!("{PREFIX}/"), &recipient)?)?;
    let prefix = open_prefix(&store)?;
    let [(object, _)] = &list(&prefix, "manual-")?[..] else { anyhow::bail!("not one object") };
    failed_with(&save(&object.to_string_lossy(), "")?, "is not replaced")?;
    // The same holds if another writer is faster, for one request and for several parts.
    for bytes in [1, 9 << 20] {
        let error = prefix.write(object, 0, |file| file.write_all(&vec![0; bytes])).err();
        ensure!(error.is_some_and(|error| error.kind() == std::io::ErrorKind::AlreadyExists));
    }
    let cut = |file: &mut dyn std::io::Write| {
        file.write_all(&vec![0; 17 << 20]).and(Err(std::io::Error::other("cut")))
    };
    ensure!(
        prefix.write(&object.with_file_name("cut.db"), 0, cut).is_err() && list(&prefix, "cut")?.is_empty()
    );
    failed_with(&save("s3://missing/a.db", "")?, "NoSuchBucket")?;
    let secret = fs::read_to_string(&key)?.lines().last().context("a key")?.to_owned();
    let refusal = save("s3://backups/a.db", &secret)?;
    failed_with(&refusal, "is not a public key")?;
    ensure!(!super::printed(&refusal).contains(&secret));

    failed_with(&store.kvorumctl(&["snapshot", "status", PREFIX])?, "--identity FILE")?;
    failed_with(&restore(&store, &[PREFIX, "--identity", &other_key])?, "another key")?;
    let status =
        store.kvorumctl(&["snapshot", "status", PREFIX, "--identity", &other_key, "--identity", &key])?;
    ensure!(restored_revision(&restore(&store, &[PREFIX, "--identity", &key])?)? == 19);

    let [local, plain] = ["local.db.age", "plain.db"].map(|name| dir.path().join(name).display().to_string());
    succeeded(&save(&local, &recipient)?)?;
    succeeded(&Command::new("age").args(["-d", "-i", &key, "-o", &plain, &local]).output()?)?;
    ensure!(
        store.kvorumctl(&["snapshot", "status", &plain])?.stdout == status.stdout
            && !status.stdout.is_empty()
    );
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs MinIO"]
fn restore_reaches_its_target_or_names_the_bad_object() -> anyhow::Result<()> {
    let store = ObjectStore::start()?;
    let prefix = open_prefix(&store)?;
    // A page of a listing has 1,000 names, and these come first.
    (0..1001)
        .try_for_each(|at| prefix.write(&prefix.path().join(format!("a{at}")), 0, |_| Ok(())).map(drop))?;
    let mut cluster = prepare_cluster(&store, 1, &[])?;
    cluster.start_all()?;
    let member = cluster.member(0);
    wait_metric(member.address(), "kvorum_snapshots_saved_total", "", 1.0..)?;
    for key in ["first", "second"] {
        member.client()?.put(key, "value")?;
        wait_archived(member)?;
    }
    member.client()?.put("third", "value")?;
    // A member that stops uploads the rest.
    cluster.member_mut(0).terminate()?;

    let points: Value =
        serde_json::from_slice(&store.kvorumctl(&["snapshot", "list", PREFIX, "-w", "json"])?.stdout)?;
    let until = points[0]["restorable until"].as_str().context("a time")?;
    ensure!(
        points[0]["revision"] == "1" && Some(until) > points[0]["taken"].as_str() && points[1].is_null(),
        "{points}"
    );
    for (words, revision) in [
        (&[PREFIX][..], 4),
        (&["--archive-dir", PREFIX, "--to-revision=3"], 3),
        (&[PREFIX, "--to-time", until], 3),
    ] {
        ensure!(restored_revision(&restore(&store, words)?)? == revision, "{words:?}");
    }

    let mut objects = list(&prefix, "log-")?;
    objects.drain(..objects.len() - 2);
    objects.extend(list(&prefix, "snapshot-")?);
    for (at, (path, _)) in objects.iter().enumerate() {
        let (name, mut whole) = (path.to_string_lossy(), Vec::new());
        prefix.read(path)?.read_to_end(&mut whole)?;
        let replace = |content: &[u8]| {
            prefix
                .remove(std::slice::from_ref(path))
                .and_then(|()| prefix.write(path, 0, |file| file.write_all(content)))
        };
        let mut flipped = whole.clone();
        *flipped.last_mut().context("not empty")? ^= 1;
        for damaged in [&flipped[..], &whole[..whole.len() - 1], &whole[..48], &[]] {
            replace(damaged)?;
            failed_with(&restore(&store, &[PREFIX])?, &name)?;
        }
        if at == 0 {
            prefix.remove(std::slice::from_ref(path))?;
            failed_with(
                &restore(&store, &[PREFIX])?,
                &format!("log-MEMBER-{}", name.split('-').nth(2).context("an index")?),
            )?;
            ensure!(
                succeeded(&store.kvorumctl(&["snapshot", "list", PREFIX])?)?
                    .contains("the archive lacks entry")
            );
        }
        replace(&whole)?;
    }

    let member = cluster.member_mut(0);
    member.setup.environment.push(("AWS_SECRET_ACCESS_KEY".to_owned(), "wrong".to_owned()));
    member.start()?;
    member.client()?.put("served", "all the same")?;
    member.wait_log_text(&["SignatureDoesNotMatch"])?;
    check_no_credentials(&member.log())?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs MinIO"]
fn saved_snapshot_never_hides_a_prefix() -> anyhow::Result<()> {
    let store = ObjectStore::start()?;
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let save =
        |target| succeeded(&store.kvorumctl(&["snapshot", "save", target, "--endpoints", &node.url()])?);
    ensure!(succeeded(&store.kvorumctl(&["snapshot", "list", PREFIX])?)?.contains("nothing can be restored"));
    save("s3://backups/a/b/first.db")?;
    for used in ["s3://backups/a/b", "s3://backups/a"] {
        ensure!(save(used)?.contains(&format!("saved at {used}/manual-")), "{used}");
    }
    save("s3://backups/c")?;
    for hidden in ["s3://backups/c", "s3://backups/c/", "s3://backups/c/d"] {
        failed_with(&store.kvorumctl(&["snapshot", "list", hidden])?, "s3://backups/c is an object")?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs MinIO"]
fn restore_points_to_the_archive_of_each_history() -> anyhow::Result<()> {
    let store = ObjectStore::start()?;
    let mut cluster = prepare_cluster(&store, 1, &[])?;
    cluster.start_all()?;
    wait_archived(cluster.member(0))?;
    cluster.member(0).client()?.put("key", "value")?;
    cluster.member_mut(0).terminate()?;
    let old = list(&open_prefix(&store)?, "snapshot-")?.pop().context("a snapshot")?.0.display().to_string();
    let alone = succeeded(&restore(&store, &[&old])?)?;
    ensure!(alone.contains(&format!("restored only with --archive-dir {PREFIX}")), "{alone}");

    cluster.member(0).wipe()?;
    let data_dir = cluster.member(0).data_dir().display().to_string();
    succeeded(&store.kvorumctl(&["snapshot", "restore", &old, "--data-dir", &data_dir])?)?;
    cluster.start_all()?;
    wait_archived(cluster.member(0))?;
    let refusal = restore(&store, &[PREFIX])?;
    for text in
        [&format!("kvorumctl snapshot restore {old} --archive-dir={PREFIX} "), "which is archived until 20"]
    {
        failed_with(&refusal, text)?;
    }
    let whole = restore(&store, &[&old, "--archive-dir", PREFIX, "--to-time=2200-01-01T00:00:00-0500"])?;
    ensure!(restored_revision(&whole)? == 2 && !super::printed(&whole).contains("warning"));
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs age"]
fn encrypted_directory_and_its_fixture_are_restored() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let fixture = repository_root().join("tests/fixtures/encrypted-archive");
    let key = fixture.join("key.txt").display().to_string();
    let recipient = succeeded(&Command::new("age-keygen").args(["-y", &key]).output()?)?;
    let archive = dir.path().join("archive");
    let flags = [format!("--archive-dir={}", archive.display()), format!("--backup-recipients={recipient}")];
    let mut node = StandaloneServer::start(&ServerBinary::kvorum()?, &[&flags[0], &flags[1]])?;
    node.wait_log_text(&["wrote an automatic snapshot"])?;
    for value in ["readable-1", "readable-2"] {
        ::tests::Client::new(node.address())?.put("key", value)?;
        node.terminate()?;
        node.restart()?;
    }
    node.terminate()?;
    for file in fs::read_dir(&archive)? {
        ensure!(!String::from_utf8_lossy(&fs::read(file?.path())?).contains("readable"));
    }
    for (source, target) in [(archive.as_path(), "new"), (&fixture, "old")] {
        let mut command = Command::new(::tests::etcdctl::kvorumctl_path()?);
        command.args(["snapshot", "restore", "--identity", &key, "--archive-dir"]).arg(source);
        ensure!(restored_revision(&command.arg("--data-dir").arg(dir.path().join(target)).output()?)? == 3);
    }
    Ok(())
}

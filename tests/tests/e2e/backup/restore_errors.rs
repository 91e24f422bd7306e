//! Files that are not complete snapshots, and restores that would overwrite something: the error names the file and
//! what to do, and no files are left behind.

use std::fs;
use std::path::Path;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::{Cluster, ServerBinary};
use anyhow::{Context, ensure};

use crate::backup::state::run_kvorumctl;
use crate::support::file_names;

/// The error message of a command.
fn expect_kvorumctl_error(words: &[&str]) -> anyhow::Result<String> {
    Ok(kvorumctl(words).err().with_context(|| format!("{words:?} is not refused"))?.to_string())
}

#[test]
fn damaged_snapshot_is_refused_and_leaves_no_files() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    run_kvorumctl(&cluster, &[0], &["put", "foo", "bar"])?;
    let dir = tempfile::tempdir()?;
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    run_kvorumctl(&cluster, &[0], &["snapshot", "save", &at("whole")])?;
    let intact = fs::read(at("whole"))?;
    let write = |name: &str, bytes: &[u8]| fs::write(at(name), bytes);
    let flipped = |place: usize| {
        let mut bytes = intact.clone();
        if let Some(byte) = bytes.get_mut(place) {
            *byte ^= 1;
        }
        bytes
    };
    write("flipped", &flipped(intact.len() / 2))?;
    write("sum", &flipped(intact.len() - 1))?;
    write("cut", &intact[..intact.len() / 2])?;
    write("longer", &[intact.as_slice(), b"x"].concat())?;
    write("short", b"KVO")?;
    write("empty", b"")?;
    write("foreign", &vec![7; 100_000])?;

    let before = file_names(dir.path())?;
    for (name, what) in [
        ("flipped", "is damaged: its SHA-256 does not match; use another copy"),
        ("sum", "is damaged: its SHA-256 does not match; use another copy"),
        ("cut", "is damaged: the file is truncated: expected "),
        ("longer", "is damaged: there is extra data at its end"),
        ("short", "is not a snapshot of Kvorum or etcd: use a file created by `snapshot save`"),
        ("empty", "is not a snapshot of Kvorum"),
        ("foreign", "is not a snapshot of Kvorum"),
        ("missing", "cannot read "),
    ] {
        for verb in ["status", "restore"] {
            let data = format!("--data-dir={}", at("data"));
            let words = ["snapshot", verb, &at(name), &data];
            let refused = expect_kvorumctl_error(&words[..if verb == "status" { 3 } else { 4 }])?;
            ensure!(refused.contains(what) && refused.contains(&at(name)), "{verb} {name}: {refused}");
            ensure!(refused.contains("exit status: 1"), "{verb} {name}: {refused}");
        }
        ensure!(file_names(dir.path())? == before, "{name} leaves files behind");
    }
    cluster.mark_passed()
}

#[test]
fn restore_refuses_non_empty_dirs_and_invalid_flags() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let dir = tempfile::tempdir()?;
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    run_kvorumctl(&cluster, &[0], &["snapshot", "save", &at("file")])?;
    let file = at("file");
    let restore = |more: &[&str]| expect_kvorumctl_error(&[&["snapshot", "restore", &file], more].concat());
    let data = format!("--data-dir={}", at("data"));

    fs::create_dir(at("data"))?;
    fs::write(at("data/anything"), "mine")?;
    let taken = restore(&[&data])?;
    ensure!(
        taken.contains(&format!("Error: data-dir {:?} not empty or could not be read", at("data"))),
        "{taken}"
    );
    ensure!(file_names(Path::new(&at("data")))? == ["anything"]);
    fs::remove_file(at("data/anything"))?;

    for (words, sentence) in [
        (&["--name=x"][..], "couldn't find local name \"x\" in the initial cluster configuration"),
        (
            &["--initial-cluster=default=http://a:1"],
            "--initial-cluster has default=http://a:1 but missing from",
        ),
        (
            &["--initial-cluster=default=ftp://a:1"],
            "Error: URL scheme must be http, https, unix, or unixs: ftp://a:1\n",
        ),
        (&["--wal-dir=/etc"], "Error: wal-dir \"/etc\" not empty or could not be read\n"),
        (&["--bump-revision=0", "--mark-compacted"], "--mark-compacted excludes --bump-revision=0"),
        (&["--bump-revision=9223372036854775807"], "1000000000000000"),
        (&["more"], "snapshot restore requires exactly one argument"),
    ] {
        let refused = restore(&[&[data.as_str()], words].concat())?;
        ensure!(refused.contains(sentence), "{words:?}: {refused}");
        ensure!(file_names(Path::new(&at("data")))?.is_empty(), "{words:?} leaves files behind");
    }

    // An empty directory may already exist, for example as a mount point. The second restore finds it full.
    kvorumctl(&["snapshot", "restore", &file, &data, "--skip-hash-check"])?;
    ensure!(file_names(Path::new(&at("data")))? == ["member"]);
    ensure!(restore(&[&data])?.contains("not empty"));
    cluster.mark_passed()
}

#[test]
fn empty_archive_is_refused_without_blaming_the_target() -> anyhow::Result<()> {
    let (archive, dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let archive = format!("--archive-dir={}", archive.path().display());
    let data = format!("--data-dir={}", dir.path().join("data").display());
    for target in [&[][..], &["--to-revision=5"], &["--to-time=2020-01-01T00:00:00Z"]] {
        let error = expect_kvorumctl_error(&[&["snapshot", "restore", &archive, &data], target].concat())?;
        ensure!(error.contains("there is no snapshot in") && !error.contains("later target"), "{error}");
    }
    Ok(())
}

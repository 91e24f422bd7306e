//! What released versions wrote still opens whole. `tests/fixtures/README.md` describes the files.

use std::fs;
use std::process::Command;

use ::tests::etcdctl::kvorumctl;
use ::tests::v2::V2;
use ::tests::{Cluster, root};
use anyhow::ensure;

use super::{LONG, refusal, single};

/// A member that is not started yet, with the files of one format in its folder.
fn with_files(format: u32) -> anyhow::Result<Cluster> {
    let cluster = single()?;
    let archive = root().join(format!("tests/fixtures/format-{format}.tar.gz"));
    let mut tar = Command::new("tar");
    ensure!(
        tar.args(["--no-same-owner", "-xzf"])
            .arg(archive)
            .current_dir(cluster.member(0).folder())
            .status()?
            .success()
    );
    Ok(cluster)
}

fn start_and_check(cluster: &mut Cluster, flags: &[&str], last: Option<&str>) -> anyhow::Result<()> {
    let refused = refusal(cluster, flags)?;
    ensure!(refused.is_none(), "{flags:?}: {refused:?}");
    let ctl = |words: &[&str]| cluster.etcdctl(&[0], words);
    ensure!(
        ctl(&["get", "a", "--rev=3"])? == "a\n2\n" && ctl(&["get", "a", "--rev=2"]).is_err(),
        "the history"
    );
    ensure!(ctl(&["get", "a"])? == "a\n3\n" && ctl(&["get", "deleted"])?.is_empty(), "the keys");
    ensure!(ctl(&["lease", "timetolive", "2a", "--keys"])?.contains("[leased]"), "the lease");
    ensure!(ctl(&["user", "get", "ana"])?.contains("reader"), "the user");
    ensure!(cluster.member(0).client()?.get("last")?.as_deref() == last, "{flags:?}: the last write");
    ensure!(
        V2::new(&[cluster.member(0).address()], LONG).insist("GET", "/dir/node", &[])?.node("value") == "v2"
    );
    Ok(())
}

fn restore(cluster: &Cluster, source: &[&str], into: &str) -> anyhow::Result<()> {
    let (member, peer) = (cluster.member(0), cluster.member(0).setup.peer_url());
    let identity = [
        format!("--name={}", member.setup.name),
        format!("--initial-cluster={}", member.setup.initial_cluster),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--data-dir={}", member.folder().join(into).display()),
    ];
    kvorumctl(&[&["snapshot", "restore"], source, &identity.each_ref().map(String::as_str)].concat())
        .map(drop)
}

#[test]
fn files_of_every_format_open_whole() -> anyhow::Result<()> {
    for format in [1, 2] {
        let mut cluster = with_files(format)?;
        let folder = cluster.member(0).folder().to_owned();
        let path = |name: &str| folder.join(name).display().to_string();
        restore(&cluster, &[&path("snapshot.db")], "from-snapshot")?;
        restore(&cluster, &["--archive-dir", &path("archive")], "from-archive")?;
        for (flags, last) in [
            (&["--data-dir=killed"][..], Some("write")),
            (&["--data-dir=killed-data", "--wal-dir=killed-wal"], Some("write")),
            (&["--data-dir=from-snapshot"], None),
            (&["--data-dir=from-archive"], Some("write")),
        ] {
            // The second start reads what this version has made of it.
            for _ in 0..2 {
                start_and_check(&mut cluster, flags, last)?;
                cluster.member_mut(0).terminate()?;
            }
        }
        ensure!(refusal(&mut cluster, &[])?.is_none());
        kvorumctl(&["--endpoints", &cluster.member(0).setup.client_url(), "import", &path("export.jsonl")])?;
        ensure!(cluster.member(0).client()?.get("a")?.as_deref() == Some("3"), "the export");
        cluster.done()?;
    }
    Ok(())
}

#[test]
fn snapshot_of_a_newer_format_is_refused() -> anyhow::Result<()> {
    let cluster = with_files(1)?;
    let path = cluster.member(0).folder().join("snapshot.db");
    let mut bytes = fs::read(&path)?;
    let head = bytes.windows(9).rposition(|row| row == b"h\0\0\0\0\0\0\0\x01").expect("the header row");
    bytes[head + 8] = 99;
    fs::write(&path, bytes)?;
    let refused = restore(&cluster, &[&path.to_string_lossy(), "--skip-hash-check"], "restored").err();
    ensure!(
        refused.as_ref().is_some_and(|error| error.to_string().contains("a newer Kvorum")),
        "{refused:?}"
    );
    cluster.done()
}

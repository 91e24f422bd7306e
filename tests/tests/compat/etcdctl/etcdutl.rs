//! kvorumctl under the name etcdutl, compared with etcdutl 3.5.16: for the same files, it must have the same stdout,
//! exit status and error.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::{kvorumctl, kvorumctl_path};
use ::tests::{Cluster, EtcdRelease, ServerBinary};
use anyhow::{Context, ensure};

/// The arguments. They run in a directory with the snapshot `file` and a non-empty directory `taken`.
const COMMAND_LINES: [&str; 20] = [
    "snapshot status file",
    "snapshot status file -w json",
    "-w table snapshot status file",
    "snapshot status file --write-out=fields",
    "snapshot status file -w protobuf",
    "snapshot status file -w nonsense",
    "snapshot status",
    "snapshot restore",
    "snapshot restore --data-dir=new",
    "snapshot restore file --data-dir=taken",
    "snapshot restore file --data-dir=new --initial-cluster=nonsense",
    "snapshot restore file --data-dir=new --initial-cluster=default=ftp://127.0.0.1:1",
    "snapshot restore file --data-dir=new --name=other",
    "snapshot restore file --data-dir=new --initial-cluster=default=http://127.0.0.1:1",
    "snapshot restore file --data-dir=new --initial-cluster=default=http://127.0.0.1:1,default=http://127.0.0.1:2 \
     --initial-advertise-peer-urls=http://127.0.0.1:2",
    "snapshot restore file --data-dir=new --initial-advertise-peer-urls=127.0.0.1:1",
    "snapshot restore file --data-dir=new",
    "snapshot save file",
    "backup --data-dir=taken",
    "defrag",
];

/// A program with its own directory.
struct Etcdutl {
    program: PathBuf,
    dir: PathBuf,
}

impl Etcdutl {
    fn new(program: PathBuf, dir: PathBuf, snapshot: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(dir.join("taken"))?;
        fs::write(dir.join("taken/anything"), "mine")?;
        fs::copy(snapshot, dir.join("file"))?;
        Ok(Self { program, dir })
    }

    fn run(&self, words: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<Output> {
        let mut command = Command::new(&self.program);
        command.env_clear().envs(variables.iter().copied()).args(words);
        let output = command.current_dir(&self.dir).stdin(Stdio::null()).output();
        output.with_context(|| format!("run {}", self.program.display()))
    }

    /// The results of a command: stdout, the first error on stderr, the exit status.
    fn run_line(&self, line: &str) -> anyhow::Result<(String, Option<String>, Option<i32>)> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let output = self.run(&words, &[])?;
        // If a flag is missing, etcdutl also prints its usage on stdout, which Kvorum does not.
        let is_usage = output.stderr.starts_with(b"Error: required flag");
        let stdout = if is_usage { String::new() } else { lossy_text(&output.stdout) };
        let reason =
            lossy_text(&output.stderr).lines().find(|line| line.starts_with("Error: ")).map(str::to_owned);
        // The details of URLs that do not match differ between versions of etcd.
        let reason = reason.map(|reason| match reason.split_once(" (") {
            Some((start, _)) if start.contains("--initial-cluster") => start.to_owned(),
            _ => reason,
        });
        Ok((stdout, reason, output.status.code()))
    }
}

fn lossy_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn kvorumctl_as_etcdutl_matches_etcdutl() -> anyhow::Result<()> {
    // Kvorum's snapshots have a storage version, which only newer versions of etcdutl show.
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::etcd_release(EtcdRelease::V3_5)?, 1))?;
    let endpoints = format!("--endpoints={}", cluster.member(0).setup.client_url());
    for value in ["1", "2"] {
        kvorumctl(&[&endpoints, "put", "foo", value])?;
    }
    let dir = tempfile::tempdir()?;
    let at = |name: &str| dir.path().join(name);
    let snapshot = at("snapshot.db");
    kvorumctl(&[&endpoints, "snapshot", "save", &snapshot.display().to_string()])?;
    cluster.mark_passed()?;
    symlink(kvorumctl_path()?, at("etcdutl"))?;
    let etcd = Etcdutl::new(EtcdRelease::V3_5.program("etcdutl")?, at("etcd"), &snapshot)?;
    let ours = Etcdutl::new(at("etcdutl"), at("ours"), &snapshot)?;
    for line in COMMAND_LINES {
        let (expected, found) = (etcd.run_line(line)?, ours.run_line(line)?);
        ensure!(found == expected, "{line}: {found:?} instead of {expected:?}");
    }
    for tool in [&etcd, &ours] {
        ensure!(tool.dir.join("new/member").is_dir(), "{} restores", tool.program.display());
    }
    let output = ours.run(&["version"], &[("ETCDCTL_API", "2"), ("ETCDCTL_WRITE_OUT", "nonsense")])?;
    let words = lossy_text(&output.stdout);
    ensure!(words.starts_with("etcdutl version: 3.") && words.contains("\nAPI version: 3."), "{output:?}");

    // Commands that 3.5.16 does not have, or that Kvorum does not support.
    let hash = lossy_text(&ours.run(&["hashkv", "file"], &[])?.stdout);
    ensure!(hash.split(", ").nth(1) == Some("3"), "revision 3: {hash}");
    for (words, status, sentence) in [
        (&["hashkv"][..], 128, "hashkv requires exactly one argument"),
        (&["migrate"], 1, "required flag(s) \"data-dir\", \"target-version\" not set"),
        (&["migrate", "--data-dir=new", "--target-version=9.9"], 1, "target version \"9.9\" not supported"),
        (
            &["defrag", "--data-dir=taken"],
            1,
            "Failed to defragment etcd data[taken] (there is no member data in ",
        ),
        (&["restore"], 1, "hint: did you mean snapshot restore?"),
        (&["put", "a", "b"], 1, "unknown command \"put\" for \"etcdutl\""),
    ] {
        let output = ours.run(words, &[])?;
        ensure!(
            output.status.code() == Some(status) && lossy_text(&output.stderr).contains(sentence),
            "{words:?}: {output:?}"
        );
    }
    let fits = ours.run(&["migrate", "--data-dir=new", "--target-version=3.6"], &[])?;
    ensure!(fits.status.success() && lossy_text(&fits.stdout).starts_with("nothing to do: "), "{fits:?}");
    let copied = ours.run(&["backup", "--data-dir=new", "--backup-dir=copy", "--with-v3=false"], &[])?;
    ensure!(copied.status.success() && ours.dir.join("copy/member").is_dir(), "{copied:?}");
    let script = lossy_text(&ours.run(&["completion", "bash"], &[])?.stdout);
    ensure!(script.contains("_etcdutl") && script.contains("hashkv"), "{script}");
    let help = lossy_text(&ours.run(&["snapshot", "restore", "--help"], &[])?.stdout);
    ensure!(help.contains("etcdutl snapshot restore backup.db") && !help.contains("kvorumctl"), "{help}");
    Ok(())
}

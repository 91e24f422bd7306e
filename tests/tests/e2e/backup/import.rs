//! Random trees of both APIs come back with `kvorumctl import` from each kind of source, exactly as they were at the target.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::etcdctl::kvorumctl_command;
use ::tests::metrics::wait_metric;
use ::tests::object_store::{ObjectStore, PREFIX};
use ::tests::v2::V2Client;
use ::tests::{Client, Cluster, ServerBinary, StandaloneServer, repository_root};
use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const TIMEOUT: Duration = Duration::from_secs(20);
/// These v2 directories always exist.
const TOP_DIRECTORIES: [&str; 3] = ["/a", "/b", "/_h"];
/// The only hidden name is known, because no listing shows it.
const HIDDEN_NAME: &str = "_h";

/// The values of v3 keys, and those of v2 nodes. A directory has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Trees {
    v3: BTreeMap<String, String>,
    v2: BTreeMap<String, Option<String>>,
}

/// Both APIs of a member.
struct Keyspace {
    address: SocketAddr,
    v3: Client,
    v2: V2Client,
}

impl Keyspace {
    fn new(address: SocketAddr) -> anyhow::Result<Self> {
        let mut v2 = V2Client::new(&[address], TIMEOUT);
        for path in TOP_DIRECTORIES {
            let response = v2.request_with_retry("PUT", path, &[("dir", "true")])?;
            ensure!(response.status == 201, "{response:?}");
        }
        Ok(Self { address, v3: Client::new(address)?, v2 })
    }

    /// Makes random writes, and returns the revision of the last one.
    fn write_randomly(&mut self, random: &mut StdRng, count: usize) -> anyhow::Result<i64> {
        for _ in 0..count {
            let mut path = TOP_DIRECTORIES[random.random_range(0..3)].to_owned();
            for _ in 0..random.random_range(1..4) {
                path = format!("{path}/{}", ["x", "x-y", "y", HIDDEN_NAME][random.random_range(0..4)]);
            }
            let value = ["", "1", "2"][random.random_range(0..3)];
            let response = match random.random_range(0..10) {
                0..=2 => self.v3.put(&path, value).map(|_| None)?,
                3 => self.v3.delete(&path).map(|_| None)?,
                4..=6 => Some(self.v2.request("PUT", &path, &[("value", value)])?),
                7 => Some(self.v2.request("PUT", &path, &[("dir", "true")])?),
                8 => Some(self.v2.request("POST", &path, &[("value", value)])?),
                _ => Some(self.v2.request("DELETE", &format!("{path}?recursive=true"), &[])?),
            };
            // v2 refuses some, such as a write below a file.
            ensure!(response.as_ref().is_none_or(|response| response.status < 500), "{response:?}");
        }
        self.v3.put("/a/last", &random.random::<u32>().to_string())
    }

    fn trees(&mut self) -> anyhow::Result<Trees> {
        let mut trees = Trees::default();
        for pair in self.v3.get_prefix("/")?.kvs {
            trees.v3.insert(String::from_utf8(pair.key.to_vec())?, String::from_utf8(pair.value.to_vec())?);
        }
        let mut unvisited = TOP_DIRECTORIES.map(str::to_owned).to_vec();
        while let Some(path) = unvisited.pop() {
            let response = self.v2.request("GET", &path, &[])?;
            if response.status == 404 {
                continue;
            }
            ensure!(response.status == 200, "{response:?}");
            let is_directory = response.node("dir").as_bool() == Some(true);
            if is_directory {
                unvisited.extend(response.nodes().into_iter().map(|(child, ..)| child));
                unvisited.push(format!("{path}/{HIDDEN_NAME}"));
            }
            let value = response.node("value").as_str().unwrap_or_default().to_owned();
            trees.v2.insert(path, (!is_directory).then_some(value));
        }
        Ok(trees)
    }

    fn kvorumctl(&self, environment: &[(String, String)], words: &[&str]) -> anyhow::Result<()> {
        let mut command = kvorumctl_command()?;
        command.envs(environment.iter().cloned()).arg(format!("--endpoints={}", self.address)).args(words);
        let output = command.output()?;
        ensure!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Imports a prefix, and then all keys, over random changes. Without `has_v2`, the source must leave v2 alone.
    fn check_import(
        &mut self,
        random: &mut StdRng,
        environment: &[(String, String)],
        source: &[&str],
        (wanted, has_v2): (&Trees, bool),
    ) -> anyhow::Result<()> {
        self.write_randomly(random, 25)?;
        for prefix in ["/a/", "/"] {
            let mut expected = self.trees()?;
            replace_prefix(&mut expected.v3, &wanted.v3, prefix);
            if has_v2 {
                replace_prefix(&mut expected.v2, &wanted.v2, prefix);
            }
            self.kvorumctl(environment, &[&["import", "--delete", "--prefix", prefix], source].concat())?;
            let found = self.trees()?;
            ensure!(found == expected, "{prefix} from {source:?}:\n{found:?}\ninstead of\n{expected:?}");
        }
        Ok(())
    }
}

fn replace_prefix<V: Clone>(keys: &mut BTreeMap<String, V>, source: &BTreeMap<String, V>, prefix: &str) {
    keys.retain(|key, _| !key.starts_with(prefix));
    keys.extend(source.clone().into_iter().filter(|(key, _)| key.starts_with(prefix)));
}

/// Waits until the archive has all applied entries, and returns the index of the last.
fn wait_archived(member: &Member) -> anyhow::Result<u64> {
    let applied = member.client()?.status()?.raft_applied_index;
    wait_metric(member.address(), "kvorum_archive_index", "", applied as f64..)?;
    Ok(applied)
}

/// Imports from the backups of a member that archives to `archive`.
fn check_backups(
    seed: u64,
    archive: &str,
    environment: &[(String, String)],
    is_encrypted: bool,
) -> anyhow::Result<()> {
    let key = repository_root().join("tests/fixtures/encrypted-archive/key.txt");
    let key_text = fs::read_to_string(&key)?;
    let recipient =
        key_text.lines().find_map(|line| line.strip_prefix("# public key: ")).context("a recipient")?;
    let identity = format!("--identity={}", key.display());
    let (archive_flag, recipients_flag) =
        (format!("--archive-dir={archive}"), format!("--backup-recipients={recipient}"));
    let (member_flags, save_flags, import_flags): (&[&str], &[&str], &[&str]) = if is_encrypted {
        (&[&archive_flag, &recipients_flag], &["--recipients", recipient], &[&identity])
    } else {
        (&[&archive_flag], &[], &[])
    };
    let mut cluster =
        Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(member_flags))?;
    cluster.member_mut(0).setup.environment = environment.to_vec();
    cluster.start_all()?;
    let member = cluster.member(0);
    member.wait_history_id()?;
    wait_metric(member.address(), "kvorum_snapshots_saved_total", "", 1.0..)?;

    let (random, mut source) = (&mut StdRng::seed_from_u64(seed), Keyspace::new(member.address())?);
    let snapshot = cluster.dir().join("saved.db").display().to_string();
    source.write_randomly(random, 80)?;
    source.kvorumctl(&[], &[&["snapshot", "save", &snapshot], save_flags].concat())?;
    let saved = source.trees()?;
    let to_revision = format!("--to-revision={}", source.write_randomly(random, 60)?);
    let (middle, to_index) = (source.trees()?, format!("--to-index={}", wait_archived(member)?));
    let to_time = format!("--to-time={}", OffsetDateTime::now_utc().format(&Rfc3339)?);
    source.write_randomly(random, 40)?;
    let last = source.trees()?;
    // A member that stops archives the rest.
    cluster.member_mut(0).terminate()?;

    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let mut destination = Keyspace::new(server.address())?;
    let cases: [(&[&str], &Trees); 5] = [
        (&[&snapshot], &saved),
        (&[archive], &last),
        (&[archive, &to_time], &middle),
        (&[&snapshot, &archive_flag, &to_revision], &middle),
        (&[&archive_flag, &to_index], &middle),
    ];
    for (words, wanted) in cases {
        destination.check_import(random, environment, &[words, import_flags].concat(), (wanted, true))?;
    }
    cluster.mark_passed()
}

#[test]
fn import_from_snapshots_and_an_archive_gives_the_state_at_the_target() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    check_backups(1, &dir.path().to_string_lossy(), &[], false)
}

#[test]
fn import_from_encrypted_backups_gives_the_state_at_the_target() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    check_backups(2, &dir.path().to_string_lossy(), &[], true)
}

#[test]
#[ignore = "make test-interop: needs MinIO"]
fn import_from_a_bucket_gives_the_state_at_the_target() -> anyhow::Result<()> {
    for (seed, is_encrypted) in [(3, false), (4, true)] {
        let store = ObjectStore::start()?;
        check_backups(seed, PREFIX, &store.environment(), is_encrypted)?;
    }
    Ok(())
}

#[test]
fn import_from_an_export_or_the_history_gives_the_earlier_state() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let (mut keyspace, dir) = (Keyspace::new(server.address())?, tempfile::tempdir()?);
    for seed in 5..8 {
        let random = &mut StdRng::seed_from_u64(seed);
        let revision = format!("--rev={}", keyspace.write_randomly(random, 60)?);
        let (wanted, file) = (keyspace.trees()?, dir.path().join(seed.to_string()).display().to_string());
        keyspace.kvorumctl(&[], &["export", &file])?;
        keyspace.check_import(random, &[], &[&revision], (&wanted, false))?;
        keyspace.check_import(random, &[], &[&file], (&wanted, true))?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn import_from_a_snapshot_or_the_data_directory_of_etcd_gives_its_state() -> anyhow::Result<()> {
    let mut etcd = StandaloneServer::start(&ServerBinary::etcd()?, &[])?;
    let (random, mut source) = (&mut StdRng::seed_from_u64(8), Keyspace::new(etcd.address())?);
    source.write_randomly(random, 120)?;
    let (wanted, snapshot) = (source.trees()?, etcd.dir().join("saved.db").display().to_string());
    source.kvorumctl(&[], &["snapshot", "save", &snapshot])?;
    etcd.terminate()?;

    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let mut destination = Keyspace::new(server.address())?;
    let data_dir = etcd.data_dir().display().to_string();
    let database = format!("{data_dir}/member/snap/db");
    destination.check_import(random, &[], &[&snapshot], (&wanted, false))?;
    destination.check_import(random, &[], &[&database, "--skip-hash-check"], (&wanted, false))?;
    destination.check_import(random, &[], &[&data_dir], (&wanted, true))
}

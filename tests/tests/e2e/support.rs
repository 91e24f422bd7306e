//! Helpers for the tests of several topics.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, thread};

use ::tests::client::{lazy_channel, runtime};
use ::tests::cluster::{ClusterConfig, Member};
use ::tests::keep_alive::KeepAliveStream;
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context, ensure};
use bytes::Bytes;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tokio_stream::StreamExt as _;
use tonic::Streaming;
use types::{Key, LeaseId, Put};

const TIMEOUT: Duration = Duration::from_mins(1);

/// A process that is killed when this is dropped.
pub(crate) struct KillOnDrop(pub(crate) Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Runs the current test again in a network namespace of its own, and `test` in that process.
pub(crate) fn in_network_namespace(test: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    const INSIDE: &str = "TESTS_OWN_NETWORK";
    if env::var_os(INSIDE).is_some() {
        return test();
    }
    let name = thread::current().name().context("the name of the test")?.to_owned();
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"]).arg(env::current_exe()?);
    let output = command.args(["--include-ignored", "--exact", &name]).env(INSIDE, "1").output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success() && text.contains("1 passed"), "{text}");
    Ok(())
}

/// Transfers leadership until `target` leads. On a busy machine, a transfer can time out, or the old leader is elected
/// again.
pub(crate) fn make_leader(cluster: &mut Cluster, target: usize) -> anyhow::Result<()> {
    let id = cluster.member(target).client()?.member_id()?;
    let leads = until(TIMEOUT, || {
        let leader = cluster.leader()?;
        if leader != target {
            drop(cluster.member(leader).client().ok()?.move_leader(id));
        }
        (leader == target).then_some(())
    });
    leads.with_context(|| format!("member {target} does not become the leader"))
}

/// Writes large values through the first of these members until all of them have truncated their WAL. Then a member
/// that lags needs a snapshot.
pub(crate) fn write_until_wal_truncated(cluster: &Cluster, members: [usize; 2]) -> anyhow::Result<()> {
    let client =
        ::tests::Client::with_timeout(cluster.member(members[0]).address(), Duration::from_secs(20))?;
    let (large, mut number) = ("x".repeat(1 << 20), 0);
    while number < 80 || members.iter().any(|member| !cluster.member(*member).has_truncated_wal()) {
        ensure!(number < 2000, "the WAL is never truncated");
        client.put(&format!("large-{}", number % 80), &large)?;
        number += 1;
    }
    Ok(())
}

/// The names of all files in a directory, sorted.
pub(crate) fn file_names(dir: &Path) -> anyhow::Result<Vec<String>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<anyhow::Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

/// Writes a key into the database of a stopped member, bypassing Raft.
pub(crate) fn insert_key_offline(database: &Path) -> anyhow::Result<()> {
    let store = Arc::new(backend::Store::open(database, &backend::Options::default())?);
    let machine = apply::StateMachine::open(Arc::clone(&store))?;
    let mut writer = machine.mvcc().begin_write();
    let key = Key::new(Bytes::from_static(b"ghost")).context("a key")?;
    let value = Bytes::from_static(b"?");
    writer.put(&Put {
        key,
        value,
        lease: LeaseId::default(),
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })?;
    let mut batch = store.batch();
    writer.stage(&mut batch);
    store.write(batch)?;
    writer.publish();
    store.flush()?;
    Ok(())
}

/// Watches the key `key`.
pub(crate) fn open_watch(
    address: SocketAddr,
    start_revision: i64,
) -> anyhow::Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest { key: "key".into(), start_revision, ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut client = WatchClient::new(lazy_channel(address, TIMEOUT)?);
    Ok(runtime().block_on(client.watch(requests))?.into_inner())
}

/// The next response that has events, or that ends the watch.
pub(crate) fn next_change(watch: &mut Streaming<WatchResponse>) -> anyhow::Result<WatchResponse> {
    loop {
        let next = runtime().block_on(async { tokio::time::timeout(TIMEOUT, watch.message()).await });
        let response = next??.context("the stream has ended")?;
        if response.canceled || !response.events.is_empty() {
            return Ok(response);
        }
    }
}

/// The TTL in the answer to a keep-alive, which is 0 for a lease that is gone.
pub(crate) fn renew(member: &Member, lease: i64) -> anyhow::Result<i64> {
    let stream = KeepAliveStream::open(member.address())?;
    stream.send(lease)?;
    Ok(stream.receive()?.1)
}

/// Waits until the member has archived what it has applied so far.
pub(crate) fn wait_archived(member: &Member) -> anyhow::Result<()> {
    let applied = metric_sum(member.address(), "etcd_server_proposals_applied_total", "")?;
    wait_metric(member.address(), "kvorum_archive_index", "", applied..).map(drop)
}

/// The database of a stopped member that was installed from a snapshot.
pub(crate) fn live_database(member: &Member) -> anyhow::Result<PathBuf> {
    let dir = member.data_dir().join("member");
    Ok(dir.join(file_names(&dir)?.iter().rfind(|name| name.starts_with("db-")).context("a database")?))
}

/// A single member that is not started yet.
pub(crate) fn prepare_single_member() -> anyhow::Result<Cluster> {
    Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))
}

/// Starts the only member with these flags. Returns the last line of its log if it exits instead of serving.
pub(crate) fn try_start_member(cluster: &mut Cluster, flags: &[&str]) -> anyhow::Result<Option<String>> {
    let member = cluster.member_mut(0);
    member.setup.flags = flags.iter().map(ToString::to_string).collect();
    member.spawn()?;
    let serves =
        until(
            TIMEOUT,
            || if member.is_running() { member.is_healthy().then_some(true) } else { Some(false) },
        );
    if serves.context("it neither serves nor exits")? {
        return Ok(None);
    }
    ensure!(member.wait_exit()?.code() == Some(1), "it crashed:\n{}", member.log_tail());
    Ok(member.log().lines().last().map(str::to_owned))
}

/// The checksums of all files below `dir`, by their relative paths.
pub(crate) fn file_checksums(dir: &Path) -> anyhow::Result<BTreeMap<PathBuf, u32>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found
                .extend(file_checksums(&entry.path())?.into_iter().map(|(path, sum)| (name.join(path), sum)));
        } else {
            found.insert(name, crc32c::crc32c(&fs::read(entry.path())?));
        }
    }
    Ok(found)
}

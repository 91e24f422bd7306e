//! Creates v3 data of all kinds, and reads everything that a server shows of it.

use std::env;
use std::fmt::Write as _;

use ::tests::client::{lazy_channel, runtime};
use ::tests::{Cluster, etcdctl};
use anyhow::{Context, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use std::time::Duration;

/// The flag to log in as root.
pub(crate) const ROOT: &str = "--user=root:secret";
/// Number of keys in a transaction.
const KEYS_PER_TXN: usize = 100;

/// The data that a server was filled with.
pub(crate) struct Dataset {
    /// Revisions whose keys are compared. None of them is compacted.
    pub(crate) revisions: Vec<i64>,
}

/// Number of keys: 3,000, or `KVORUM_MOVING_KEYS`.
fn key_count() -> usize {
    env::var("KVORUM_MOVING_KEYS").ok().and_then(|keys| keys.parse().ok()).unwrap_or(3_000)
}

/// Runs kvorumctl with the only member.
pub(crate) fn run_kvorumctl(cluster: &Cluster, words: &[&str]) -> anyhow::Result<String> {
    let endpoint = format!("--endpoints={}", cluster.member(0).setup.client_url());
    etcdctl::kvorumctl(&[&[&endpoint, "--command-timeout=60s"], words].concat())
}

/// Creates keys with a history, deletes, transactions, leases, a compaction, users and roles, and enables
/// authentication.
pub(crate) fn write_dataset(cluster: &Cluster) -> anyhow::Result<Dataset> {
    let client = cluster.member(0).client()?;
    let mut kv = KvClient::new(lazy_channel(cluster.member(0).address(), Duration::from_mins(1))?);
    let mut txn = |operations: Vec<Request>| -> anyhow::Result<i64> {
        let success = operations.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        let reply = runtime().block_on(kv.txn(TxnRequest { success, ..TxnRequest::default() }))?.into_inner();
        Ok(reply.header.context("a header")?.revision)
    };
    let leases: Vec<i64> =
        (0..20).map(|number| client.grant_lease(50_000 + number)).collect::<Result<_, _>>()?;
    let put = |key: usize, value: String, lease: i64| {
        Request::RequestPut(PutRequest {
            key: format!("key/{key:06}").into(),
            value: value.into(),
            lease,
            ..PutRequest::default()
        })
    };
    let mut revisions = Vec::new();
    for round in 0..2 {
        for first in (0..key_count()).step_by(KEYS_PER_TXN) {
            // In the second round, only every other key.
            let some =
                (first..(first + KEYS_PER_TXN).min(key_count())).filter(|key| round == 0 || key % 2 == 0);
            let puts = some.map(|key| {
                let lease = leases.get(key % 50).copied().unwrap_or_default();
                put(key, format!("value {round} of {key}"), lease)
            });
            revisions.push(txn(puts.collect())?);
        }
    }
    for number in 0..30 {
        revisions.push(client.put("often", &format!("{number}"))?);
    }
    for key in 0..10 {
        let removal =
            DeleteRangeRequest { key: format!("key/{:06}", key * 7).into(), ..DeleteRangeRequest::default() };
        revisions
            .push(txn(vec![Request::RequestDeleteRange(removal), put(900_000 + key, String::new(), 0)])?);
    }
    client.put("key/000007", "again")?;
    client.put("large", &"x".repeat(1 << 20))?;
    client.put("\0odd\u{7f}", "")?;
    let oldest = *revisions.get(revisions.len() / 4).context("revisions")?;
    run_kvorumctl(cluster, &["compaction", &oldest.to_string()])?;
    revisions.push(client.delete("often")?);
    for words in [
        &["user", "add", "root:secret"][..],
        &["user", "add", "ana:word"],
        &["user", "add", "guest", "--no-password"],
        &["role", "add", "reader"],
        &["role", "grant-permission", "reader", "read", "key/", "--prefix"],
        &["role", "grant-permission", "reader", "readwrite", "own"],
        &["role", "grant-permission", "reader", "write", "from", "frop"],
        &["user", "grant-role", "ana", "reader"],
        &["role", "add", "root"],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        run_kvorumctl(cluster, words)?;
    }
    // etcd returns no hash for the compacted revision itself.
    revisions.retain(|revision| *revision > oldest);
    let every = (revisions.len() / 6).max(1);
    Ok(Dataset { revisions: revisions.into_iter().rev().step_by(every).collect() })
}

/// Everything that a server shows: keys at several revisions, the error for a compacted one, leases, users, roles.
pub(crate) fn dump_state(cluster: &Cluster, dataset: &Dataset) -> anyhow::Result<String> {
    let mut state = String::new();
    let show = |state: &mut String, words: &[&str]| -> anyhow::Result<()> {
        let shown = run_kvorumctl(cluster, &[&[ROOT], words].concat())?;
        let mut lines: Vec<&str> = shown.lines().collect();
        if matches!(words, ["lease", ..]) {
            // Leases are listed by expiry, which changes when the server starts.
            lines.sort_unstable();
        }
        writeln!(state, "{words:?}\n{}", lines.join("\n"))?;
        Ok(())
    };
    show(&mut state, &["get", "", "--prefix", "-w", "jsonl"])?;
    for revision in &dataset.revisions {
        show(&mut state, &["get", "", "--prefix", "-w", "jsonl", "--rev", &revision.to_string()])?;
    }
    for words in [
        &["lease", "list"][..],
        &["user", "list"],
        &["user", "get", "ana", "--detail"],
        &["user", "get", "guest", "--detail"],
        &["role", "list"],
        &["role", "get", "reader"],
    ] {
        show(&mut state, words)?;
    }
    let oldest = dataset.revisions.iter().min().context("revisions")?;
    let compacted = run_kvorumctl(cluster, &[ROOT, "get", "often", "--rev", "2"]);
    ensure!(
        compacted.is_err_and(|error| error.to_string().contains("compacted")),
        "revision 2 is not compacted, although {oldest} was"
    );
    Ok(state)
}

/// Granted TTL and keys of the leases.
pub(crate) fn dump_leases(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let list = run_kvorumctl(cluster, &[ROOT, "lease", "list"])?;
    let mut shown = Vec::new();
    // They are listed by expiry.
    let mut ids: Vec<&str> = list.lines().skip(1).collect();
    ids.sort_unstable();
    for id in ids.into_iter().step_by(6) {
        let lease = run_kvorumctl(cluster, &[ROOT, "lease", "timetolive", id.trim(), "--keys"])?;
        // `lease ID granted with TTL(50001s), remaining(49990s), attached keys([...])`
        let granted = lease.split(", remaining").next().unwrap_or_default();
        let keys = lease.split("attached keys").nth(1).context("keys")?;
        // etcd lists the keys in random order.
        let mut keys: Vec<&str> = keys.trim().trim_matches(['(', ')', '[', ']']).split(' ').collect();
        keys.sort_unstable();
        shown.push(format!("{granted} {keys:?}"));
    }
    ensure!(!shown.is_empty(), "there are no leases: {list}");
    shown.sort_unstable();
    Ok(shown)
}

/// Checks the permissions of users.
pub(crate) fn check_user_permissions(cluster: &Cluster) -> anyhow::Result<()> {
    ensure!(run_kvorumctl(cluster, &["--user=ana:word", "get", "key/000001"])?.starts_with("key/000001\n"));
    run_kvorumctl(cluster, &["--user=ana:word", "put", "from1", "x"])?;
    for words in [
        &["get", "key/000001"][..],
        &["--user=ana:wrong", "get", "key/000001"],
        &["--user=ana:word", "put", "key/000001", "x"],
        &["--user=guest:", "get", "key/000001"],
    ] {
        ensure!(run_kvorumctl(cluster, words).is_err(), "{words:?} is allowed");
    }
    Ok(())
}

/// The hashes of the history up to each revision.
pub(crate) fn kv_hashes(cluster: &Cluster, dataset: &Dataset) -> anyhow::Result<Vec<(u32, i64)>> {
    let hash = |revision: &i64| -> anyhow::Result<(u32, i64)> {
        let revision = format!("--rev={revision}");
        let output = run_kvorumctl(cluster, &[ROOT, "endpoint", "hashkv", &revision, "-w", "json"])?;
        let output: serde_json::Value = serde_json::from_str(&output)?;
        let answer = &output[0]["HashKV"];
        let hash = answer["hash"].as_u64().and_then(|hash| u32::try_from(hash).ok()).context("a hash")?;
        Ok((hash, answer["compact_revision"].as_i64().context("a revision")?))
    };
    dataset.revisions.iter().map(hash).collect()
}

pub(crate) fn first_differing_line<'a>(found: &'a str, expected: &'a str) -> Option<(&'a str, &'a str)> {
    found.lines().zip(expected.lines()).find(|(found, expected)| found != expected)
}

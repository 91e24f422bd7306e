//! The destination of a migration: compares the existing keys and writes the others in small transactions.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, ClientError};
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest, request_op,
};
use proto::mvccpb::KeyValue;
use types::v2::Path;

use super::source::V3Entry;
use crate::commands::support::batches::{Parts, is_too_large};
use crate::commands::support::common::{key_range, unchanged_txn_compare};
use crate::commands::support::pages::RangePager;
use crate::error::CliError;

/// The limits of one transaction, in keys and bytes. etcd's default limit is 128 operations and 1.5 MiB.
const TXN_KEYS_MAX: usize = 64;
const TXN_BYTES_MAX: usize = 512 << 10;

/// The destination.
pub(crate) struct V3Destination<'a> {
    pub(crate) client: &'a Client,
    pub(crate) timeout: Option<Duration>,
    pub(crate) scope: Scope,
    /// The time at which the source was read, or slightly earlier.
    pub(crate) read_at: Instant,
    /// The number of keys written so far.
    pub(crate) written: &'a AtomicUsize,
}

/// The keys about which the listings of the source can tell.
pub(crate) struct Scope {
    pub(crate) prefix: String,
    pub(crate) paths: Vec<Path>,
    pub(crate) includes_hidden: bool,
}

/// The comparison of the keys to copy with the existing ones.
#[derive(Debug, Default)]
pub(crate) struct KeyDiff<'e> {
    /// Keys with the same value, and with or without a lease as required.
    pub(crate) same: usize,
    pub(crate) missing: Vec<&'e V3Entry>,
    /// The keys in `same` that expire, and the revision of their last change. Their TTL may have been renewed at the
    /// source, so they get a new lease.
    pub(crate) expiring: Vec<(&'e V3Entry, i64)>,
    /// Keys with a different value, and the revision of their last change.
    pub(crate) conflicting: Vec<(&'e V3Entry, i64)>,
    /// Keys in the scope that the source lacks, and the revision of their last change.
    pub(crate) extra: Vec<(Bytes, i64)>,
}

/// How a copy in which no key has a wrong value still differs from what was read.
pub(crate) struct Verification {
    /// Keys that the source lacks.
    pub(crate) extra: Vec<Bytes>,
    /// Keys whose lease has ended. The source may still have them, because a client can refresh a TTL.
    pub(crate) expired: Vec<Bytes>,
}

/// A write or a deletion, if the key still has this revision.
pub(crate) struct KeyChange<'e> {
    pub(crate) key: &'e Bytes,
    mod_revision: i64,
    /// `None` deletes the key.
    entry: Option<&'e V3Entry>,
}

impl Scope {
    fn contains(&self, key: &[u8]) -> bool {
        let Some(name) = key.strip_prefix(self.prefix.as_bytes()) else { return false };
        let node = [b"/", name].concat();
        self.paths.iter().any(|path| {
            let below = node.strip_prefix(path.as_str().trim_end_matches('/').as_bytes());
            below.is_some_and(|below| {
                let is_hidden = below.windows(2).any(|pair| pair == b"/_");
                (below.is_empty() || below.starts_with(b"/")) && (self.includes_hidden || !is_hidden)
            })
        })
    }
}

impl KeyDiff<'_> {
    /// Writes for the missing keys, the different ones and those that expire, and with `deletes` deletions of the extra ones.
    pub(crate) fn changes(&self, deletes: bool) -> Vec<KeyChange<'_>> {
        let missing = self.missing.iter().map(|entry| (*entry, 0));
        let existing = self.conflicting.iter().chain(&self.expiring).copied();
        let puts = missing.chain(existing).map(|(entry, mod_revision)| KeyChange {
            key: &entry.key,
            mod_revision,
            entry: Some(entry),
        });
        let extra = self.extra.iter().filter(|_| deletes);
        let deletions =
            extra.map(|(key, mod_revision)| KeyChange { key, mod_revision: *mod_revision, entry: None });
        puts.chain(deletions).collect()
    }
}

impl V3Destination<'_> {
    /// Compares the entries, which are in key order, with the existing keys.
    pub(crate) async fn diff_with_existing<'e>(
        &self,
        entries: &'e [V3Entry],
    ) -> Result<KeyDiff<'e>, CliError> {
        let mut existing = self.read_keys().await?;
        let mut diff = KeyDiff::default();
        for entry in entries {
            match existing.remove(&entry.key) {
                None => diff.missing.push(entry),
                Some(kv) if entry_matches_key_value(entry, &kv) => {
                    diff.same += 1;
                    diff.expiring.extend(entry.ttl.map(|_| (entry, kv.mod_revision)));
                }
                Some(kv) => diff.conflicting.push((entry, kv.mod_revision)),
            }
        }
        let extra =
            existing.into_values().filter(|kv| self.scope.contains(&kv.key) && !marks_directory(kv, entries));
        diff.extra = extra.map(|kv| (kv.key, kv.mod_revision)).collect();
        Ok(diff)
    }

    /// Makes [`KeyDiff::changes`]. Returns the revision of the last transaction. A key that is too large does not hold up the others.
    pub(crate) async fn write_keys(&self, diff: &KeyDiff<'_>, deletes: bool) -> Result<i64, CliError> {
        let all = diff.changes(deletes);
        let (mut revision, mut rest, mut too_large) = (0, all.as_slice(), Vec::new());
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |change: &&KeyChange<'_>| {
                bytes += change.key.len() + change.entry.map_or(0, |entry| entry.value.len());
                bytes <= TXN_BYTES_MAX
            };
            let length = rest.iter().take(TXN_KEYS_MAX).take_while(fits).count().max(1);
            let (batch, later) = rest.split_at(length);
            let mut parts = Parts::of(batch);
            while let Some(part) = parts.0.pop() {
                match self.write_txn(&batch[part.clone()]).await {
                    Ok(Some(written_at)) => {
                        revision = written_at;
                        self.written.fetch_add(part.len(), Ordering::Relaxed);
                    }
                    Ok(None) => return Err(conflict_error()),
                    Err(error) if !is_too_large(&error) => return Err(error.into()),
                    Err(_) if part.len() > 1 => parts.split(part),
                    Err(_) => too_large.push(batch[part.start].key),
                }
            }
            rest = later;
        }
        if too_large.is_empty() {
            return Ok(revision);
        }
        let error = CliError::general(format!(
            "{} keys were not copied, because they exceed --max-request-bytes of the destination",
            too_large.len()
        ));
        Err(CliError { details: super::list_keys("too large", too_large.into_iter()), ..error })
    }

    /// Checks that all keys have the copied values, unless they have expired since.
    pub(crate) async fn verify_keys(&self, entries: &[V3Entry]) -> Result<Verification, CliError> {
        let diff = self.diff_with_existing(entries).await?;
        let has_expired = |entry: &V3Entry| entry.ttl.is_some_and(|ttl| self.remaining_ttl(ttl) <= 0);
        let lost = diff.missing.iter().filter(|entry| !has_expired(entry));
        let wrong: Vec<&Bytes> =
            lost.chain(diff.conflicting.iter().map(|(entry, _)| entry)).map(|entry| &entry.key).collect();
        if wrong.is_empty() {
            let expired = diff.missing.iter().map(|entry| entry.key.clone()).collect();
            return Ok(Verification { extra: diff.extra.into_iter().map(|(key, _)| key).collect(), expired });
        }
        let text = format!("{} keys differ from the copied values: other clients write to them", wrong.len());
        Err(CliError { details: super::list_keys("differs", wrong.into_iter()), ..CliError::general(text) })
    }

    /// The revision of the transaction, or `None` if another client has changed one of the keys.
    async fn write_txn(&self, batch: &[KeyChange<'_>]) -> Result<Option<i64>, ClientError> {
        let mut leases = Vec::new();
        let (mut compare, mut success) = (Vec::new(), Vec::new());
        for change in batch {
            let key = change.key.clone();
            compare.push(unchanged_txn_compare(key.clone(), change.mod_revision));
            let request = if let Some(entry) = change.entry {
                let lease = match entry.ttl {
                    Some(ttl) => self.grant_lease(ttl).await?,
                    None => 0,
                };
                leases.push(lease);
                request_op::Request::RequestPut(PutRequest {
                    key,
                    value: entry.value.clone(),
                    lease,
                    ..PutRequest::default()
                })
            } else {
                request_op::Request::RequestDeleteRange(DeleteRangeRequest {
                    key,
                    ..DeleteRangeRequest::default()
                })
            };
            success.push(RequestOp { request: Some(request) });
        }
        let request = TxnRequest { compare, success, failure: Vec::new() };
        let failure = match self.client.call(request, self.timeout).await {
            Ok(reply) if reply.succeeded => {
                return Ok(Some(reply.header.map_or(0, |header| header.revision)));
            }
            Ok(_) => Ok(None),
            Err(error) if is_too_large(&error) => Err(error),
            // The keys may have been written, so their leases stay.
            Err(error) => return Err(error),
        };
        for id in leases.into_iter().filter(|id| *id != 0) {
            self.client.call(LeaseRevokeRequest { id }, self.timeout).await?;
        }
        failure
    }

    async fn grant_lease(&self, ttl: i64) -> Result<i64, ClientError> {
        let request = LeaseGrantRequest { ttl: self.remaining_ttl(ttl).max(1), id: 0 };
        Ok(self.client.call(request, self.timeout).await?.id)
    }

    /// The remaining part of a TTL that was read from the source.
    fn remaining_ttl(&self, ttl: i64) -> i64 {
        ttl.saturating_sub(i64::try_from(self.read_at.elapsed().as_secs()).unwrap_or(i64::MAX))
    }

    /// All keys with the prefix.
    async fn read_keys(&self) -> Result<BTreeMap<Bytes, KeyValue>, CliError> {
        let range = key_range(self.scope.prefix.clone().into(), true, false);
        let mut pages = RangePager::new(self.client, range, 0, self.timeout);
        let mut keys = BTreeMap::new();
        while let Some(page) = pages.next().await? {
            keys.extend(page.into_iter().map(|kv| (kv.key.clone(), kv)));
        }
        Ok(keys)
    }
}

fn conflict_error() -> CliError {
    CliError {
        details: vec!["hint: run it again to continue".to_owned()],
        ..CliError::general("other clients changed some of the keys during the copy")
    }
}

fn entry_matches_key_value(entry: &V3Entry, kv: &KeyValue) -> bool {
    kv.value == entry.value && (kv.lease != 0) == entry.ttl.is_some()
}

/// Whether a key only says that a directory of the source exists. An earlier run writes such a key while the directory is empty.
fn marks_directory(kv: &KeyValue, entries: &[V3Entry]) -> bool {
    let next = entries.get(entries.partition_point(|entry| entry.key < kv.key));
    kv.key.ends_with(b"/")
        && kv.value.is_empty()
        && kv.lease == 0
        && next.is_some_and(|entry| entry.key.starts_with(&kv.key))
}

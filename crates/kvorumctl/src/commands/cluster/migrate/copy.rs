//! The destination of a migration: compares the existing keys and writes the others in small transactions.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::Client;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest, request_op,
};
use proto::mvccpb::KeyValue;

use super::source::V3Entry;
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
    pub(crate) prefix: String,
    /// The time at which the source was read, or slightly earlier.
    pub(crate) read_at: Instant,
    /// The number of keys written so far.
    pub(crate) written: &'a AtomicUsize,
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
}

impl V3Destination<'_> {
    /// Compares the entries with the existing keys.
    pub(crate) async fn diff_with_existing<'e>(
        &self,
        entries: &'e [V3Entry],
    ) -> Result<KeyDiff<'e>, CliError> {
        let existing = self.read_keys().await?;
        let mut diff = KeyDiff::default();
        for entry in entries {
            match existing.get(&entry.key) {
                None => diff.missing.push(entry),
                Some(kv) if entry_matches_key_value(entry, kv) => {
                    diff.same += 1;
                    diff.expiring.extend(entry.ttl.map(|_| (entry, kv.mod_revision)));
                }
                Some(kv) => diff.conflicting.push((entry, kv.mod_revision)),
            }
        }
        Ok(diff)
    }

    /// Writes missing keys, and replaces different ones and those that expire. Returns the revision of the last transaction.
    pub(crate) async fn write_keys(&self, diff: &KeyDiff<'_>) -> Result<i64, CliError> {
        let missing = diff.missing.iter().map(|entry| (*entry, 0));
        let existing = diff.conflicting.iter().chain(&diff.expiring).copied();
        let all: Vec<(&V3Entry, i64)> = missing.chain(existing).collect();
        let (mut revision, mut rest) = (0, all.as_slice());
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |(entry, _): &&(&V3Entry, i64)| {
                bytes += entry.key.len() + entry.value.len();
                bytes <= TXN_BYTES_MAX
            };
            let length = rest.iter().take(TXN_KEYS_MAX).take_while(fits).count().max(1);
            let (batch, later) = rest.split_at(length);
            revision = self.write_txn(batch).await?;
            self.written.fetch_add(length, Ordering::Relaxed);
            rest = later;
        }
        Ok(revision)
    }

    /// Checks that all keys have the copied values. Returns the number of checked keys, including those that have
    /// expired since.
    pub(crate) async fn verify_keys(&self, entries: &[V3Entry]) -> Result<usize, CliError> {
        let existing = self.read_keys().await?;
        let has_expired = |entry: &V3Entry| entry.ttl.is_some_and(|ttl| self.remaining_ttl(ttl) <= 0);
        let wrong = entries.iter().filter(|entry| match existing.get(&entry.key) {
            Some(kv) => kv.value != entry.value,
            None => !has_expired(entry),
        });
        let wrong: Vec<String> =
            wrong.map(|entry| format!("differs: {}", String::from_utf8_lossy(&entry.key))).collect();
        if wrong.is_empty() {
            return Ok(entries.len());
        }
        let text = format!("{} keys differ from the copied values: other clients write to them", wrong.len());
        let details = wrong.into_iter().take(super::LISTED_MAX).collect();
        Err(CliError { details, ..CliError::general(text) })
    }

    async fn write_txn(&self, batch: &[(&V3Entry, i64)]) -> Result<i64, CliError> {
        let mut leases = Vec::new();
        let (mut compare, mut success) = (Vec::new(), Vec::new());
        for (entry, mod_revision) in batch {
            let lease = match entry.ttl {
                Some(ttl) => self.grant_lease(ttl).await?,
                None => 0,
            };
            leases.push(lease);
            compare.push(unchanged_txn_compare(entry.key.clone(), *mod_revision));
            let (key, value) = (entry.key.clone(), entry.value.clone());
            let put = PutRequest { key, value, lease, ..PutRequest::default() };
            success.push(RequestOp { request: Some(request_op::Request::RequestPut(put)) });
        }
        let request = TxnRequest { compare, success, failure: Vec::new() };
        let reply = self.client.call(request, self.timeout).await?;
        if reply.succeeded {
            return Ok(reply.header.map_or(0, |header| header.revision));
        }
        for id in leases.into_iter().filter(|id| *id != 0) {
            self.client.call(LeaseRevokeRequest { id }, self.timeout).await?;
        }
        Err(CliError {
            details: vec!["hint: run it again to continue".to_owned()],
            ..CliError::general("other clients changed some of the keys during the copy")
        })
    }

    async fn grant_lease(&self, ttl: i64) -> Result<i64, CliError> {
        let request = LeaseGrantRequest { ttl: self.remaining_ttl(ttl).max(1), id: 0 };
        Ok(self.client.call(request, self.timeout).await?.id)
    }

    /// The remaining part of a TTL that was read from the source.
    fn remaining_ttl(&self, ttl: i64) -> i64 {
        ttl.saturating_sub(i64::try_from(self.read_at.elapsed().as_secs()).unwrap_or(i64::MAX))
    }

    /// All keys with the prefix.
    async fn read_keys(&self) -> Result<BTreeMap<Bytes, KeyValue>, CliError> {
        let range = key_range(self.prefix.clone().into(), true, false);
        let mut pages = RangePager::new(self.client, range, 0, self.timeout);
        let mut keys = BTreeMap::new();
        while let Some(page) = pages.next().await? {
            keys.extend(page.into_iter().map(|kv| (kv.key.clone(), kv)));
        }
        Ok(keys)
    }
}

fn entry_matches_key_value(entry: &V3Entry, kv: &KeyValue) -> bool {
    kv.value == entry.value && (kv.lease != 0) == entry.ttl.is_some()
}

//! Compares v3 keys with the cluster, and writes or deletes those that differ, in batches.
//!
//! The cluster is read at the revision at which the import began. Each key is written by its own transaction within that of its batch.
//!
//! INVARIANT: a key that another client has written or deleted since that revision is left alone, and does not hold up the others.
//! INVARIANT: each key of the v2 bridge gets its own revision, because a v2 client sees only one event for each index. The jobs of a queue
//! are written in their order.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use client::{ClientError, Code};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesOrdered;
use indicatif::ProgressBar;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use proto::mvccpb::KeyValue;

use super::cluster::next_page_across_compactions;
use super::content::SourceKey;
use super::report::{Change, Outcome, Reporter};
use super::scope::Scope;
use super::start_keys::StartKeys;
use super::text_file::key_digest;
use super::v2_tree::queue_index;
use super::{Api, now, remaining_ttl};
use crate::commands::support::batches::{Parts, is_too_large};
use crate::commands::support::common::{is_compacted, key_range, unchanged_txn_compare};
use crate::commands::support::pages::RangePager;
use crate::error::{CliError, CliResult};
use crate::session::Session;

/// The limits of one batch, in keys and bytes. By default, members reject more than 128 operations or 1.5 MiB.
const BATCH_KEYS_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 512 * 1024;
/// The maximum number of batches in flight.
const BATCHES_MAX: usize = 4;
/// The maximum number of concurrent writes to keys of the bridge.
const BRIDGED_WRITES_MAX: usize = 16;

/// Writes to the v3 keys of the cluster.
pub(super) struct V3Writer<'a> {
    pub(super) session: &'a Session,
    pub(super) reporter: &'a Reporter,
    pub(super) bar: &'a ProgressBar,
    pub(super) scope: &'a Scope,
    pub(super) start_revision: i64,
    pub(super) start_keys: &'a StartKeys,
    pub(super) with_leases: bool,
    /// The markers of the cluster's bridged directories that have a TTL. The keys below them have no lease, but end with them.
    pub(super) expiring_directories: BTreeSet<Bytes>,
}

/// A key in a batch.
struct Item {
    key: Bytes,
    /// `None` if the key is to be deleted.
    wanted: Option<SourceKey>,
    current: Option<KeyValue>,
    /// Whether it existed at the start, but not when `current` was read at a later revision.
    was_deleted: bool,
    outcome: Outcome,
}

impl V3Writer<'_> {
    /// Imports keys, which have their names in the cluster.
    pub(super) async fn put_all(&self, keys: impl Iterator<Item = Result<SourceKey, CliError>>) -> CliResult {
        self.run_batches(keys.map(|key| key.map(|key| Item::new(key.pair.key.clone(), Some(key))))).await
    }

    /// Deletes the keys with a prefix whose digest is not in `kept`, except those with the prefix `spared`.
    pub(super) async fn delete_others(
        &self,
        prefix: Bytes,
        kept: &HashSet<[u8; 16]>,
        spared: Option<&[u8]>,
    ) -> CliResult {
        let range = key_range(prefix, true, false);
        let mut pages = RangePager::new(&self.session.client, range, 0, self.session.timeout()).keys_only();
        while let Some(page) = next_page_across_compactions(&mut pages).await? {
            let others = page.into_iter().filter(|pair| {
                !kept.contains(&key_digest(&pair.key))
                    && spared.is_none_or(|spared| !pair.key.starts_with(spared))
            });
            self.run_batches(others.map(|pair| Ok(Item::new(pair.key, None)))).await?;
        }
        Ok(())
    }

    async fn run_batches(&self, items: impl Iterator<Item = Result<Item, CliError>>) -> CliResult {
        let (mut items, mut running, mut failure) = (items.peekable(), FuturesOrdered::new(), None);
        let is_bridged =
            |item: &Result<Item, CliError>| item.as_ref().is_ok_and(|item| self.scope.is_bridged(&item.key));
        loop {
            while failure.is_none() && running.len() < BATCHES_MAX {
                let Some(has_bridged) = items.peek().map(is_bridged) else { break };
                if has_bridged && !running.is_empty() {
                    break;
                }
                let (mut batch, mut bytes) = (Vec::new(), 0);
                while let Some(item) = items.next_if(|item| {
                    bytes += item.as_ref().map_or(0, Item::request_bytes);
                    let has_room = batch.len() < BATCH_KEYS_MAX && bytes <= BATCH_BYTES_MAX;
                    batch.is_empty() || has_room && is_bridged(item) == has_bridged
                }) {
                    batch.push(item?);
                }
                running.push_back(self.run_batch(batch));
            }
            match running.next().await {
                Some(Ok(batch)) => batch.iter().try_for_each(|item| self.record(item))?,
                // The other batches are awaited, so that the counts are right.
                Some(Err(error)) => failure = failure.or(Some(error)),
                None => return failure.map_or(Ok(()), Err),
            }
        }
    }

    /// Returns the items that are not recorded yet. Those of a dry run are recorded later, so that they keep their order.
    async fn run_batch(&self, mut batch: Vec<Item>) -> Result<Vec<Item>, CliError> {
        self.read_current(&mut batch).await?;
        for item in &mut batch {
            item.outcome = self.decide(item);
            if item.outcome == Outcome::Create && !self.prepare_lease(item).await? {
                item.outcome = Outcome::Leased;
            }
        }
        if self.reporter.is_dry_run() {
            return Ok(batch);
        }
        let (writes, others): (Vec<_>, _) = batch.into_iter().partition(|item| item.outcome.is_write());
        if writes.first().is_some_and(|item| self.scope.is_bridged(&item.key)) {
            self.write_singly(writes).await?;
        } else {
            self.write(&writes).await?;
        }
        Ok(others)
    }

    /// Writes keys of the bridge. The markers of directories and the jobs come first, one after the other.
    async fn write_singly(&self, batch: Vec<Item>) -> CliResult {
        let (ordered, others): (Vec<_>, Vec<_>) = batch.into_iter().partition(|item| {
            let key = String::from_utf8_lossy(&item.key);
            key.ends_with('/') || key.split('/').any(|part| queue_index(part).is_some())
        });
        for items in ordered.chunks(1).chain(others.chunks(BRIDGED_WRITES_MAX)) {
            // All are awaited, so that the counts are right.
            let results = join_all(items.chunks(1).map(|item| self.write(item))).await;
            results.into_iter().collect::<CliResult>()?;
        }
        Ok(())
    }

    async fn read_current(&self, batch: &mut [Item]) -> CliResult {
        let (mut parts, mut revision) = (Parts::of(batch), self.start_revision);
        while let Some(part) = parts.0.pop() {
            let get = |item: &Item| {
                operation(Request::RequestRange(RangeRequest {
                    key: item.key.clone(),
                    revision,
                    ..Default::default()
                }))
            };
            let request =
                TxnRequest { success: batch[part.clone()].iter().map(get).collect(), ..Default::default() };
            match self.session.client.call(request, self.session.timeout()).await {
                Ok(reply) => {
                    for (item, found) in batch[part].iter_mut().zip(reply.responses) {
                        if let Some(Response::ResponseRange(found)) = found.response {
                            item.current = found.kvs.into_iter().next();
                        }
                        if revision == 0 && item.current.is_none() && item.wanted.is_some() {
                            item.was_deleted = self.existed_at_start(&item.key)?;
                        }
                    }
                }
                // A later write still shows in the revision of its key.
                Err(error) if revision != 0 && is_compacted(&error) => {
                    revision = 0;
                    parts.0.push(part);
                }
                Err(error) if part.len() > 1 && is_too_large(&error) => parts.split(part),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// For a key that is missing now, after the start revision was compacted.
    fn existed_at_start(&self, key: &[u8]) -> Result<bool, CliError> {
        self.start_keys.had_key(key).or(self.reporter.is_dry_run().then_some(false)).ok_or_else(|| {
            CliError::general(
                "a compaction during the import hides which keys other clients have deleted meanwhile",
            )
        })
    }

    fn decide(&self, item: &Item) -> Outcome {
        let slashes = item.key.iter().enumerate().filter(|(_, byte)| **byte == b'/');
        let mut directories = slashes.map(|(at, _)| &item.key[..=at]);
        let is_in_expiring = directories.any(|directory| self.expiring_directories.contains(directory));
        let wanted = item.wanted.as_ref().map(|wanted| &wanted.pair);
        let wants_lease = wanted.is_some_and(|wanted| wanted.lease != 0);
        let has_lease = is_in_expiring || item.current.as_ref().is_some_and(|current| current.lease != 0);
        match (wanted, &item.current) {
            (Some(wanted), Some(current)) if wanted.value == current.value && wants_lease == has_lease => {
                Outcome::Same
            }
            (Some(_), None) if item.was_deleted => Outcome::ChangedMeanwhile,
            (Some(_), None) if self.with_leases => Outcome::Create,
            (None, None) => Outcome::ChangedMeanwhile,
            _ if wants_lease => Outcome::Leased,
            _ if has_lease => Outcome::LeasedNow,
            (Some(_), None) => Outcome::Create,
            (_, Some(current)) if current.mod_revision > self.start_revision => Outcome::ChangedMeanwhile,
            (Some(_), Some(_)) => Outcome::Update,
            (None, Some(_)) => Outcome::Delete,
        }
    }

    /// Whether a missing key can come back. The bridge removes a lease with its last key, so a TTL that still runs gets a new one.
    async fn prepare_lease(&self, item: &mut Item) -> Result<bool, CliError> {
        let Some(wanted) = item.wanted.as_mut().filter(|wanted| wanted.pair.lease != 0) else {
            return Ok(true);
        };
        let Some(expiration) = wanted.expiration else {
            let request = LeaseTimeToLiveRequest { id: wanted.pair.lease, keys: false };
            return Ok(self.session.call(request).await?.ttl > 0);
        };
        let Some(ttl) = remaining_ttl(expiration, now()) else { return Ok(false) };
        if !self.reporter.is_dry_run() {
            wanted.pair.lease = self.session.call(LeaseGrantRequest { ttl, id: 0 }).await?.id;
        }
        Ok(true)
    }

    async fn write(&self, batch: &[Item]) -> CliResult {
        let mut parts = Parts::of(batch);
        while let Some(part) = parts.0.pop() {
            let items = &batch[part.clone()];
            let nested = |item: &Item| operation(Request::RequestTxn(item.conditional_write()));
            let request = match items {
                // In this form, a member accepts every value that a put can write.
                [item] => item.conditional_write(),
                _ => TxnRequest { success: items.iter().map(nested).collect(), ..Default::default() },
            };
            match self.session.client.call(request, self.session.timeout()).await {
                Ok(reply) => {
                    for (at, item) in items.iter().enumerate() {
                        let is_written =
                            match reply.responses.get(at).and_then(|result| result.response.as_ref()) {
                                Some(Response::ResponseTxn(own)) => own.succeeded,
                                _ => items.len() == 1 && reply.succeeded,
                            };
                        if is_written {
                            self.reporter
                                .record_revision(reply.header.as_ref().map_or(0, |header| header.revision));
                            self.record(item)?;
                        } else {
                            self.record_as(item, Outcome::ChangedMeanwhile)?;
                        }
                    }
                }
                Err(error) if items.len() > 1 && (is_too_large(&error) || has_lease_ended(&error)) => {
                    parts.split(part);
                }
                Err(error) if is_too_large(&error) => self.record_as(&items[0], Outcome::TooLarge)?,
                Err(error) if has_lease_ended(&error) => self.record_as(&items[0], Outcome::Leased)?,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn record(&self, item: &Item) -> CliResult {
        self.record_as(item, item.outcome)
    }

    fn record_as(&self, item: &Item, outcome: Outcome) -> CliResult {
        self.bar.inc(1);
        let value = item.wanted.as_ref().map(|wanted| &wanted.pair.value[..]);
        let current = item.current.as_ref().map(|current| &current.value[..]);
        self.reporter.record(Change { api: Api::V3, key: &item.key, outcome, value, current })
    }
}

impl Item {
    fn new(key: Bytes, wanted: Option<SourceKey>) -> Self {
        Self { key, wanted, current: None, was_deleted: false, outcome: Outcome::Same }
    }

    fn request_bytes(&self) -> usize {
        2 * self.key.len() + self.wanted.as_ref().map_or(0, |wanted| wanted.pair.value.len())
    }

    fn conditional_write(&self) -> TxnRequest {
        let key = self.key.clone();
        let compare = unchanged_txn_compare(
            key.clone(),
            self.current.as_ref().map_or(0, |current| current.mod_revision),
        );
        let write = match &self.wanted {
            Some(SourceKey { pair, .. }) => Request::RequestPut(PutRequest {
                key,
                value: pair.value.clone(),
                lease: pair.lease,
                ..Default::default()
            }),
            None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
        };
        TxnRequest { compare: vec![compare], success: vec![operation(write)], failure: Vec::new() }
    }
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn has_lease_ended(error: &ClientError) -> bool {
    error.code() == Some(Code::NotFound)
}

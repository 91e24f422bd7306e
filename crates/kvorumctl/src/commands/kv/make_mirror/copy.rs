//! The initial copy of a mirror: reads all keys at one revision, page by page, and writes several transactions in
//! parallel.
//!
//! INVARIANT: the position is only advanced after everything was written. A delayed transaction then finds a different
//! position and writes nothing.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use proto::mvccpb::KeyValue;
use tokio::task::JoinSet;

use super::Mirror;
use super::position::MirrorStage;
use super::write::{TxnWriter, split_txns};
use crate::commands::support::common::key_range;
use crate::error::{CliError, CliResult};

/// The number of keys per page: for the first page, and the maximum.
const PAGE_KEYS: i64 = 100;
const PAGE_KEYS_MAX: i64 = 1000;

/// The target size of a page in bytes, estimated from the keys and values of the previous page.
const PAGE_BYTES: usize = 4 * 1024 * 1024;

/// The maximum number of transactions in flight.
const WRITES_MAX: usize = 4;

/// A page of keys.
pub(super) struct KeyPage {
    pub(super) pairs: Vec<KeyValue>,
    /// The revision at which it was read.
    pub(super) revision: i64,
    /// The start of the next page, or `None` after the last one.
    pub(super) next: Option<Bytes>,
}

impl Mirror {
    /// Copies all keys and returns their revision. With a position, also deletes keys at the destination that the
    /// source does not have.
    pub(super) async fn copy_all_keys(&mut self) -> Result<i64, CliError> {
        let (mut key, mut at, mut limit) = (self.source_range().0, 0, PAGE_KEYS);
        let mut writes = JoinSet::new();
        self.progress.start_copy();
        loop {
            let page = self.read_page(key.clone(), at, limit).await?;
            if at == 0 && self.position.is_some() {
                self.write_requests(Vec::new(), Some(MirrorStage::Copying(page.revision))).await?;
            }
            at = page.revision;
            limit = next_page_limit(&page);
            let mut requests = Vec::new();
            if self.position.is_some() {
                requests = self.deletes_for_extra_keys(&key, &page).await?;
            }
            requests.extend(page.pairs.iter().filter_map(|pair| self.put_request(pair)));
            for batch in split_txns(requests, self.txn_ops_max()) {
                if writes.len() >= WRITES_MAX {
                    wait_for_one_write(&mut writes).await?;
                }
                let mut writer = self.txn_writer();
                writes.spawn(async move { writer.write(batch, None).await });
            }
            let Some(next) = page.next else { break };
            key = next;
        }
        while !writes.is_empty() {
            wait_for_one_write(&mut writes).await?;
        }
        self.write_requests(Vec::new(), Some(MirrorStage::At(at))).await?;
        Ok(at)
    }

    async fn read_page(&self, key: Bytes, at: i64, limit: i64) -> Result<KeyPage, CliError> {
        let range_end = self.source_range().1;
        let request = RangeRequest { key, range_end, limit, revision: at, ..Default::default() };
        let page = self.call_with_retry(&self.source, request).await?;
        let revision = if at == 0 { page.header.map_or(0, |header| header.revision) } else { at };
        let next = page.kvs.last().filter(|_| page.more).map(|last| next_key(&last.key));
        Ok(KeyPage { pairs: page.kvs, revision, next })
    }

    /// The deletions of surplus keys at the destination, from `begin` to the start of the next page.
    async fn deletes_for_extra_keys(&self, begin: &Bytes, page: &KeyPage) -> Result<Vec<Request>, CliError> {
        let known: BTreeSet<Bytes> = page.pairs.iter().map(|pair| self.dest_key(&pair.key)).collect();
        let end = self.target_range().1;
        let range_end = page.next.as_ref().map_or(end, |next| self.dest_key(next));
        let mut key = self.dest_key(begin);
        let mut surplus = Vec::new();
        loop {
            let range_end = range_end.clone();
            let limit = PAGE_KEYS_MAX;
            let request = RangeRequest { key, range_end, limit, keys_only: true, ..Default::default() };
            let existing = self.call_with_retry(&self.target, request).await?;
            for pair in &existing.kvs {
                if !known.contains(&pair.key) && !self.is_position_key(&pair.key) {
                    let key = pair.key.clone();
                    surplus
                        .push(Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }));
                }
            }
            let Some(last) = existing.kvs.last().filter(|_| existing.more) else { return Ok(surplus) };
            key = next_key(&last.key);
        }
    }

    /// The range of the mirror at the destination: its prefix, or all keys.
    pub(super) fn target_range(&self) -> (Bytes, Bytes) {
        key_range(self.flags.target_prefix().to_owned().into(), true, false)
    }

    /// A writer that checks the position but does not change it.
    fn txn_writer(&self) -> TxnWriter {
        TxnWriter {
            target: self.target.clone(),
            timeout: self.timeout,
            progress: std::sync::Arc::clone(&self.progress),
            position: self.position.clone(),
        }
    }
}

async fn wait_for_one_write(writes: &mut JoinSet<CliResult>) -> CliResult {
    match writes.join_next().await {
        Some(Ok(done)) => done,
        Some(Err(error)) => Err(CliError::general(error.to_string())),
        None => Ok(()),
    }
}

/// The smallest key after `key`.
pub(super) fn next_key(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// The number of keys for the next page, assuming the same average size.
fn next_page_limit(page: &KeyPage) -> i64 {
    let bytes: usize = page.pairs.iter().map(|pair| pair.key.len() + pair.value.len()).sum();
    let each = (bytes / page.pairs.len().max(1)).max(1);
    i64::try_from(PAGE_BYTES / each).unwrap_or(PAGE_KEYS_MAX).clamp(1, PAGE_KEYS_MAX)
}

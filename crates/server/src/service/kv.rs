//! Executes requests for the v3 keyspace on behalf of a caller.

use std::time::Instant;

use api::{ApiError, Caller, Compact, Consistency, KvApi, RangeStream, Reply};
use apply::authorize_txn;
use async_trait::async_trait;
use command::{Command, Effect};
use mvcc::ReadError;
use types::{
    DeleteRange, DeleteReply, Event, Key, KeyRange, KeyVersions, PrefixStatsPage, PrefixStatsQuery, Put,
    PutReply, RangeQuery, RangeReply, Revision, SortOrder, SortTarget, Txn, TxnOp, TxnReply,
};

use crate::auth::authenticator::{AUTH_ATTEMPTS_MAX, auth_error};
use crate::member::Member;
use crate::memory::read_cost::{ReadCost, range_reply_bytes, txn_reply_bytes};
use crate::service::admission_control::{first_txn_key, read_cached_or_blocking, set_request_key_prefix};
use crate::service::error::{map_command_error, unexpected_outcome};
use crate::state::replicated::ReplicatedState;

/// The size of a page if that of the memory plan is not free.
const SHORT_PAGE_BYTES: usize = 1 << 20;

fn read_range(
    ReplicatedState { mvcc, .. }: &ReplicatedState,
    (query, page_bytes): &(RangeQuery, usize),
    bytes_max: usize,
) -> Result<(Revision, RangeReply), ReadError> {
    if query.limit > 0 && bytes_max > *page_bytes {
        match mvcc.range_or_truncate(query, *page_bytes) {
            Err(ReadError::TooLarge) => {}
            part => return part,
        }
    }
    mvcc.range_with_byte_limit(query, bytes_max)
}

/// Gives a sort target its direction. Without one, the keyspace sorts only the first keys, as etcd does. That has to stay so,
/// because the logs of earlier versions have such queries, and every member must get the same outcome from them.
fn complete_sort_order(query: &mut RangeQuery) {
    if query.order == SortOrder::None && query.target != SortTarget::Key {
        query.order = SortOrder::Ascend;
    }
}

fn complete_sort_orders(txn: &mut Txn) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            TxnOp::Range(query) => complete_sort_order(query),
            TxnOp::Txn(nested) => complete_sort_orders(nested),
            TxnOp::Put(_) | TxnOp::Delete(_) => {}
        }
    }
}

#[async_trait]
impl KvApi for Member {
    async fn range(
        &self,
        caller: &Caller,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Reply<RangeReply>, ApiError> {
        let caller = &*self.begin_key_read(caller, consistency).await?;
        self.handle_range(caller, query, consistency).await
    }

    async fn range_stream(
        &self,
        caller: &Caller,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Box<dyn RangeStream>, ApiError> {
        let caller = &*self.begin_key_read(caller, consistency).await?;
        self.handle_range_stream(caller, query, consistency).await
    }

    async fn prefix_stats(
        &self,
        caller: &Caller,
        query: PrefixStatsQuery,
        consistency: Consistency,
    ) -> Result<Reply<PrefixStatsPage>, ApiError> {
        let caller = &*self.begin_key_read(caller, consistency).await?;
        self.wait_for_consistency(consistency).await?;
        let range = KeyRange::with_prefix(query.prefix.clone());
        let may_read = || self.node.authorize(caller)?.permissions.check_read(&range).map_err(auth_error);
        may_read()?;
        set_request_key_prefix(Some(&query.prefix));
        let scan = ReadCost { keys: u64::MAX, ..ReadCost::default() };
        let read = |state: &ReplicatedState, query: &PrefixStatsQuery, _| state.mvcc.prefix_stats(query);
        let size = |page: &PrefixStatsPage| page.groups.memory_bytes() + page.continuation.len();
        let page = self.read_with_admission(&query, scan, read, size).await?;
        may_read()?;
        Ok(self.build_reply(self.revision(), page.map_err(|error| self.handle_read_error(error))?))
    }

    async fn key_versions(
        &self,
        caller: &Caller,
        key: Key,
        start: Option<Revision>,
    ) -> Result<Reply<KeyVersions>, ApiError> {
        let caller = &*self.begin_key_read(caller, Consistency::Linearizable).await?;
        self.wait_for_consistency(Consistency::Linearizable).await?;
        let range = KeyRange::single(key.clone());
        let may_read = || self.node.authorize(caller)?.permissions.check_read(&range).map_err(auth_error);
        may_read()?;
        set_request_key_prefix(Some(&range.start));
        let scan = ReadCost { keys: u64::MAX, ..ReadCost::default() };
        let read = |state: &ReplicatedState, (key, start): &(Key, Option<Revision>), bytes_max| {
            state.mvcc.key_versions(key, *start, bytes_max)
        };
        let size = |page: &KeyVersions| page.events.iter().map(Event::memory_bytes).sum();
        let page = self.read_with_admission(&(key, start), scan, read, size).await?;
        may_read()?;
        let page = page.map_err(|error| self.handle_read_error(error))?;
        Ok(self.build_reply(page.revision, page))
    }

    async fn put(&self, caller: &Caller, put: Put) -> Result<Reply<PutReply>, ApiError> {
        let caller = &*self.begin_key_call(caller).await?;
        let outcome = self.write_as_caller(caller, Command::Put(put)).await?;
        match map_command_error(outcome.result)? {
            Effect::Put(reply) => Ok(self.build_reply(outcome.revision, reply)),
            _ => Err(unexpected_outcome()),
        }
    }

    async fn delete_range(
        &self,
        caller: &Caller,
        delete: DeleteRange,
    ) -> Result<Reply<DeleteReply>, ApiError> {
        let caller = &*self.begin_key_call(caller).await?;
        let outcome = self.write_as_caller(caller, Command::DeleteRange(delete)).await?;
        match map_command_error(outcome.result)? {
            Effect::DeleteRange(reply) => Ok(self.build_reply(outcome.revision, reply)),
            _ => Err(unexpected_outcome()),
        }
    }

    async fn txn(
        &self,
        caller: &Caller,
        mut txn: Txn,
        serializable_reads: bool,
    ) -> Result<Reply<TxnReply>, ApiError> {
        complete_sort_orders(&mut txn);
        if txn.is_read_only() {
            let consistency =
                if serializable_reads { Consistency::Serializable } else { Consistency::Linearizable };
            let caller = &*self.begin_key_read(caller, consistency).await?;
            let timer = self.metrics.work.durations.start_request("ReadonlyTxn");
            self.wait_for_consistency(consistency).await?;
            for _ in 0..AUTH_ATTEMPTS_MAX {
                let authorization = self.node.authorize(caller)?;
                authorize_txn(&authorization.permissions, &self.node.state.load().leases, &txn)
                    .map_err(auth_error)?;
                set_request_key_prefix(first_txn_key(&txn));
                let cost = read_cached_or_blocking(&self.node, &txn, ReadCost::for_txn).await?;
                let read =
                    |state: &ReplicatedState, txn: &Txn, bytes_max| state.mvcc.read_txn(txn, bytes_max);
                let found =
                    self.read_with_admission(&txn, cost, read, |(_, reply)| txn_reply_bytes(reply)).await?;
                if self.node.is_authorization_current(&authorization) {
                    let (revision, reply) = found.map_err(|error| self.handle_read_error(error))?;
                    self.metrics.operations.count_read_txn(&reply);
                    timer.record_success(Instant::now());
                    return Ok(self.build_reply(revision, reply));
                }
            }
            return Err(ApiError::AuthOldRevision);
        }
        let caller = &*self.begin_key_call(caller).await?;
        let outcome = self.write_as_caller(caller, Command::Txn(txn)).await?;
        match map_command_error(outcome.result)? {
            Effect::Txn(reply) => Ok(self.build_reply(outcome.revision, reply)),
            _ => Err(unexpected_outcome()),
        }
    }

    async fn compact(&self, caller: &Caller, compact: Compact) -> Result<Reply<()>, ApiError> {
        self.begin_call(caller).await?;
        let outcome = self.write_as_caller(caller, Command::Compact(compact.revision)).await?;
        map_command_error(outcome.result)?;
        if compact.physical
            && let Some(revision) = Revision::from_wire(compact.revision)
        {
            let _demand = self.watch_queue.history_demands.register_compaction();
            // The removal begins after the next reading.
            self.node.disk.readings.request();
            tokio::select! {
                () = self.node.shared.wait_physical_compaction(revision) => {}
                _ = self.node.shared.wait_stop_reason() => return Err(ApiError::Stopped),
            }
        }
        Ok(self.build_reply(outcome.revision, ()))
    }
}

impl Member {
    /// Reads a range.
    pub(crate) async fn handle_range(
        &self,
        caller: &Caller,
        mut query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Reply<RangeReply>, ApiError> {
        complete_sort_order(&mut query);
        let durations = &self.metrics.work.durations;
        let timer = durations.start_request("Range");
        self.wait_for_consistency(consistency).await?;
        self.metrics.operations.count_range();
        let began =
            if consistency == Consistency::Serializable { timer.start_time() } else { Instant::now() };
        // Kubernetes reads all objects of a kind in pages of 10,000, and could never load them if a page was refused.
        let page_bytes = self.node.memory.plan().page;
        // The client of a sorted or filtered range may not ask for the rest, so its page is only shortened if it does not fit.
        let is_plain = query.target == SortTarget::Key
            && query.order != SortOrder::Descend
            && !query.mod_bounds.is_bounded()
            && !query.create_bounds.is_bounded();
        let mut paged =
            (query, if is_plain { page_bytes } else { self.node.config.api.limits.response_bytes_max });
        for _ in 0..AUTH_ATTEMPTS_MAX {
            let authorization = self.node.authorize(caller)?;
            authorization.permissions.check_read(&paged.0.range).map_err(auth_error)?;
            set_request_key_prefix(Some(&paged.0.range.start));
            let found = loop {
                let cost = self.range_cost(&paged).await?;
                match self
                    .read_with_admission(&paged, cost, read_range, |(_, reply)| range_reply_bytes(reply))
                    .await?
                {
                    Err(ReadError::TooLarge) if paged.0.limit > 0 && paged.1 > SHORT_PAGE_BYTES => {
                        paged.1 = if paged.1 > page_bytes { page_bytes } else { SHORT_PAGE_BYTES };
                    }
                    found => break found,
                }
            };
            if self.node.is_authorization_current(&authorization) {
                let now = Instant::now();
                durations.record_range(now - began, found.is_ok());
                let (revision, reply) = found.map_err(|error| self.handle_read_error(error))?;
                timer.record_success(now);
                return Ok(self.build_reply(revision, reply));
            }
        }
        Err(ApiError::AuthOldRevision)
    }

    async fn range_cost(&self, (query, page_bytes): &(RangeQuery, usize)) -> Result<ReadCost, ApiError> {
        if query.range.as_single().is_some() {
            // An estimate would cost as much as the read.
            return Ok(ReadCost::default());
        }
        let cost = read_cached_or_blocking(&self.node, query, ReadCost::for_range).await?;
        Ok(if query.limit > 0 {
            ReadCost { bytes: cost.bytes.min(page_bytes.saturating_add(1)), ..cost }
        } else {
            cost
        })
    }
}

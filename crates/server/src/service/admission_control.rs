//! What requests ask of the scheduler: memory before a response is built, a thread for a large read, capacity for a write.
//!
//! Work outside of an [`admission::Request`] is the member's own, and does not wait.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use admission::{KeyPrefix, Permit, QueueFull, QueueKind, Request};
use api::ApiError;
use command::Command;
use mvcc::{Mvcc, ReadError};
use types::{MemberId, Txn, TxnOp};

use crate::member::Member;
use crate::memory::read_cost::{ReadCost, RequestRangeQueries};
use crate::memory::responses::{self, ResponseClaim};
use crate::node::Node;
use crate::state::replicated::ReplicatedState;

/// Reads of at most this many keys and bytes run on the caller's thread, if they need no disk. Others would delay its
/// other connections.
const INLINE_KEYS_MAX: u64 = 512;
pub(crate) const INLINE_BYTES_MAX: usize = 256 << 10;
/// Reads of more keys are scans.
const READ_KEYS_MAX: u64 = 4096;
/// A read that has outgrown its memory starts again with this many times as much. So it wastes less than it costs.
const RETRY_GROWTH_FACTOR: usize = 4;
/// A write counts for at least this many bytes, which limits their number.
const WRITE_BYTES_MIN: usize = 1 << 10;

/// A read whose last argument limits its response, in bytes.
pub(crate) type SizeLimitedReadFn<Q, T> = fn(&ReplicatedState, &Q, usize) -> Result<T, ReadError>;

pub(crate) fn queue_full_error(_: QueueFull) -> ApiError {
    ApiError::TooManyRequests
}

/// Tells the scheduler which key the current request is about.
pub(crate) fn set_request_key_prefix(key: Option<&[u8]>) {
    if let Some(key) = key {
        Request::with_current(|request| request.set_usage_prefix(KeyPrefix::from_key(key)));
    }
}

/// The first key that a command is about.
pub(crate) fn first_command_key(command: &Command) -> Option<&[u8]> {
    match command {
        Command::Put(put) => Some(put.key.as_bytes()),
        Command::DeleteRange(delete) => Some(&delete.range.start),
        Command::Txn(txn) => first_txn_key(txn),
        _ => None,
    }
}

/// The first key that a transaction is about.
pub(crate) fn first_txn_key(txn: &Txn) -> Option<&[u8]> {
    match txn.success.iter().chain(&txn.failure).next() {
        Some(TxnOp::Range(query)) => Some(&query.range.start),
        Some(TxnOp::Put(put)) => Some(put.key.as_bytes()),
        Some(TxnOp::Delete(delete)) => Some(&delete.range.start),
        Some(TxnOp::Txn(txn)) => first_txn_key(txn),
        None => txn.compare.first().map(|compare| &*compare.range.start),
    }
}

/// Waits for memory for a response of up to `bytes`.
pub(crate) async fn reserve_response_memory(bytes: usize) -> Result<(), ApiError> {
    match Request::current() {
        Some(request) => request.reserve_memory(bytes).await.map_err(queue_full_error),
        None => Ok(()),
    }
}

/// Whether a response that has been built may be kept.
pub(crate) fn try_reserve_response_memory(bytes: usize) -> bool {
    QueueKind::for_response(bytes).is_none()
        || Request::current().is_none_or(|request| request.try_reserve_memory(bytes))
}

/// The queue for a read that leaves the caller's thread.
pub(crate) fn blocking_read_queue(cost: ReadCost) -> QueueKind {
    if cost.keys > READ_KEYS_MAX { QueueKind::Scans } else { QueueKind::for_blocking_work(cost.bytes) }
}

/// Runs a read outside the network threads, as soon as `queue` has a thread for it.
pub(crate) async fn read_blocking<T: Send + 'static>(
    node: &Node,
    queue: QueueKind,
    read: impl FnOnce(&ReplicatedState) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let (state, in_flight) = (Arc::clone(&node.state), Arc::clone(&node.in_flight));
    let work = move || {
        let _running = in_flight.start_read();
        read(&state.load_full())
    };
    let result = match Request::current() {
        Some(request) => {
            let thread = request.acquire_permit(queue, 1).await.map_err(queue_full_error)?;
            request.run_blocking(thread, work).await
        }
        None => tokio::task::spawn_blocking(work).await.ok(),
    };
    result.ok_or(ApiError::Stopped)
}

/// Like [`read_blocking`] for a short read, which may share its thread with others.
async fn read_batched<T: Send + 'static>(
    node: &Node,
    read: impl FnOnce(&ReplicatedState) -> T + Send + 'static,
) -> Result<T, ApiError> {
    // The thread may have begun before a snapshot was installed that this read has to see.
    let state = Arc::clone(&node.state);
    let (work, mut result) = node.read_batcher.add(move || read(&state.load_full()));
    // The other requests of this worker add their reads meanwhile.
    tokio::task::yield_now().await;
    tokio::select! {
        biased;
        found = &mut result => return found.map_err(|_| ApiError::Stopped),
        deliveries = read_blocking(node, QueueKind::Reads, |_| work()) => drop(deliveries?),
    }
    result.await.map_err(|_| ApiError::Stopped)
}

/// Runs a short read on the caller's thread, unless it needs the disk.
pub(crate) async fn read_cached_or_blocking<Q: Clone + Send + 'static, T: Send + 'static>(
    node: &Node,
    query: &Q,
    read: fn(&Mvcc, &Q) -> T,
) -> Result<T, ApiError> {
    if let Some(found) = backend::without_disk_reads(|| read(&node.state.load().mvcc, query)) {
        return Ok(found);
    }
    let query = query.clone();
    // Boxed, so that other reads need no memory for it.
    Box::pin(read_blocking(node, QueueKind::Reads, move |state| read(&state.mvcc, &query))).await
}

/// The round trip that a write needs, from those to the peers: to a majority, or to the leader if that is longer.
fn commit_round_trip(mut peers: Vec<(MemberId, Duration)>, leader: MemberId) -> Duration {
    peers.sort_unstable_by_key(|(_, round_trip)| *round_trip);
    let majority = peers.get(peers.len().saturating_sub(1) / 2);
    let leader = peers.iter().find(|(id, _)| *id == leader);
    majority.into_iter().chain(leader).map(|(_, round_trip)| *round_trip).max().unwrap_or_default()
}

impl Member {
    /// Runs a read, and leaves the memory for its response reserved. `size` gives that of a result.
    ///
    /// A large response gets its memory before it is built. A small one is built first, because most need none, and is
    /// dropped again if it has to wait. So is that of a scan, which would otherwise keep memory from small reads while it
    /// waits for a thread.
    pub(crate) async fn read_with_admission<Q: Clone + Send + Sync + 'static, T: Send + 'static>(
        &self,
        query: &Q,
        mut cost: ReadCost,
        read: SizeLimitedReadFn<Q, T>,
        size: fn(&T) -> usize,
    ) -> Result<Result<T, ReadError>, ApiError> {
        let mut response_max = self.node.config.api.limits.response_bytes_max;
        let is_scan = cost.keys > READ_KEYS_MAX;
        let unreserved_max =
            if is_scan { QueueKind::MEDIUM_RESPONSE_BYTES_MAX } else { QueueKind::SMALL_RESPONSE_BYTES_MAX };
        let mut reserves = cost.bytes > unreserved_max;
        loop {
            let mut bytes_max =
                if reserves { cost.bytes } else { unreserved_max.max(INLINE_BYTES_MAX) }.min(response_max);
            let mut claim = None;
            // These are boxed, so that small reads need no memory for them.
            if reserves {
                Box::pin(reserve_response_memory(bytes_max)).await?;
                // Only now, because the responses that it has waited for have returned their memory.
                claim = responses::claim_response_memory(&self.node.memory, cost);
            }
            if let Some(claim) = &claim {
                response_max = response_max.min(claim.response_bytes_max);
                bytes_max = bytes_max.min(response_max);
            }
            let is_small =
                cost.keys <= INLINE_KEYS_MAX && bytes_max <= INLINE_BYTES_MAX && !cost.is_uncertain;
            let inline = || backend::without_disk_reads(|| read(&self.node.state.load(), query, bytes_max));
            let found = if let Some(found) = is_small.then(inline).flatten() {
                found
            } else {
                let (query, check) = (query.clone(), claim.as_ref().map(ResponseClaim::memory_check));
                let work = move |state: &ReplicatedState| match check {
                    Some(fits) => mvcc::with_memory_check(fits, || read(state, &query, bytes_max)),
                    None => read(state, &query, bytes_max),
                };
                if is_small {
                    Box::pin(read_batched(&self.node, work)).await?
                } else {
                    Box::pin(read_blocking(&self.node, blocking_read_queue(cost), work)).await?
                }
            };
            cost.bytes = match found {
                Err(ReadError::TooLarge)
                    if bytes_max < response_max
                        && !claim.as_ref().is_some_and(ResponseClaim::has_run_out) =>
                {
                    bytes_max.saturating_mul(RETRY_GROWTH_FACTOR)
                }
                Ok(found) if !reserves => match size(&found) {
                    bytes if try_reserve_response_memory(bytes) => return Ok(Ok(found)),
                    bytes => bytes,
                },
                found => return Ok(found),
            };
            reserves = true;
        }
    }

    /// Waits for memory for the rows that a write will return: once it is executed, its response cannot wait.
    pub(crate) async fn reserve_write_response(&self, command: &Command) -> Result<(), ApiError> {
        let rows = RequestRangeQueries::from_command(command);
        // Kubernetes sends every update with a read for the case that it fails. An estimate would read that value too.
        let has_capacity = |request: &Request| {
            self.node.in_flight.write_count()
                < self.node.memory.plan().unreserved_responses
                    / self.node.config.api.limits.request_bytes_max.max(1)
                && !request.scheduler().is_backlog_above(memory::MemoryPlan::UNRESERVED_BACKLOG_DIVISOR)
        };
        if rows.is_empty() || rows.is_single_key() && Request::with_current(has_capacity) != Some(false) {
            return Ok(());
        }
        let cost = Box::pin(read_cached_or_blocking(&self.node, &rows, ReadCost::for_queries)).await?;
        if matches!(command, Command::DeleteRange(_)) {
            responses::check_previous_values_fit(&self.node.memory, cost)?;
        } else if let Command::Txn(txn) = command
            && self.node.memory.limit.bytes().is_some()
        {
            let cost =
                Box::pin(read_cached_or_blocking(&self.node, txn, ReadCost::for_deleting_branches)).await?;
            responses::check_previous_values_fit(&self.node.memory, cost)?;
        }
        Box::pin(reserve_response_memory(cost.bytes.min(apply::ROWS_BYTES_MAX))).await
    }

    /// Waits until a write may be proposed. Like a proposal, it times out while there is no leader.
    pub(crate) async fn admit_write(&self, data: &[u8]) -> Result<Option<Permit>, ApiError> {
        let bytes = command::weight(data).max(WRITE_BYTES_MIN);
        let try_admit = |request: &Request| {
            if request.scheduler().paces_writes() {
                return None;
            }
            request.try_acquire_permit(QueueKind::for_write(bytes), bytes)
        };
        match Request::with_current(try_admit) {
            // Boxed, so that writes which do not wait need no memory for it.
            Some(None) => Box::pin(self.acquire_write_permit(bytes, data.len())).await,
            admitted => Ok(admitted.flatten()),
        }
    }

    /// Tells the scheduler how long a large write has taken since its admission.
    pub(crate) fn record_large_write(&self, bytes: usize, admitted: Instant) {
        let round_trip =
            commit_round_trip(self.node.transport.lowest_round_trips(), self.node.shared.leader());
        Request::with_current(|request| {
            request.scheduler().record_large_write(bytes, admitted.elapsed(), round_trip);
        });
    }

    async fn acquire_write_permit(&self, weight: usize, bytes: usize) -> Result<Option<Permit>, ApiError> {
        let Some(request) = Request::current() else { return Ok(None) };
        let queue = QueueKind::for_write(weight);
        let mut admitted = pin!(async {
            let permit = request.acquire_permit(queue, weight).await?;
            request.scheduler().pace_write(queue, bytes).await;
            Ok(permit)
        });
        loop {
            match tokio::time::timeout(self.node.config.raft.request_timeout(), &mut admitted).await {
                Ok(permit) => return permit.map(Some).map_err(queue_full_error),
                Err(_) if self.node.shared.has_failed_or_was_removed() => return Err(ApiError::Stopped),
                Err(_) if self.node.shared.leader() == MemberId(0) => return Err(self.timeout_error()),
                Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_needs_the_round_trip_to_a_majority_or_to_the_leader() {
        let millis = |peers: &[u64], leader| {
            let peers = (1..).map(MemberId).zip(peers.iter().copied().map(Duration::from_millis));
            commit_round_trip(peers.collect(), MemberId(leader)).as_millis()
        };
        assert_eq!([millis(&[], 9), millis(&[80, 1], 9), millis(&[80, 1], 1)], [0, 1, 80]);
        assert_eq!([millis(&[90, 1, 80, 70], 9), millis(&[90, 1, 80, 70], 2)], [70, 70]);
    }
}

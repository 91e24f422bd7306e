//! Answers a range in chunks. All chunks show the same revision.
//!
//! Between two chunks, only the position is kept. If the revision is compacted meanwhile, the stream ends with an
//! error. The chunks are in key order. As in etcd, a sort target without a direction sorts within each chunk.
//! With a limit, the sort decides which keys are returned, so such a range is read at once, and only sent in chunks.

use std::sync::Arc;

use admission::{QueueKind, Request};
use api::{ApiError, Caller, Consistency, Header, RangeStream, Reply};
use async_trait::async_trait;
use mvcc::PageLimits;
use types::{KeyRange, KeyValue, RangeQuery, RangeReply, Revision, SortOrder, SortTarget};

use crate::auth::authenticator::auth_error;
use crate::member::Member;
use crate::memory::read_cost::ReadCost;
use crate::node::Node;
use crate::service::admission_control::{
    blocking_read_queue, queue_full_error, read_blocking, read_cached_or_blocking, set_request_key_prefix,
};

/// A chunk ends with the pair that reaches this size, in bytes.
const CHUNK_BYTES_MAX: usize = 512 << 10;

/// The maximum number of pairs in a chunk.
const CHUNK_KEYS_MAX: usize = 16 << 10;

/// A range that is being answered in chunks.
struct RangeChunks {
    node: Arc<Node>,
    caller: Caller,
    /// The requested range. The caller must be allowed to read it as long as the stream lasts.
    range: KeyRange,
    header: Header,
    at: Revision,
    keys_only: bool,
    target: SortTarget,
    /// `None` after the last chunk.
    rest: Option<KeyRange>,
    /// Pairs that may still be sent; `None` means no limit.
    left: Option<u64>,
    sent: u64,
    /// The number of keys in the range, if a limit keeps the stream from counting them.
    count: Option<u64>,
}

/// A sorted range that has been read, and is being sent in chunks.
struct SortedChunks {
    header: Header,
    kvs: std::vec::IntoIter<KeyValue>,
    /// `more` and `count`, until the last chunk has taken them.
    end: Option<(bool, u64)>,
}

#[async_trait]
impl RangeStream for SortedChunks {
    async fn next(&mut self) -> Result<Option<Reply<RangeReply>>, ApiError> {
        let (mut body, mut bytes) = (RangeReply::default(), 0);
        while bytes < CHUNK_BYTES_MAX
            && body.kvs.len() < CHUNK_KEYS_MAX
            && let Some(kv) = self.kvs.next()
        {
            bytes += kv.key.len() + kv.value.len();
            body.kvs.push(kv);
        }
        if self.kvs.as_slice().is_empty() {
            let Some(end) = self.end.take() else { return Ok(None) };
            (body.more, body.count) = end;
        }
        Ok(Some(Reply { header: self.header, body }))
    }
}

impl Member {
    /// Starts to answer a range in chunks.
    pub(crate) async fn handle_range_stream(
        &self,
        caller: &Caller,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Box<dyn RangeStream>, ApiError> {
        if !matches!((query.order, query.target), (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key))
        {
            return Err(ApiError::StreamSorted);
        }
        if query.mod_bounds.is_bounded() || query.create_bounds.is_bounded() {
            return Err(ApiError::StreamFiltered);
        }
        if query.target != SortTarget::Key && query.limit > 0 {
            let Reply { header, body } = self.handle_range(caller, query, consistency).await?;
            let end = Some((body.more, body.count));
            return Ok(Box::new(SortedChunks { header, kvs: body.kvs.into_iter(), end }));
        }
        let may_read =
            || self.node.authorize(caller)?.permissions.check_read(&query.range).map_err(auth_error);
        if may_read().is_err() {
            // The local state may be old.
            self.wait_for_consistency(consistency).await?;
            may_read()?;
        }
        set_request_key_prefix(Some(&query.range.start));
        let cost = read_cached_or_blocking(&self.node, &query, ReadCost::for_range).await?;
        // Before the read index, which may release streams in another order than that in which their client reads them.
        reserve_chunk_memory(cost).await?;
        self.wait_for_consistency(consistency).await?;
        may_read()?;
        self.metrics.operations.count_range();
        let (range, limit, target) = (query.range.clone(), query.limit, query.target);
        let count_first = query.count_only || limit > 0;
        let queue = if count_first && query.at.is_some() {
            blocking_read_queue(ReadCost { bytes: 0, ..cost })
        } else {
            QueueKind::Reads
        };
        let begin = move |replicated: &crate::state::replicated::ReplicatedState| {
            let (at, current) = replicated.mvcc.resolve_revision(query.at)?;
            let counting = RangeQuery { count_only: true, at: Some(at), ..query };
            let count = if count_first { Some(replicated.mvcc.range(&counting)?.1.count) } else { None };
            Ok((at, current, count, query.keys_only, query.count_only))
        };
        let (at, current, count, keys_only, count_only) =
            read_blocking(&self.node, queue, begin).await?.map_err(|error| self.handle_read_error(error))?;
        let left = if count_only { Some(0) } else { (limit > 0).then_some(limit) };
        Ok(Box::new(RangeChunks {
            node: Arc::clone(&self.node),
            caller: caller.clone(),
            range: range.clone(),
            header: self.response_header(current),
            at,
            keys_only,
            target,
            rest: Some(range),
            left,
            sent: 0,
            count,
        }))
    }
}

/// Waits for the memory of one chunk, which the stream keeps until it ends. If it had to wait again for each chunk, a client
/// that reads its streams one after the other could wait for memory that its later streams hold.
async fn reserve_chunk_memory(cost: ReadCost) -> Result<(), ApiError> {
    let Some(request) = Request::current() else { return Ok(()) };
    let part_bytes = CHUNK_BYTES_MAX * 3 / 2 + cost.pair_bytes;
    let reserved = if cost.bytes <= part_bytes {
        request.reserve_memory(cost.bytes).await
    } else {
        request.reserve_in_queue(Some(QueueKind::LargeResponses), part_bytes).await
    };
    reserved.map_err(queue_full_error)
}

#[async_trait]
impl RangeStream for RangeChunks {
    async fn next(&mut self) -> Result<Option<Reply<RangeReply>>, ApiError> {
        let Some(range) = self.rest.clone() else { return Ok(None) };
        if self.node.shared.has_failed_or_was_removed() {
            return Err(ApiError::Stopped);
        }
        let authorization = self.node.authorize(&self.caller)?;
        authorization.permissions.check_read(&self.range).map_err(auth_error)?;
        let keys_max = self.left.map_or(CHUNK_KEYS_MAX, |left| CHUNK_KEYS_MAX.min(left as usize));
        let (kvs, rest) = if keys_max == 0 {
            (Vec::new(), None)
        } else {
            let (at, target, keys_only) = (self.at, self.target, self.keys_only);
            let limits = PageLimits {
                keys_max,
                bytes_max: CHUNK_BYTES_MAX,
                keys_only: keys_only && target != SortTarget::Value,
            };
            read_blocking(&self.node, QueueKind::Reads, move |replicated| {
                replicated
                    .mvcc
                    .page(&range, at, limits)
                    .map(|page| (sort_chunk(page.kvs, target, keys_only), page.rest))
            })
            .await?
            .map_err(|error| self.node.handle_read_error(error))?
        };
        if !self.node.is_authorization_current(&authorization) {
            self.node.authorize(&self.caller)?.permissions.check_read(&self.range).map_err(auth_error)?;
        }
        self.sent += kvs.len() as u64;
        self.left = self.left.map(|left| left.saturating_sub(kvs.len() as u64));
        self.rest = rest.filter(|_| self.left != Some(0));
        let mut body = RangeReply { kvs, more: false, count: 0 };
        if self.rest.is_none() {
            body.count = self.count.unwrap_or(self.sent);
            body.more = self.left.is_some() && self.sent > 0 && body.count > self.sent;
        }
        Ok(Some(Reply { header: self.header, body }))
    }
}

/// Sorts pairs that are in key order, and drops the values that were only read for that.
fn sort_chunk(mut kvs: Vec<KeyValue>, target: SortTarget, keys_only: bool) -> Vec<KeyValue> {
    match target {
        SortTarget::Key => {}
        SortTarget::Version => kvs.sort_by_key(|kv| kv.version),
        SortTarget::Create => kvs.sort_by_key(|kv| kv.create_revision),
        SortTarget::Mod => kvs.sort_by_key(|kv| kv.mod_revision),
        SortTarget::Value => {
            kvs.sort_by(|left, right| left.value.cmp(&right.value));
            if keys_only {
                for kv in &mut kvs {
                    kv.value.clear();
                }
            }
        }
    }
    kvs
}

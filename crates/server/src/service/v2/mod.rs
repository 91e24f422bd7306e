//! Requests for the v2 keyspace, which is made of v3 keys if the bridge is enabled.
//!
//! A large listing waits for its memory and a thread, like a range.

mod auth;
mod bridge;
mod v3_users;

use std::sync::Arc;

use admission::QueueKind;
use api::{ApiError, Consistency, V2Api, V2Auth, V2Caller, V2Reply, V2Ttl, V2Watcher, V2Writer};
use async_trait::async_trait;
use command::{Command, Effect};
use types::v2::{Event, Expiry, Get, Page, Path, V2Error, Watch, Write};
use types::{V2Sizes, V2SizesQuery};
use v2store::{ListingSize, V2Store};

use crate::member::Member;
use crate::memory::read_cost::ReadCost;
use crate::memory::responses::claim_response_memory;
use crate::service::admission_control::{
    INLINE_BYTES_MAX, read_blocking, reserve_response_memory, try_reserve_response_memory,
};
use crate::service::error::{map_command_error, unexpected_outcome};
use crate::state::replicated::ReplicatedState;

/// A TTL above 200 years counts as none. Its end could wrap around into the past, and delete the node at once.
const TTL_SECONDS_MAX: u64 = 200 * 365 * 86_400;

/// What a read has found, and whether children follow its page.
pub(crate) type V2ReadResult = Result<(Event, bool), V2Error>;

#[async_trait]
impl V2Api for Member {
    fn v2_enabled(&self) -> bool {
        self.node.config.api.enable_v2
    }

    fn v2_bridge_prefix(&self) -> Option<&str> {
        self.node.config.api.v2_bridge_prefix.as_deref()
    }

    async fn v2_get(
        &self,
        get: Get,
        page: Page,
        consistency: Consistency,
    ) -> Result<(V2Reply, bool), ApiError> {
        self.wait_for_consistency(consistency).await?;
        let recursive = get.recursive;
        let result = if self.node.v2_bridge.key_layout().is_some() {
            self.bridged_get(get, page).await?
        } else {
            self.v2_read(get, page).await?
        };
        self.node.shared.v2_stats.count_read(result.is_ok());
        self.metrics.operations.count_v2_read(recursive, result.is_ok());
        let has_more = matches!(result, Ok((_, true)));
        Ok((self.build_v2_reply(result.map(|(event, _)| Arc::new(event))), has_more))
    }

    fn allows_large_v2_listings(&self) -> bool {
        self.node.memory.allows_large_v2_listings
    }

    async fn v2_write(&self, writer: &V2Writer, mut write: Write, ttl: V2Ttl) -> Result<V2Reply, ApiError> {
        // The leader later moves the times of the command to its own present (`command::restamp`).
        let now = self.wall_time();
        let expires = match ttl {
            V2Ttl::Seconds(seconds) if seconds <= TTL_SECONDS_MAX => Expiry::from_ttl(now, seconds),
            V2Ttl::Never | V2Ttl::Seconds(_) => Expiry::Never,
        };
        match &mut write {
            Write::Set { expiry, .. }
            | Write::Create { expiry, .. }
            | Write::Update { expiry, .. }
            | Write::CompareAndSwap { expiry, .. } => *expiry = expires,
            Write::Delete { .. } | Write::CompareAndDelete { .. } | Write::Expire { .. } => {}
        }
        if self.node.v2_bridge.key_layout().is_some() {
            return self.bridged_write(writer, write, now).await;
        }
        let outcome = self.write_v2(writer, Command::V2 { write, now }).await?;
        match map_command_error(outcome.result)? {
            Effect::V2(Ok(events)) => {
                Ok(self.build_v2_reply(Ok(events.into_iter().next().ok_or_else(unexpected_outcome)?)))
            }
            Effect::V2(Err(error)) => Ok(self.build_v2_reply(Err(error))),
            _ => Err(unexpected_outcome()),
        }
    }

    async fn v2_watch(&self, watch: Watch) -> Result<Result<V2Watcher, V2Error>, ApiError> {
        self.metrics.operations.count_v2_watch();
        let shared = &self.node.shared;
        if shared.is_corrupt() {
            return Err(ApiError::Corrupt);
        }
        if shared.is_leaderless_for(self.node.config.raft.election_timeout) {
            return Err(ApiError::NoLeader);
        }
        if watch.stream && watch.since.is_some() {
            self.node.memory.scheduler.client_pool().record_allocation(self.node.memory.plan().watch_outbox);
        }
        let started = self
            .node
            .v2_watches
            .start_watch(watch, &self.node.state)
            .map_err(|error| self.handle_read_error(error))?;
        Ok(started.map(|(index, events)| V2Watcher {
            index,
            raft_index: shared.commit_index(),
            raft_term: shared.term(),
            events,
        }))
    }

    async fn is_v2_path_in_v3(&self, caller: V2Caller, path: Path) -> bool {
        self.has_visible_v3_keys(caller, &path).await
    }

    async fn v2_sizes(&self, query: V2SizesQuery) -> Result<Option<V2Sizes>, ApiError> {
        // The keys of the bridge are measured as v3 keys.
        if self.node.v2_bridge.key_layout().is_some() {
            return Ok(None);
        }
        self.wait_for_consistency(Consistency::Serializable).await?;
        let scan = ReadCost { keys: u64::MAX, ..ReadCost::default() };
        let read = |state: &ReplicatedState, query: &V2SizesQuery, bytes_max| {
            state.v2.sizes(query, bytes_max).ok_or(mvcc::ReadError::TooLarge)
        };
        let sizes = self.read_with_admission(&query, scan, read, V2Sizes::memory_bytes).await?;
        sizes.map(Some).map_err(|error| self.handle_read_error(error))
    }

    fn v2_recent_events(&self, after: u64) -> Option<(u64, Vec<Arc<Event>>)> {
        self.node.v2_bridge.key_layout().is_none().then(|| self.node.state.load().v2.recent_events(after))
    }

    fn v2_auth(&self) -> Option<&dyn V2Auth> {
        Some(self)
    }
}

impl Member {
    /// Reads a file or lists a directory.
    async fn v2_read(&self, get: Get, page: Page) -> Result<V2ReadResult, ApiError> {
        let small = self.node.state.load().v2.get_page(
            &get,
            &page,
            self.wall_time(),
            ListingSize::at_most(INLINE_BYTES_MAX),
        );
        match small.filter(|found| try_reserve_response_memory(v2_response_bytes(found))) {
            Some(found) => Ok(found),
            // Boxed, so that small reads need no memory for it.
            None => Box::pin(self.read_large_v2_response(get, page)).await,
        }
    }

    /// The values count in the queue for responses, but only the copy of the nodes has to fit into the free memory.
    async fn read_large_v2_response(&self, get: Get, page: Page) -> Result<V2ReadResult, ApiError> {
        // The directory may grow while this waits. Each attempt allows for more of that.
        let mut margin_eighths = 1;
        loop {
            let size = self.measure_v2_response(&get, &page).await?;
            let mut max = size;
            max.total_bytes += size.total_bytes / 8 * margin_eighths;
            max.copied_bytes += size.copied_bytes / 8 * margin_eighths;
            reserve_response_memory(max.total_bytes).await?;
            let claim = claim_response_memory(
                &self.node.memory,
                ReadCost { bytes: max.copied_bytes, ..ReadCost::default() },
            );
            if let Some(claim) = &claim {
                max.copied_bytes = max.copied_bytes.min(claim.response_bytes_max);
            }
            if size.copied_bytes > max.copied_bytes {
                return Err(ApiError::Unsent);
            }
            let (get, page, now) = (get.clone(), page.clone(), self.wall_time());
            if let Some(found) =
                self.visit_v2_tree(max, move |tree| tree.get_page(&get, &page, now, max)).await?
            {
                return Ok(found);
            }
            margin_eighths *= 4;
        }
    }

    async fn measure_v2_response(&self, get: &Get, page: &Page) -> Result<ListingSize, ApiError> {
        // Each key repeats the path of its directory, so a copy can be far larger than the tree.
        let copied_max =
            self.node.config.api.limits.response_bytes_max.max(self.node.state.load().v2.tree_bytes());
        // Each step costs less than the read that it admits.
        for bytes_max in [INLINE_BYTES_MAX, QueueKind::MEDIUM_RESPONSE_BYTES_MAX, usize::MAX] {
            let (get, page, mut max) = (get.clone(), page.clone(), ListingSize::at_most(bytes_max));
            max.copied_bytes = copied_max;
            if let Some(size) = self.visit_v2_tree(max, move |tree| tree.page_size(&get, &page, max)).await? {
                return Ok(size);
            }
        }
        Err(ApiError::Unsent)
    }

    /// Runs `visit`, which stops at `max`, on a thread that fits this size.
    async fn visit_v2_tree<T: Send + 'static>(
        &self,
        max: ListingSize,
        visit: impl FnOnce(&V2Store) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        if max.total_bytes <= INLINE_BYTES_MAX {
            return Ok(visit(&self.node.state.load().v2));
        }
        read_blocking(&self.node, QueueKind::for_blocking_work(max.total_bytes), |state| visit(&state.v2))
            .await
    }
}

/// The memory of a response.
pub(crate) fn v2_response_bytes(result: &V2ReadResult) -> usize {
    result.as_ref().map_or(0, |(event, _)| event.node.memory_bytes())
}

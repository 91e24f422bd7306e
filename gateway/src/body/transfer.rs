//! A response on its way to the client, with the memory that it holds.
//!
//! A connection takes a chunk long before the client has received it, so each chunk counts until it is dropped. That is
//! also the sign of progress. If there is none while others wait, the rest of the response is dropped.
//!
//! INVARIANT: what the permit does not cover is backlog.

use std::sync::Arc;
use std::time::{Duration, Instant};

use admission::{MemoryCharge, Permit, Request};
use api::Member;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::body::TruncatedError;
use crate::context::GatewayState;

/// The size of a chunk, roughly. Smaller responses are encoded at once.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;

/// A response may keep this much more memory than the keys leave free.
const OVERDRAFT_BYTES_MAX: usize = 8 << 20;
/// How often that is checked. A long check is followed by a pause that is this many times as long.
const OVERDRAFT_INTERVAL: Duration = Duration::from_millis(50);
const OVERDRAFT_PAUSE_FACTOR: u32 = 20;

/// The encoded form of a response, which is produced on demand.
pub(crate) trait ChunkSource: Iterator<Item = Bytes> + Send + 'static {
    /// The memory of what is left.
    fn memory_bytes(&self) -> usize;

    /// The part of that which dropping it would free. This may visit all that is left.
    fn unshared_bytes(&self) -> usize {
        self.memory_bytes()
    }

    /// Whether nothing is left.
    fn is_empty(&self) -> bool;
}

/// A response that is encoded already. Its chunks are copies, so that none keeps all of it alive.
pub(crate) struct EncodedChunks {
    data: Bytes,
    position: usize,
}

impl EncodedChunks {
    pub(crate) fn new(data: Bytes) -> Self {
        Self { data, position: 0 }
    }
}

impl Iterator for EncodedChunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.data.len() <= CHUNK_BYTES {
            return Some(std::mem::take(&mut self.data)).filter(|whole| !whole.is_empty());
        }
        let chunk = self.data[self.position..].chunks(CHUNK_BYTES).next()?;
        self.position += chunk.len();
        Some(Bytes::copy_from_slice(chunk))
    }
}

impl ChunkSource for EncodedChunks {
    fn memory_bytes(&self) -> usize {
        self.data.len()
    }

    fn is_empty(&self) -> bool {
        self.position == self.data.len()
    }
}

/// One response, or one after the other. Dropping it drops what was not taken.
pub(crate) struct ResponseTransfer(Arc<Mutex<TransferState>>);

struct TransferState {
    rest: Option<Box<dyn ChunkSource>>,
    /// The chunks that the connection has taken and not sent.
    taken_bytes: usize,
    permit: Option<Permit>,
    backlog: MemoryCharge,
    /// More responses may follow, which need the whole permit.
    is_open: bool,
    is_truncated: bool,
}

struct TrackedChunk {
    data: Bytes,
    transfer: Arc<Mutex<TransferState>>,
}

impl ResponseTransfer {
    /// Begins with the memory that the current request has reserved.
    pub(crate) fn for_current_request(shared: &GatewayState) -> Self {
        let (permit, backlog) = Request::current()
            .map_or_default(|request| (request.take_reservation(), request.new_memory_charge()));
        let state =
            TransferState { rest: None, taken_bytes: 0, permit, backlog, is_open: true, is_truncated: false };
        let state = Arc::new(Mutex::new(state));
        if let Some(permit) = &mut state.lock().permit {
            let (state, stalls) = (Arc::downgrade(&state), shared.metrics.limits.evicted.clone());
            permit.set_stall_handler(move || {
                if state.upgrade().is_some_and(|state| state.lock().abort_stalled()) {
                    stalls.increment(1);
                }
            });
        }
        Self(state)
    }

    /// Sets the next response, after all of the previous one was taken.
    pub(crate) fn push(&self, response: impl ChunkSource, is_last: bool) {
        let mut state = self.0.lock();
        if !state.is_truncated {
            state.rest = Some(Box::new(response));
            state.is_open = !is_last;
            state.record_progress();
        }
    }

    /// The next chunk of the response; `None` at its end.
    pub(crate) fn next_chunk(&self) -> Result<Option<Bytes>, TruncatedError> {
        let mut state = self.0.lock();
        if state.is_truncated {
            return Err(TruncatedError);
        }
        let Some(data) = state.rest.as_mut().and_then(Iterator::next) else { return Ok(None) };
        state.rest.take_if(|rest| rest.is_empty());
        state.taken_bytes += data.len();
        Ok(Some(Bytes::from_owner(TrackedChunk { data, transfer: Arc::clone(&self.0) })))
    }

    /// For a response that shares its values with the keyspace. Those that are deleted stay in memory, while the member accepts
    /// new keys in their place. If both do not fit, the response is dropped, so that no write has to wait for its client.
    pub(crate) fn abort_when_keys_need_memory(&self, shared: &GatewayState) {
        if self.0.lock().memory_bytes() <= OVERDRAFT_BYTES_MAX {
            return;
        }
        let Some(mut spare_max) = shared.member.spare_key_memory_bytes() else { return };
        let (state, aborted) = (Arc::downgrade(&self.0), shared.metrics.limits.evicted.clone());
        let member: std::sync::Weak<dyn Member> = Arc::downgrade(&*shared.member);
        // What it has at first was found to fit when it was built.
        let allowed = self.0.lock().overdraft_bytes(shared.member.as_ref()) + OVERDRAFT_BYTES_MAX;
        tokio::spawn(async move {
            let mut pause = OVERDRAFT_INTERVAL;
            loop {
                tokio::time::sleep(pause).await;
                let Some((state, member)) = state.upgrade().zip(member.upgrade()) else { return };
                let (mut state, began) = (state.lock(), Instant::now());
                let spare = member.spare_key_memory_bytes().unwrap_or(spare_max);
                spare_max = spare_max.max(spare);
                // Values that several responses keep count for none of them, but the member measures that they were not released.
                let is_blocking_growth = state.memory_bytes() > OVERDRAFT_BYTES_MAX
                    && spare_max.abs_diff(spare) > OVERDRAFT_BYTES_MAX
                    && leaves_no_room(member.unreleased_key_memory_bytes(), spare);
                if is_blocking_growth || state.overdraft_bytes(member.as_ref()) > allowed {
                    (state.rest, state.is_truncated) = (None, true);
                    state.release_unused_memory();
                    aborted.increment(1);
                    tracing::warn!(
                        "ended a v2 listing that its client reads slowly, because new keys need its memory"
                    );
                    return;
                }
                pause = OVERDRAFT_INTERVAL.max(began.elapsed() * OVERDRAFT_PAUSE_FACTOR);
            }
        });
    }

    /// Whether all of the response was taken.
    pub(crate) fn is_done(&self) -> bool {
        let state = self.0.lock();
        state.rest.is_none() && !state.is_truncated
    }
}

/// Whether much memory of deleted keys is `unreleased`, and takes nearly all that is `spare` for new ones.
fn leaves_no_room(unreleased: usize, spare: isize) -> bool {
    unreleased > OVERDRAFT_BYTES_MAX && (unreleased + OVERDRAFT_BYTES_MAX).saturating_sub_signed(spare) > 0
}

impl TransferState {
    fn memory_bytes(&self) -> usize {
        self.taken_bytes + self.rest.as_ref().map_or(0, |rest| rest.memory_bytes())
    }

    /// By how much the memory that only this response keeps exceeds what the keys leave free.
    fn overdraft_bytes(&self, member: &dyn Member) -> usize {
        // The keys are counted after `bytes`, or a value that is deleted in between would count twice.
        let excess = |bytes: usize| {
            member.spare_key_memory_bytes().map_or(0, |spare| bytes.saturating_sub_signed(spare))
        };
        self.rest
            .as_ref()
            .filter(|rest| excess(rest.memory_bytes()) > 0)
            .map_or(0, |rest| excess(rest.unshared_bytes()))
    }

    fn record_progress(&mut self) {
        self.permit.iter().for_each(Permit::record_progress);
        self.release_unused_memory();
    }

    /// Returns what is not needed any more.
    fn release_unused_memory(&mut self) {
        let bytes = self.memory_bytes();
        match &mut self.permit {
            _ if self.is_open => {}
            Some(permit) if bytes > 0 => permit.shrink_to(bytes),
            permit => *permit = None,
        }
        self.backlog.resize(bytes.saturating_sub(self.permit.as_ref().map_or(0, Permit::amount)));
    }

    /// Gives up the permit, unless it is the member that takes so long. Returns whether the client loses something.
    fn abort_stalled(&mut self) -> bool {
        if self.memory_bytes() == 0 || self.permit.take().is_none() {
            return false;
        }
        self.is_truncated = self.rest.take().is_some() || self.is_open;
        self.release_unused_memory();
        self.is_truncated
    }
}

impl Drop for ResponseTransfer {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        (state.rest, state.is_open) = (None, false);
        state.release_unused_memory();
    }
}

impl std::fmt::Debug for ResponseTransfer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transfer").finish_non_exhaustive()
    }
}

impl AsRef<[u8]> for TrackedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for TrackedChunk {
    fn drop(&mut self) {
        let mut state = self.transfer.lock();
        state.taken_bytes -= self.data.len();
        state.record_progress();
    }
}

//! How long compacted history stays readable for running watches.
//!
//! A compaction takes effect at once for reads and for new watches. But a running watch may still need the changes, for example
//! because a large deletion reaches it through the history. So the keyspace retains them until the hub releases them.
//!
//! INVARIANT: history that a watch needs is retained for as long as the watch waits for the member.
//! INVARIANT: a watch that waits for its client retains history only for a limited time.

use std::time::{Duration, Instant};

use types::Revision;

use crate::Hub;

/// A client that takes nothing for so long retains no history. A physical compaction waits for that, and etcdctl gives it 5 s.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Nor does any client for longer than this after a compaction, because it may be slower than the writers for ever.
const CLIENT_RETENTION_MAX: Duration = Duration::from_mins(2);

/// Measures for how long a client has not taken the events that wait for it.
#[derive(Default)]
#[non_exhaustive]
pub struct StallTimer(Option<Instant>);

impl StallTimer {
    /// The client has taken events.
    pub fn reset(&mut self) {
        self.0 = None;
    }

    /// Whether the client has stalled. The time counts from the first call after a reset.
    pub fn has_expired(&mut self, now: Instant) -> bool {
        now.duration_since(*self.0.get_or_insert(now)) >= STALL_TIMEOUT
    }
}

impl Hub {
    /// Lets no client count as stalled so far.
    pub fn reset_stall_timers(&self) {
        self.streams.iter().for_each(|(_, stream)| stream.outbox.reset_stall_timer());
    }

    /// Releases the [retained history](mvcc::Mvcc::retain_history) up to `compacted`, as far as no watch needs it. `also_needed`
    /// is the oldest revision that clients outside the hub need. Returns whether all of it is released.
    pub fn release_history(
        &mut self,
        compacted: Revision,
        also_needed: Option<Revision>,
        now: Instant,
    ) -> bool {
        // The revision before has the previous values.
        let before = |needed: Revision| Revision(needed.0.saturating_sub(1));
        let synced = (self.synced.len() > 0).then(|| self.synced_revision.next());
        let for_member = synced.into_iter().chain(self.cohorts.oldest_needed_revision()).map(before);
        let (oldest, since) = *self.oldest_retained.get_or_insert((compacted, now));
        let expired = if now.duration_since(since) >= CLIENT_RETENTION_MAX { oldest } else { Revision(0) };
        let of_streams = self.streams.iter().filter_map(|(_, stream)| {
            let blocked = stream.blocked.iter().map(|slot| self.watchers[*slot as usize].from).min();
            stream.outbox.oldest_needed_revision(blocked, now)
        });
        let for_clients = of_streams.chain(also_needed).map(|needed| before(needed).max(expired));
        self.mvcc.release_history(for_member.chain(for_clients).fold(compacted, Revision::min));
        let start = self.mvcc.history_start();
        self.oldest_retained.take_if(|_| start >= oldest);
        start >= compacted
    }
}

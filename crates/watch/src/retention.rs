//! How long compacted history stays readable for running watches.
//!
//! A compaction takes effect at once for reads and for new watches. But a running watch may still need the changes, for example
//! because a large deletion reaches it through the history. So the keyspace retains them until the hub releases them.
//!
//! INVARIANT: if its client keeps up, a watch retains history for as long as it waits for the member.
//! INVARIANT: a slow client retains history only for a limited time, and only while there is no [`HistoryDemand`].

use std::time::{Duration, Instant};

use types::Revision;

use crate::{Hub, Outbox};

/// A client that takes nothing for so long retains no history.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Nor does any client for longer than this after a compaction, because it may be slower than the writers for ever.
const CLIENT_RETENTION_MAX: Duration = Duration::from_mins(2);

/// What the member needs of its compacted history. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HistoryDemand {
    /// Nothing, so slow clients may go on reading it.
    None,
    /// Its rows have to be removed. Slow clients keep only the large revisions that are pinned for them.
    Removal,
    /// Its disk space has to be freed.
    Space,
}

/// Measures for how long a client has not taken the events that wait for it.
#[derive(Default)]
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
    /// To be called regularly, and before [`Self::release_history`].
    pub fn set_history_demand(&mut self, demand: HistoryDemand) {
        self.history_demand = demand;
        if demand == HistoryDemand::Space {
            // A pin keeps all rows on the disk. Its readers go on in the retained history.
            self.pinned.clear();
        }
    }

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
        let retains =
            |outbox: &Outbox| self.history_demand == HistoryDemand::None || !outbox.is_client_slow(now);
        // The watch of a slow client also waits for the member now and then. Among many, some always do.
        let lagging = self.cohorts.oldest_needed_revision(|slot| {
            retains(&self.streams[self.watchers[*slot as usize].stream as usize].outbox)
        });
        let for_member = synced.into_iter().chain(lagging).map(before);
        let (oldest, since) = *self.oldest_retained.get_or_insert((compacted, now));
        let expired = if now.duration_since(since) >= CLIENT_RETENTION_MAX { oldest } else { Revision(0) };
        let of_streams = self.streams.iter().filter_map(|(_, stream)| {
            let blocked = stream.blocked.iter().map(|slot| self.watchers[*slot as usize].from).min();
            stream.outbox.oldest_needed_revision(blocked, now).filter(|_| retains(&stream.outbox))
        });
        let for_clients = of_streams.chain(also_needed).map(|needed| before(needed).max(expired));
        self.mvcc.release_history(for_member.chain(for_clients).fold(compacted, Revision::min));
        let start = self.mvcc.history_start();
        self.oldest_retained.take_if(|_| start >= oldest);
        start >= compacted
    }
}

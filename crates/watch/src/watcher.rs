//! A single watch, kept as small as possible: there may be a million of them.

use types::{EventKind, Revision, WatchId, WatchSpec};

/// No cohort or stream.
pub(crate) const NO_SLOT: u32 = u32::MAX;

/// A watch; see the module documentation. Its range is stored with its group in the index.
pub(crate) struct Watcher {
    pub(crate) id: WatchId,
    /// The first revision whose events the watch still needs.
    pub(crate) from: Revision,
    /// Where its client would resume it without any progress reply: after its last event, or else at its start.
    pub(crate) resume_from: Revision,
    /// Its stream.
    pub(crate) stream: u32,
    /// Its group in the index of synced or lagging watches, and its position there.
    pub(crate) group: u32,
    pub(crate) group_pos: u32,
    /// For a lagging watch: its cohort and its position there. If it is blocked, its position in the blocked list of
    /// its stream.
    pub(crate) cohort: u32,
    pub(crate) list_pos: u32,
    flags: u8,
    // Not one of the flags: the invalid values of a `bool` give `Arena` a niche to mark empty slots at no cost.
    blocked: bool,
}

const WITHOUT_PUTS: u8 = 1;
const WITHOUT_DELETES: u8 = 2;
const PREVIOUS: u8 = 4;
const FRAGMENT: u8 = 8;
const NOTIFY: u8 = 16;
const HAD_EVENTS: u8 = 32;
const LAGGING: u8 = 64;
/// Its `from` was the compacted revision at its creation, and the events of that have no previous values.
const STARTS_COMPACTED: u8 = 128;

/// Which events of a batch a watch receives, and whether with previous values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EventFilter(u8);

impl EventFilter {
    /// The number of different values.
    pub(crate) const COUNT: usize = 8;

    pub(crate) fn as_array_index(self) -> usize {
        self.0.into()
    }

    pub(crate) fn wants(self, kind: EventKind) -> bool {
        self.0 & if kind == EventKind::Put { WITHOUT_PUTS } else { WITHOUT_DELETES } == 0
    }

    pub(crate) fn wants_prev_kv(self) -> bool {
        self.0 & PREVIOUS != 0
    }
}

macro_rules! flags {
    ($($get:ident $set:ident $bit:ident)*) => {$(
        pub(crate) fn $get(&self) -> bool {
            self.flags & $bit != 0
        }

        pub(crate) fn $set(&mut self, on: bool) {
            if on { self.flags |= $bit } else { self.flags &= !$bit }
        }
    )*};
}

impl Watcher {
    pub(crate) fn new(id: WatchId, stream: u32, from: Revision, spec: &WatchSpec) -> Self {
        let mut flags = 0;
        for (is_set, bit) in [
            (spec.without_puts, WITHOUT_PUTS),
            (spec.without_deletes, WITHOUT_DELETES),
            (spec.prev_kv, PREVIOUS),
            (spec.fragment, FRAGMENT),
            (spec.progress_notify, NOTIFY),
        ] {
            if is_set {
                flags |= bit;
            }
        }
        Self {
            id,
            from,
            // Go's client resumes a watch without a start at the revision of its creation, and not after it.
            resume_from: spec.start.unwrap_or(Revision(from.0.saturating_sub(1))),
            stream,
            group: NO_SLOT,
            group_pos: 0,
            cohort: NO_SLOT,
            list_pos: 0,
            flags,
            blocked: false,
        }
    }

    pub(crate) fn advance_to(&mut self, from: Revision) {
        self.set_starts_compacted(self.starts_compacted() && from == self.from);
        self.from = from;
    }

    /// It gets events, the last of which has this revision.
    pub(crate) fn record_events(&mut self, last: Revision) {
        self.set_had_events(true);
        self.resume_from = last.next();
    }

    pub(crate) fn event_filter(&self) -> EventFilter {
        EventFilter(self.flags & (WITHOUT_PUTS | WITHOUT_DELETES | PREVIOUS))
    }

    pub(crate) fn allows_fragments(&self) -> bool {
        self.flags & FRAGMENT != 0
    }

    pub(crate) fn wants_progress(&self) -> bool {
        self.flags & NOTIFY != 0
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked
    }

    pub(crate) fn set_blocked(&mut self, on: bool) {
        self.blocked = on;
    }

    flags! {
        had_events set_had_events HAD_EVENTS
        is_lagging set_lagging LAGGING
        starts_compacted set_starts_compacted STARTS_COMPACTED
    }
}

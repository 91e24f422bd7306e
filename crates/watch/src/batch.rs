//! Changes that are being delivered. Each is converted into an event once, when first needed.

use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};
use mvcc::{Change, Mvcc, ReadError};
use types::{Event, EventKind, KeyValue, Revision, SharedEvent};

use crate::watcher::EventFilter;

/// The overhead of an event besides its key and values.
const EVENT_BYTES: usize = size_of::<SharedEvent>() + 2 * size_of::<usize>();

/// Values up to this size are copied out of the log entry: an event that waits for a slow reader must not keep
/// megabytes of other writes in memory.
const COPIED_BYTES_MAX: usize = 32 << 10;

/// Looking up a previous value costs about as much as reading this many bytes of it.
const LOOKUP_BYTES: usize = 256;

/// Events and their size in bytes.
pub(crate) type Events = (Arc<[Arc<SharedEvent>]>, usize);

/// Why a batch has no events for a watch.
#[derive(Clone, Copy)]
pub(crate) enum NoEvents {
    /// Its filters let none pass.
    Filtered,
    /// More previous values are needed than may be looked up while other watches wait.
    TooCostly,
}

/// What a watch needs of a change from the history, besides its key.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    #[default]
    Nothing,
    Value,
    Previous,
}

/// The previous value of a changed key.
enum Previous {
    /// Must be looked up.
    Unknown,
    /// Was looked up.
    Known(Option<KeyValue>),
}

/// A change with its previous value, and the event with and without that value, created on first use.
struct Item {
    change: Change,
    previous: Previous,
    need: Need,
    plain: Option<Arc<SharedEvent>>,
    full: Option<Arc<SharedEvent>>,
}

/// A batch of changes; see the module documentation. It contains all changes of each of its revisions.
pub(crate) struct Batch {
    items: Vec<Item>,
    /// The bytes of previous values that [`Batch::events`] may still look up.
    lookup_bytes_left: usize,
}

impl Batch {
    pub(crate) fn new(changes: Vec<Change>, lookup_bytes_max: usize) -> Self {
        let item = |change: Change| {
            let previous = if change.is_creation() { Previous::Known(None) } else { Previous::Unknown };
            Item { change, previous, need: Need::Nothing, plain: None, full: None }
        };
        Self { items: changes.into_iter().map(item).collect(), lookup_bytes_left: lookup_bytes_max }
    }

    /// Notes what is needed of a change. Returns whether some of that is still to be loaded.
    pub(crate) fn need(&mut self, at: u32, need: Need) -> bool {
        let item = &mut self.items[at as usize];
        item.need = item.need.max(need);
        need >= Need::Value && !item.change.is_loaded()
            || need == Need::Previous && matches!(item.previous, Previous::Unknown)
    }

    /// Reads what is needed, up to the end of the revision in which `bytes_max` is reached. If that is not the last one,
    /// drops the rest, and returns the revision up to which the batch is complete.
    pub(crate) fn load(&mut self, mvcc: &Mvcc, bytes_max: usize) -> Result<Option<Revision>, ReadError> {
        let (mut bytes, mut last) = (0, None);
        for (at, item) in self.items.iter_mut().enumerate() {
            let revision = item.change.revision();
            if last.replace(revision).is_some_and(|last| last < revision && bytes >= bytes_max) {
                self.items.truncate(at);
                return Ok(Some(Revision(revision.0 - 1)));
            }
            if item.need >= Need::Value {
                item.change = mvcc.load(&item.change)?;
                bytes += item.change.key().len() + item.change.value().len();
            }
            if item.need == Need::Previous {
                bytes += item.look_up(mvcc)?;
            }
        }
        Ok(None)
    }

    /// The keys of all changes, in order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.items.iter().map(|item| item.change.key())
    }

    /// The revision of a change.
    pub(crate) fn revision(&self, at: u32) -> Revision {
        self.items[at as usize].change.revision()
    }

    /// The events for some of the changes, filtered by `event_filter` and without those before `from`.
    pub(crate) fn events(
        &mut self,
        hits: &[(u32, u32)],
        event_filter: EventFilter,
        from: Revision,
        mvcc: &Mvcc,
    ) -> Result<Result<Events, NoEvents>, ReadError> {
        let mut events = Vec::with_capacity(hits.len());
        let mut bytes = 0;
        for (_, at) in hits {
            let item = &mut self.items[*at as usize];
            let is_wanted = match item.change.kind() {
                EventKind::Put => event_filter.wants_puts(),
                EventKind::Delete => event_filter.wants_deletes(),
            };
            if !is_wanted || item.change.revision() < from {
                continue;
            }
            if event_filter.wants_previous() && matches!(item.previous, Previous::Unknown) {
                if self.lookup_bytes_left == 0 {
                    return Ok(Err(NoEvents::TooCostly));
                }
                let bytes = LOOKUP_BYTES + item.look_up(mvcc)?;
                self.lookup_bytes_left = self.lookup_bytes_left.saturating_sub(bytes);
            }
            let event = if event_filter.wants_previous() { item.full() } else { item.plain() };
            bytes += EVENT_BYTES + weight(&event.event);
            events.push(event);
        }
        Ok(if events.is_empty() { Err(NoEvents::Filtered) } else { Ok((events.into(), bytes)) })
    }
}

impl Item {
    fn plain(&mut self) -> Arc<SharedEvent> {
        let change = &self.change;
        Arc::clone(self.plain.get_or_insert_with(|| share(change, None)))
    }

    /// Looks up the previous value, unless it is known. Returns its size.
    fn look_up(&mut self, mvcc: &Mvcc) -> Result<usize, ReadError> {
        if matches!(self.previous, Previous::Unknown) {
            self.previous = Previous::Known(mvcc.before_revision(&self.change)?);
        }
        Ok(if let Previous::Known(Some(previous)) = &self.previous { previous.value.len() } else { 0 })
    }

    /// The event with the previous value, which must have been looked up.
    fn full(&mut self) -> Arc<SharedEvent> {
        let Previous::Known(previous @ Some(_)) = &self.previous else { return self.plain() };
        Arc::clone(self.full.get_or_insert_with(|| share(&self.change, previous.clone())))
    }
}

fn share(change: &Change, prev: Option<KeyValue>) -> Arc<SharedEvent> {
    debug_assert!(change.is_loaded(), "a watch gets a change that nobody needed");
    let (key, value) = own(change);
    let event = Event { kind: change.kind(), kv: change.to_kv(key, value), prev };
    Arc::new(SharedEvent { event, wire: OnceLock::new() })
}

/// Key and value, in a single allocation if the value is small.
fn own(change: &Change) -> (Bytes, Bytes) {
    let (key, value) = (change.key(), change.value());
    if value.len() > COPIED_BYTES_MAX {
        return (Bytes::copy_from_slice(key), value.clone());
    }
    let mut both = BytesMut::with_capacity(key.len() + value.len());
    both.put_slice(key);
    both.put_slice(value);
    let mut both = both.freeze();
    let key = both.split_to(key.len());
    (key, both)
}

fn weight(event: &Event) -> usize {
    let of = |kv: &KeyValue| kv.key.len() + kv.value.len();
    of(&event.kv) + event.prev.as_ref().map_or(0, of)
}

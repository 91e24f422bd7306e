//! Changes that are being delivered. Each is converted into an event once, when first needed.

use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};
use mvcc::{Change, Mvcc, ReadError};
use types::{Event, KeyValue, Revision, SharedEvent};

use crate::watcher::EventFilter;

/// The overhead of an event besides its key and values.
const EVENT_BYTES: usize = size_of::<SharedEvent>() + 2 * size_of::<usize>();

/// Values up to this size are copied out of the log entry: an event that waits for a slow reader must not keep
/// megabytes of other writes in memory.
const COPIED_BYTES_MAX: usize = 32 << 10;

/// Looking up a previous value costs about as much as reading this many bytes of it.
const LOOKUP_BYTES: usize = 256;

/// Events and their size in bytes.
pub(crate) type EventsWithSize = (Arc<[Arc<SharedEvent>]>, usize);

/// Why a batch has no events for a watch.
#[derive(Clone, Copy)]
pub(crate) enum SkipReason {
    /// Its filters let none pass.
    Filtered,
    /// More previous values are needed than may be looked up while other watches wait.
    TooCostly,
}

/// What a watch needs of a change from the history, besides its key.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NeededValues {
    #[default]
    Nothing,
    Value,
    PrevKv,
}

/// The previous value of a changed key.
enum PrevKv {
    /// Must be looked up.
    Unknown,
    /// Was looked up.
    Known(Option<KeyValue>),
}

/// A change with its previous value, and the event with and without that value, created on first use.
struct BatchItem {
    change: Change,
    previous: PrevKv,
    need: NeededValues,
    event_without_prev_kv: Option<Arc<SharedEvent>>,
    event_with_prev_kv: Option<Arc<SharedEvent>>,
}

/// A batch of changes; see the module documentation. It contains all changes of each of its revisions.
pub(crate) struct ChangeBatch {
    items: Vec<BatchItem>,
    /// The bytes of previous values that [`ChangeBatch::events`] may still look up.
    lookup_bytes_left: usize,
}

impl ChangeBatch {
    pub(crate) fn new(changes: Vec<Change>, lookup_bytes_max: usize) -> Self {
        let item = |change: Change| {
            let previous = if change.is_creation() { PrevKv::Known(None) } else { PrevKv::Unknown };
            BatchItem {
                change,
                previous,
                need: NeededValues::Nothing,
                event_without_prev_kv: None,
                event_with_prev_kv: None,
            }
        };
        Self { items: changes.into_iter().map(item).collect(), lookup_bytes_left: lookup_bytes_max }
    }

    /// Notes what is needed of a change. Returns whether some of that is still to be loaded.
    pub(crate) fn mark_values_needed(&mut self, at: u32, need: NeededValues) -> bool {
        let item = &mut self.items[at as usize];
        item.need = item.need.max(need);
        need >= NeededValues::Value && !item.change.is_loaded()
            || need == NeededValues::PrevKv && item.lacks_prev_kv()
    }

    /// Reads what is needed, up to the end of the revision in which `bytes_max` is reached. If that is not the last one,
    /// drops the rest, and returns the revision up to which the batch is complete. It also ends before a revision that
    /// exceeds `revision_bytes_max`, and fails with [`ReadError::TooLarge`] if that is the first.
    pub(crate) fn load_needed_values(
        &mut self,
        mvcc: &Mvcc,
        bytes_max: usize,
        revision_bytes_max: usize,
    ) -> Result<Option<Revision>, ReadError> {
        let (mut bytes, mut complete) = (0, 0);
        for items in self.items.chunk_by_mut(|one, next| one.change.revision() == next.change.revision()) {
            if complete > 0 && bytes >= bytes_max {
                break;
            }
            match load_revision(items, mvcc, revision_bytes_max) {
                Err(ReadError::TooLarge) if complete > 0 => break,
                loaded => bytes += loaded?,
            }
            complete += items.len();
        }
        let until = self.items.get(complete).map(|next| Revision(next.change.revision().0 - 1));
        self.items.truncate(complete);
        Ok(until)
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
    ) -> Result<Result<EventsWithSize, SkipReason>, ReadError> {
        let is_wanted =
            |item: &BatchItem| event_filter.wants(item.change.kind()) && item.change.revision() >= from;
        if event_filter.wants_prev_kv() {
            let items = hits.iter().map(|(_, at)| &self.items[*at as usize]);
            let lookups = items.filter(|item| is_wanted(item) && item.lacks_prev_kv()).count();
            if lookups > self.lookup_bytes_left.div_ceil(LOOKUP_BYTES) {
                return Ok(Err(SkipReason::TooCostly));
            }
        }
        let mut events = Vec::with_capacity(hits.len());
        let mut bytes = 0;
        for (_, at) in hits {
            let item = &mut self.items[*at as usize];
            if !is_wanted(item) {
                continue;
            }
            if event_filter.wants_prev_kv() && item.lacks_prev_kv() {
                if self.lookup_bytes_left == 0 {
                    return Ok(Err(SkipReason::TooCostly));
                }
                item.previous = PrevKv::Known(mvcc.kv_before_revision(&item.change)?);
                let bytes = LOOKUP_BYTES + item.prev_value_bytes();
                self.lookup_bytes_left = self.lookup_bytes_left.saturating_sub(bytes);
            }
            let event = if event_filter.wants_prev_kv() {
                item.event_with_prev_kv()
            } else {
                item.event_without_prev_kv()
            };
            bytes += EVENT_BYTES + event_bytes(&event.event);
            events.push(event);
        }
        Ok(if events.is_empty() { Err(SkipReason::Filtered) } else { Ok((events.into(), bytes)) })
    }
}

impl BatchItem {
    fn event_without_prev_kv(&mut self) -> Arc<SharedEvent> {
        let change = &self.change;
        Arc::clone(self.event_without_prev_kv.get_or_insert_with(|| to_shared_event(change, None)))
    }

    fn lacks_prev_kv(&self) -> bool {
        matches!(self.previous, PrevKv::Unknown)
    }

    fn prev_value_bytes(&self) -> usize {
        if let PrevKv::Known(Some(previous)) = &self.previous { previous.value.len() } else { 0 }
    }

    /// The event with the previous value, if that was looked up.
    fn event_with_prev_kv(&mut self) -> Arc<SharedEvent> {
        let PrevKv::Known(previous @ Some(_)) = &self.previous else { return self.event_without_prev_kv() };
        Arc::clone(
            self.event_with_prev_kv.get_or_insert_with(|| to_shared_event(&self.change, previous.clone())),
        )
    }
}

/// The events of some changes of one revision, unless their values exceed `bytes_max`.
pub(crate) fn load_events(
    changes: Vec<Change>,
    has_prev_kv: bool,
    mvcc: &Mvcc,
    bytes_max: usize,
) -> Result<EventsWithSize, ReadError> {
    let mut items = ChangeBatch::new(changes, 0).items;
    for item in &mut items {
        item.need = if has_prev_kv { NeededValues::PrevKv } else { NeededValues::Value };
    }
    let bytes = load_revision(&mut items, mvcc, bytes_max)? + items.len() * EVENT_BYTES;
    Ok((items.iter_mut().map(BatchItem::event_with_prev_kv).collect(), bytes))
}

/// Reads what is needed of the changes of one revision. Returns its size in bytes. A single change may exceed `bytes_max`.
fn load_revision(items: &mut [BatchItem], mvcc: &Mvcc, bytes_max: usize) -> Result<usize, ReadError> {
    let bytes_max = if items.len() > 1 { bytes_max } else { usize::MAX };
    mvcc.load_values(
        items.iter_mut().filter(|item| item.need >= NeededValues::Value).map(|item| &mut item.change),
        bytes_max,
    )?;
    let lacking = items.iter_mut().filter(|item| item.need == NeededValues::PrevKv && item.lacks_prev_kv());
    let (changes, targets): (Vec<_>, Vec<_>) = lacking.map(|item| (&item.change, &mut item.previous)).unzip();
    for (target, previous) in targets.into_iter().zip(mvcc.kvs_before_revision(&changes, bytes_max)?) {
        *target = PrevKv::Known(previous);
    }
    let needed = items.iter().filter(|item| item.need >= NeededValues::Value);
    Ok(needed.map(|item| item.change.key().len() + item.change.value().len() + item.prev_value_bytes()).sum())
}

fn to_shared_event(change: &Change, prev: Option<KeyValue>) -> Arc<SharedEvent> {
    debug_assert!(change.is_loaded(), "a watch gets a change that nobody needed");
    let (key, value) = copy_key_value(change);
    let event = Event { kind: change.kind(), kv: change.to_kv(key, value), prev };
    Arc::new(SharedEvent { event, wire: OnceLock::new() })
}

/// Key and value, in a single allocation if the value is small.
fn copy_key_value(change: &Change) -> (Bytes, Bytes) {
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

fn event_bytes(event: &Event) -> usize {
    let of = |kv: &KeyValue| kv.key.len() + kv.value.len();
    of(&event.kv) + event.prev.as_ref().map_or(0, of)
}

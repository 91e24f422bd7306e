//! Over all its connections, a watch gets every event in its range from its start revision, exactly once, in order,
//! all events of a revision together, and with the previous values. The only exception is a reported compaction. A
//! progress notification comes after all events up to its revision.

use types::{Event, EventKind, KeyRange, KeyValue};

use super::linearizable::LinearizedWrites;
use super::model::{KeysAtRevision, VersionedValue};
use super::{CheckResult, ensure_invariant};

const NAME: &str = "watches";

/// A message that a watch received.
#[derive(Debug)]
pub(crate) enum WatchMessage {
    /// It starts at this revision, or continues there after a disconnect.
    Created(u64),
    /// The events of one response.
    Events(Vec<Event>),
    /// All events up to this revision were sent.
    Progress(u64),
    /// The history before this revision is compacted.
    Compacted(u64),
}

/// Checks the messages of a watch. In the end it must have received everything.
pub(crate) fn check_watch_messages(
    range: &KeyRange,
    prev_kv: bool,
    received: &[WatchMessage],
    order: &LinearizedWrites,
) -> CheckResult {
    let mut watch = WatchChecker { range, prev_kv, next: None, order };
    for received in received {
        match received {
            WatchMessage::Created(revision) => {
                let next = *watch.next.get_or_insert(*revision);
                ensure_invariant(NAME, next == *revision, || {
                    format!("a watch resumes at {revision}, not {next}")
                })?;
            }
            WatchMessage::Events(events) => {
                for of_revision in events.chunk_by(|one, other| one.kv.mod_revision == other.kv.mod_revision)
                {
                    watch.check_events_of_revision(of_revision)?;
                }
            }
            WatchMessage::Progress(revision) => watch.check_no_gap(*revision + 1, "progress")?,
            WatchMessage::Compacted(compacted) => {
                let next = watch.next.unwrap_or_default();
                // The revision before has the previous values.
                let needed = next.saturating_sub(prev_kv.into());
                ensure_invariant(
                    NAME,
                    needed < *compacted && *compacted <= order.model().compacted_revision(),
                    || format!("{compacted} is reported as compacted to a watch that needs {needed}"),
                )?;
                watch.next = Some(*compacted);
            }
        }
    }
    match watch.next {
        Some(_) => watch.check_no_gap(order.revision() + 1, "the end"),
        None => Ok(()),
    }
}

struct WatchChecker<'a> {
    range: &'a KeyRange,
    prev_kv: bool,
    next: Option<u64>,
    order: &'a LinearizedWrites,
}

impl WatchChecker<'_> {
    /// Checks that no event before `end` was missed.
    fn check_no_gap(&mut self, end: u64, why: &str) -> CheckResult {
        let next = self.next.unwrap_or(end);
        for revision in next..end {
            let missed = self.changed_keys(revision);
            ensure_invariant(NAME, missed.is_empty(), || {
                format!("a watch of {:?} never received {missed:?} at {revision}, before {why}", self.range)
            })?;
        }
        self.next = Some(next.max(end));
        Ok(())
    }

    /// Checks all events of one revision.
    fn check_events_of_revision(&mut self, events: &[Event]) -> CheckResult {
        let revision = events.first().map_or(0, |first| first.kv.mod_revision.0);
        let next = self.next.unwrap_or_default();
        ensure_invariant(NAME, revision >= next, || {
            format!("received {revision}, expected {next} or later: {events:?}")
        })?;
        self.check_no_gap(revision, "the next event")?;
        let wanted = self.changed_keys(revision);
        let mut received: Vec<&Event> = events.iter().collect();
        received.sort_by(|one, other| one.kv.key.cmp(&other.kv.key));
        let keys: Vec<&[u8]> = received.iter().map(|event| event.kv.key.as_ref()).collect();
        ensure_invariant(NAME, keys == wanted, || {
            format!("at {revision} received {keys:?}, not {wanted:?}")
        })?;
        for event in received {
            self.check_event(event, revision)?;
        }
        self.next = Some(revision + 1);
        Ok(())
    }

    fn check_event(&self, event: &Event, revision: u64) -> CheckResult {
        let Event { kind, kv, prev } = event;
        let (before, after) = (self.keys_at(revision - 1), self.keys_at(revision));
        let (old, new) = (
            before.and_then(|keys| keys.get(kv.key.as_ref())),
            after.and_then(|keys| keys.get(kv.key.as_ref())),
        );
        let is_right = match (kind, new) {
            (EventKind::Put, Some(new)) => new.matches_key_value(kv),
            (EventKind::Delete, None) => kv.value.is_empty() && (kv.create_revision.0, kv.version) == (0, 0),
            _ => false,
        };
        ensure_invariant(NAME, is_right, || format!("received {event:?}, expected {new:?}"))?;
        let is_known = |prev: &KeyValue| {
            old.is_some_and(|old: &VersionedValue| old.matches_key_value(prev) && *prev.key == *kv.key)
        };
        let is_right = match prev {
            Some(prev) => self.prev_kv && is_known(prev),
            None => !self.prev_kv || old.is_none() || revision <= self.order.model().compacted_revision(),
        };
        ensure_invariant(NAME, is_right, || {
            format!("the previous value in {event:?} is {prev:?}, expected {old:?}")
        })
    }

    /// The keys in the range that were changed by a revision, sorted.
    fn changed_keys(&self, revision: u64) -> Vec<&[u8]> {
        let (Some(before), Some(after)) = (self.keys_at(revision - 1), self.keys_at(revision)) else {
            return Vec::new();
        };
        let mut keys: Vec<&[u8]> = before.keys().chain(after.keys()).map(Vec::as_slice).collect();
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| self.range.contains(key) && before.get(*key) != after.get(*key));
        keys
    }

    fn keys_at(&self, revision: u64) -> Option<&KeysAtRevision> {
        self.order.model().keys_at(revision)
    }
}

//! Over all its connections, a watch gets every event in its range from its start revision, exactly once, in order,
//! all events of a revision together, and with the previous values. The only exception is a reported compaction. A
//! progress notification comes after all events up to its revision.

use types::{Event, EventKind, KeyRange, KeyValue};

use super::linearizable::Past;
use super::model::{Keys, Value};
use super::{Verdict, require};

const NAME: &str = "watches";

/// A message that a watch received.
#[derive(Debug)]
pub(crate) enum Told {
    /// It starts at this revision, or continues there after a disconnect.
    Begun(u64),
    /// The events of one response.
    Events(Vec<Event>),
    /// All events up to this revision were sent.
    Progress(u64),
    /// The history before this revision is compacted.
    Forgotten(u64),
}

/// Checks the messages of a watch. In the end it must have received everything.
pub(crate) fn check(range: &KeyRange, previous: bool, told: &[Told], past: &Past) -> Verdict {
    let mut watch = Watch { range, previous, next: None, past };
    for told in told {
        match told {
            Told::Begun(revision) => {
                let next = *watch.next.get_or_insert(*revision);
                require(NAME, next == *revision, || format!("a watch resumes at {revision}, not {next}"))?;
            }
            Told::Events(events) => {
                for of_revision in events.chunk_by(|one, other| one.kv.mod_revision == other.kv.mod_revision)
                {
                    watch.happened(of_revision)?;
                }
            }
            Told::Progress(revision) => watch.passes(*revision + 1, "progress")?,
            Told::Forgotten(compacted) => {
                let next = watch.next.unwrap_or_default();
                require(NAME, next < *compacted && *compacted <= past.model().compacted(), || {
                    format!("{compacted} is reported as compacted to a watch that needs {next}")
                })?;
                watch.next = Some(*compacted);
            }
        }
    }
    match watch.next {
        Some(_) => watch.passes(past.revision() + 1, "the end"),
        None => Ok(()),
    }
}

struct Watch<'a> {
    range: &'a KeyRange,
    previous: bool,
    next: Option<u64>,
    past: &'a Past,
}

impl Watch<'_> {
    /// Checks that no event before `end` was missed.
    fn passes(&mut self, end: u64, why: &str) -> Verdict {
        let next = self.next.unwrap_or(end);
        for revision in next..end {
            let missed = self.changed(revision);
            require(NAME, missed.is_empty(), || {
                format!("a watch of {:?} never received {missed:?} at {revision}, before {why}", self.range)
            })?;
        }
        self.next = Some(next.max(end));
        Ok(())
    }

    /// Checks all events of one revision.
    fn happened(&mut self, events: &[Event]) -> Verdict {
        let revision = events.first().map_or(0, |first| first.kv.mod_revision.0);
        let next = self.next.unwrap_or_default();
        require(NAME, revision >= next, || {
            format!("received {revision}, expected {next} or later: {events:?}")
        })?;
        self.passes(revision, "the next event")?;
        let wanted = self.changed(revision);
        let mut told: Vec<&Event> = events.iter().collect();
        told.sort_by(|one, other| one.kv.key.cmp(&other.kv.key));
        let keys: Vec<&[u8]> = told.iter().map(|event| event.kv.key.as_ref()).collect();
        require(NAME, keys == wanted, || format!("at {revision} received {keys:?}, not {wanted:?}"))?;
        for event in told {
            self.fits(event, revision)?;
        }
        self.next = Some(revision + 1);
        Ok(())
    }

    fn fits(&self, event: &Event, revision: u64) -> Verdict {
        let Event { kind, kv, prev } = event;
        let (before, after) = (self.at(revision - 1), self.at(revision));
        let (old, new) = (
            before.and_then(|keys| keys.get(kv.key.as_ref())),
            after.and_then(|keys| keys.get(kv.key.as_ref())),
        );
        let is_right = match (kind, new) {
            (EventKind::Put, Some(new)) => new.is(kv),
            (EventKind::Delete, None) => kv.value.is_empty() && (kv.create_revision.0, kv.version) == (0, 0),
            _ => false,
        };
        require(NAME, is_right, || format!("received {event:?}, expected {new:?}"))?;
        let is_known = |prev: &KeyValue| old.is_some_and(|old: &Value| old.is(prev) && *prev.key == *kv.key);
        let is_right = match prev {
            Some(prev) => self.previous && is_known(prev),
            None => !self.previous || old.is_none() || revision <= self.past.model().compacted(),
        };
        require(NAME, is_right, || format!("the previous value in {event:?} is {prev:?}, expected {old:?}"))
    }

    /// The keys in the range that were changed by a revision, sorted.
    fn changed(&self, revision: u64) -> Vec<&[u8]> {
        let (Some(before), Some(after)) = (self.at(revision - 1), self.at(revision)) else {
            return Vec::new();
        };
        let mut keys: Vec<&[u8]> = before.keys().chain(after.keys()).map(Vec::as_slice).collect();
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| self.range.contains(key) && before.get(*key) != after.get(*key));
        keys
    }

    fn at(&self, revision: u64) -> Option<&Keys> {
        self.past.model().at(revision)
    }
}

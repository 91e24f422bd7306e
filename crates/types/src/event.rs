//! Changes to keys, as sent to watchers, and as listed for one key.

use crate::{KeyValue, Revision};

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The key was created or modified.
    Put,
    /// The key was deleted, by a request or because its lease ended.
    Delete,
}

/// A change to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The kind of change.
    pub kind: EventKind,
    /// The key after the change. For a deleted key, only the key and the revision of the deletion are set.
    pub kv: KeyValue,
    /// The key before the change, if requested. `None` if it did not exist, or if that revision has been compacted.
    pub prev: Option<KeyValue>,
}

/// A page of the stored versions of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVersions {
    /// Writes and deletions, oldest first. Only the first one can be older than `compacted`.
    pub events: Vec<Event>,
    /// The revision that was current when the page was read.
    pub revision: Revision,
    /// The compacted revision; 0 before the first compaction.
    pub compacted: Revision,
    /// The revision with which the next page begins.
    pub next: Option<Revision>,
}

impl Event {
    /// The approximate memory of an event without `prev`.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.kv.key.len() + self.kv.value.len()
    }
}

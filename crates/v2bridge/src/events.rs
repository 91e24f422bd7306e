//! Converts changes of v3 keys into v2 events, both for new changes and from the history.
//!
//! A change made by a v2 write is reported as that write; a change made by a v3 client is reported as `set` or
//! `delete`. All changes of a revision share its index and are reported in order.
//!
//! INVARIANT: the same events are reported live and later from the history, except for the times of leases that have
//! ended since.

use std::sync::Arc;

use bytes::Bytes;
use lease::Leases;
use mvcc::{Change, ChangeTag, Changes, HistoryChunk, Mvcc, ReadError};
use types::v2::{Action, Event, Node as V2Node, Path, Timestamp, V2Error, code};
use types::{EventKind, KeyValue, Revision};

use crate::event_hint::EventHint;
use crate::layout::{Layout, NodePath, is_descendant, truncate_path};
use crate::tree::{Directory, directory_node, file_node};

/// The limits of one read of the history, in changes and bytes. The last revision is completed, unless it deletes keys.
pub const SEEK_CHANGES_MAX: usize = 256;
const SEEK_BYTES_MAX: usize = 1 << 20;

/// Converts changes into events.
#[derive(Clone, Copy)]
pub struct EventBuilder<'a> {
    /// The mapping between keys and the tree.
    pub layout: &'a Layout,
    /// The keyspace.
    pub mvcc: &'a Mvcc,
    /// The leases, for expirations.
    pub leases: &'a Leases,
    /// The time for which remaining TTLs are computed.
    pub now: Timestamp,
}

/// A part of the event history, filtered for a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventHistoryChunk {
    /// The matching events, in order.
    pub events: Vec<Arc<Event>>,
    /// The index at which to continue.
    pub next: u64,
    /// The number of events at exactly that index that were already returned.
    pub told: usize,
    /// The index of the keyspace at the time of the call.
    pub index: u64,
}

/// An event without its previous node, which may have to be looked up.
struct PartialEvent<'c> {
    event: Event,
    change: &'c Change,
    path: Path,
    marker: bool,
    /// Whether the event has a previous node.
    replaces: bool,
}

impl EventBuilder<'_> {
    /// Passes the events of newly published changes for which `wanted` is true to `deliver`, in order and in small batches:
    /// each one has the previous value of its key. Fails if the changes were spilled, and are compacted already.
    pub fn events(
        &self,
        changes: &Changes,
        wanted: &dyn Fn(&Event) -> bool,
        deliver: &mut dyn FnMut(&[Arc<Event>]),
    ) -> Result<(), ReadError> {
        const BATCH_EVENTS: usize = 64;
        let (mut events, mut bytes) = (Vec::new(), 0);
        let mut add = |drafts: Vec<PartialEvent<'_>>| {
            for draft in drafts.into_iter().filter(|draft| wanted(&draft.event)) {
                let event = self.complete_event(draft)?;
                bytes += event.value_bytes();
                events.push(Arc::new(event));
                if events.len() >= BATCH_EVENTS || bytes >= SEEK_BYTES_MAX {
                    deliver(&events);
                    events.clear();
                    bytes = 0;
                }
            }
            Ok::<_, ReadError>(())
        };
        for revision in changes.list.chunk_by(same_revision) {
            add(self.partial_events(revision, revision))?;
        }
        let (mut from, mut first) = (changes.after.next(), 0);
        while changes.are_spilled() && from <= changes.until {
            let (chunk, next) = self.read_changes(from, first, is_deletion)?;
            for part in chunk.list.chunk_by(same_revision) {
                add(self.stored_events(part, &chunk, first)?)?;
            }
            (from, first) = (chunk.until.next(), next);
        }
        if !events.is_empty() {
            deliver(&events);
        }
        Ok(())
    }

    /// Like [`Self::read_history`], but never reads a revision in parts. Tests compare the two.
    #[cfg(test)]
    pub(crate) fn read_whole_revisions(
        &self,
        since: u64,
        told: usize,
        events_max: usize,
        wanted: &dyn Fn(&Event) -> bool,
    ) -> Result<Result<EventHistoryChunk, V2Error>, ReadError> {
        Ok(self
            .read_history_chunk((since, 0), told, events_max, (&Path::clean("/"), wanted), |_| false)?
            .map(|(past, _)| past))
    }

    /// Returns up to `events_max` past events for which `wanted` is true, from one part of the history that starts at
    /// index `since`, without the first `told` events at that index. Fails with error 401 if `since` is compacted.
    ///
    /// The cost does not depend on the size of a revision. `told` counts from the change number `first` at `since`, and
    /// [`EventHistoryChunk::told`] from the number that is returned. Apart from removals, `wanted` may accept only events at or
    /// below `path`.
    pub fn read_history(
        &self,
        path: &Path,
        since: u64,
        first: u32,
        told: usize,
        events_max: usize,
        wanted: &dyn Fn(&Event) -> bool,
    ) -> Result<Result<(EventHistoryChunk, u32), V2Error>, ReadError> {
        self.read_history_chunk((since, first), told, events_max, (path, wanted), is_deletion)
    }

    fn read_history_chunk(
        &self,
        (since, first): (u64, u32),
        told: usize,
        events_max: usize,
        (path, wanted): (&Path, &dyn Fn(&Event) -> bool),
        may_stop: fn(&Change) -> bool,
    ) -> Result<Result<(EventHistoryChunk, u32), V2Error>, ReadError> {
        let (index, prefix) = (self.mvcc.revision().0, self.layout.key_of_text(path.as_str()));
        let may_match = |change: &Change| is_deletion(change) || change.key().starts_with(&prefix);
        let read = || {
            let (chunk, next_first) = self.read_changes(Revision(since), first, may_stop)?;
            let (mut events, mut bytes, mut skipped) = (Vec::new(), 0, told);
            for changes in chunk.list.chunk_by(same_revision).filter(|changes| changes.iter().any(may_match))
            {
                let at = changes.first().map_or(since, |change| change.revision().0);
                let first = if at == since { first } else { 0 };
                let drafts = self.stored_events(changes, &chunk, first)?;
                for (number, draft) in drafts.into_iter().filter(|draft| wanted(&draft.event)).enumerate() {
                    if at == since && skipped > 0 {
                        skipped -= 1;
                    } else if events.len() >= events_max || bytes >= SEEK_BYTES_MAX {
                        return Ok((EventHistoryChunk { events, next: at, told: number, index }, first));
                    } else {
                        let event = self.complete_event(draft)?;
                        bytes += event.value_bytes();
                        events.push(Arc::new(event));
                    }
                }
            }
            let next = chunk.until.0 + 1;
            Ok((
                EventHistoryChunk { events, next, told: if next == since { skipped } else { 0 }, index },
                next_first,
            ))
        };
        match read() {
            Err(ReadError::Compacted) => Ok(Err(self.cleared_history_error(since))),
            read => read.map(Ok),
        }
    }

    /// Error 401, for a wait from an index that is compacted.
    pub fn cleared_history_error(&self, since: u64) -> V2Error {
        let cause =
            format!("the requested history has been cleared [{}/{since}]", self.mvcc.compacted_revision().0);
        V2Error { code: code::HISTORY_CLEARED, cause, index: self.mvcc.revision().0 }
    }

    fn read_changes(
        &self,
        from: Revision,
        first: u32,
        may_stop: fn(&Change) -> bool,
    ) -> Result<(HistoryChunk, u32), ReadError> {
        self.mvcc.changes_without_values(from, first, SEEK_CHANGES_MAX, SEEK_BYTES_MAX, may_stop)
    }

    /// The events of `part`: the changes of one revision in a `chunk` that begins with the change number `first`.
    fn stored_events<'c>(
        &self,
        part: &'c [Change],
        chunk: &HistoryChunk,
        first: u32,
    ) -> Result<Vec<PartialEvent<'c>>, ReadError> {
        let revision = part[0].revision();
        let previous = first.checked_sub(1).filter(|_| revision == chunk.from);
        // The event of such a marker depends on the other puts.
        let writes_marker = |change: &Change| {
            !is_deletion(change)
                && change.note() == ChangeTag::default()
                && self.layout.parse_key(change.key()).is_some_and(|place| place.marker)
        };
        let needs_puts = (previous.is_some() || revision > chunk.until) && part.iter().any(writes_marker);
        let puts = needs_puts.then(|| self.puts_of_revision(revision)).transpose()?;
        let mut drafts = self.partial_events(part, puts.as_deref().unwrap_or(part));
        if let Some(previous) = previous
            && let EventHint::Directory(..) = EventHint::from_change_tag(part[0].note())
        {
            // The removal of a directory has its event in the part in which it begins.
            let (before, _) = self.mvcc.changes_without_values(revision, previous, 1, 1, |_| true)?;
            let before = self.partial_events(&before.list, &[]);
            if before.first().zip(drafts.first()).is_some_and(|(before, draft)| before.path == draft.path) {
                drafts.remove(0);
            }
        }
        Ok(drafts)
    }

    fn puts_of_revision(&self, revision: Revision) -> Result<Vec<Change>, ReadError> {
        let (mut puts, mut first) = (Vec::new(), 0);
        loop {
            let (chunk, next) = self.read_changes(revision, first, is_deletion)?;
            puts.extend(
                chunk.list.into_iter().filter(|change| change.revision() == revision && !is_deletion(change)),
            );
            if chunk.until >= revision {
                return Ok(puts);
            }
            first = next;
        }
    }

    /// The events of some changes of one revision.
    fn partial_events<'c>(&self, changes: &'c [Change], revision: &[Change]) -> Vec<PartialEvent<'c>> {
        let mut drafts: Vec<PartialEvent<'c>> = Vec::new();
        for change in changes {
            let Some(NodePath { path, marker }) = self.layout.parse_key(change.key()) else { continue };
            let draft = match EventHint::from_change_tag(change.note()) {
                EventHint::Silent => continue,
                EventHint::Directory(action, depth) => {
                    let path = truncate_path(&path, depth);
                    // One event for the whole directory.
                    if drafts.last().is_some_and(|last| last.event.action == action && last.path == path) {
                        continue;
                    }
                    delete_event(action, change, path, true)
                }
                EventHint::Node(action) => match change.kind() {
                    EventKind::Put => self.put_event(action, change, path, marker),
                    EventKind::Delete => delete_event(action, change, path, marker),
                },
                EventHint::Plain
                    if marker
                        && change.kind() == EventKind::Put
                        && self.is_dir_marker_implied(&path, revision) =>
                {
                    continue;
                }
                EventHint::Plain => match change.kind() {
                    EventKind::Put => self.put_event(Action::Set, change, path, marker),
                    EventKind::Delete => delete_event(Action::Delete, change, path, marker),
                },
            };
            drafts.push(draft);
        }
        drafts
    }

    /// Whether the same revision also writes something into the directory, so that its marker needs no event.
    fn is_dir_marker_implied(&self, directory: &Path, changes: &[Change]) -> bool {
        let written = changes.iter().filter(|change| change.kind() == EventKind::Put);
        written
            .filter_map(|change| self.layout.parse_key(change.key()))
            .any(|place| is_descendant(&place.path, directory))
    }

    fn put_event<'c>(
        &self,
        action: Action,
        change: &'c Change,
        path: Path,
        marker: bool,
    ) -> PartialEvent<'c> {
        let kv = change.to_kv(Bytes::new(), change.value().clone());
        let node = self.response_node(&path, marker, kv);
        let replaces = action != Action::Create && !change.is_creation();
        let index = change.revision().0;
        // A directory without a marker existed before.
        let prev_node = (action == Action::Update && !replaces).then(|| V2Node {
            key: path.as_str().to_owned(),
            dir: true,
            ..V2Node::default()
        });
        let event = Event { action, node, prev_node, index, refresh: false };
        PartialEvent { event, change, path, marker, replaces }
    }

    /// Adds the previous node, and the value of a change from the history.
    fn complete_event(&self, draft: PartialEvent<'_>) -> Result<Event, ReadError> {
        let PartialEvent { mut event, change, path, marker, replaces } = draft;
        if !change.is_loaded() {
            let change = self.mvcc.load_value(change)?;
            event.node =
                self.response_node(&path, marker, change.to_kv(Bytes::new(), change.value().clone()));
        }
        if !replaces {
            return Ok(event);
        }
        if let Some(before) = self.mvcc.prev_kv(change)? {
            if change.kind() == EventKind::Delete {
                event.node.created_index = before.create_revision.0;
            }
            event.prev_node = Some(self.response_node(&path, marker, before));
        }
        Ok(event)
    }

    fn response_node(&self, path: &Path, marker: bool, kv: KeyValue) -> V2Node {
        if !marker {
            return file_node(path.as_str().to_owned(), kv, self.leases, self.now);
        }
        let directory = Directory { marker: Some(kv), ..Directory::default() };
        directory_node(path, &directory, self.leases, self.now)
    }
}

fn delete_event(action: Action, change: &Change, path: Path, marker: bool) -> PartialEvent<'_> {
    let index = change.revision().0;
    let key = path.as_str().to_owned();
    let node = V2Node { key: key.clone(), dir: marker, modified_index: index, ..V2Node::default() };
    // Watchers need to know whether a directory was removed.
    let prev_node = Some(V2Node { key, dir: marker, ..V2Node::default() });
    let event = Event { action, node, prev_node, index, refresh: false };
    PartialEvent { event, change, path, marker, replaces: true }
}

fn same_revision(left: &Change, right: &Change) -> bool {
    left.revision() == right.revision()
}

fn is_deletion(change: &Change) -> bool {
    change.kind() == EventKind::Delete
}

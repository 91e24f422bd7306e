//! The most recent events, for watches that start in the past.
//!
//! The history is stored, so it survives restarts and is in snapshots. No outcome and no hash depends on it. So a member with
//! little memory can drop events with large values earlier than the others.
//!
//! An event shares the value that it wrote with the tree. That value takes memory of the history only when it has left the tree:
//! as the previous value of a later event, or together with its directory.
//!
//! Rows are written once per batch: most writes arrive in groups, and one row for all events costs a tenth of one row
//! per event.
//!
//! Deleting a file thus writes its value again. On an almost full disk, that would take the space that is needed to reclaim any,
//! so a large history then has no rows.
//!
//! INVARIANT: it holds every event from `oldest` on, without gaps.
//! INVARIANT: between batches, any rows reach to the last event without gaps, and the values of all their events can be found.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use types::v2::{Action, Event, Node as V2Node, Watch};

use crate::event_row::{self, RemovedFileValue};
use crate::node::{Content, Node};
use crate::row::RowWriter;

/// The number of events kept, as in etcd. A watch that needs older events fails with error 401.
pub const HISTORY_EVENTS_MAX: u64 = 1000;

/// The maximum size of keys and values in the history, in bytes. Above it, the oldest events are dropped.
pub const HISTORY_BYTES_MAX: usize = 64 << 20;
/// An almost full disk stores no history that is larger than this.
const LOW_DISK_BYTES_MAX: usize = 1 << 20;

/// The event history; see the module documentation.
#[derive(Debug)]
pub(crate) struct History {
    events: VecDeque<Arc<Event>>,
    /// The size of all keys and values in the events.
    total_bytes: usize,
    /// The part of it that only the history keeps in memory.
    unshared_bytes: usize,
    /// The lengths of the values that were removed with their directory, by the index of the event that wrote them.
    removed_lengths: BTreeMap<u64, usize>,
    pub(crate) plan: memory::MemoryPlan,
    pub(crate) is_disk_low: bool,
    /// The lowest index covered by the history; with no events, the index of the next event.
    oldest_index: u64,
    /// The rows that hold the events, in order, each by the index of its first event.
    rows: VecDeque<u64>,
    /// The keyspace index up to which rows have been written.
    staged: u64,
    /// Values of files removed with their directory since then; see [`event_row::RemovedFileValue`].
    kept: Vec<RemovedFileValue>,
}

impl History {
    /// The history of a new keyspace at `index`. Earlier indexes never concerned client keys, so nothing is missing.
    pub(crate) fn new(index: u64) -> Self {
        Self {
            events: VecDeque::new(),
            total_bytes: 0,
            unshared_bytes: 0,
            removed_lengths: BTreeMap::new(),
            plan: memory::MemoryPlan::default(),
            is_disk_low: false,
            oldest_index: 1,
            rows: VecDeque::new(),
            staged: index,
            kept: Vec::new(),
        }
    }

    /// The history of a keyspace at `index` whose earlier events are lost.
    pub(crate) fn without_events_up_to_index(index: u64) -> Self {
        Self { oldest_index: index + 1, ..Self::new(index) }
    }

    /// Removes all events and their rows. The next event follows `index`.
    pub(crate) fn clear(&mut self, index: u64, rows: &mut RowWriter<'_, '_>) {
        let empty = Self { plan: self.plan, ..Self::without_events_up_to_index(index) };
        for first in std::mem::replace(self, empty).rows {
            rows.remove_events(&event_row::key(first));
        }
    }

    /// Adds the events of a row loaded from disk. Rows must be added in order.
    pub(crate) fn restore_row(&mut self, first: u64, events: impl IntoIterator<Item = Event>) {
        self.rows.push_back(first);
        for event in events {
            self.staged = event.index;
            self.push(Arc::new(event));
        }
    }

    /// The approximate memory use of the events, in bytes, without the values that are in the tree.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.unshared_bytes + self.events.len() * size_of::<Event>()
    }

    pub(crate) fn oldest_index(&self) -> u64 {
        self.oldest_index
    }

    /// All events, in order.
    #[cfg(test)]
    pub(crate) fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().map(AsRef::as_ref)
    }

    pub(crate) fn events_after(&self, index: u64) -> Vec<Arc<Event>> {
        self.events.iter().filter(|event| event.index > index).cloned().collect()
    }

    /// Appends an event.
    pub(crate) fn push(&mut self, event: Arc<Event>) {
        self.oldest_index = self.oldest_index.max((event.index + 1).saturating_sub(HISTORY_EVENTS_MAX));
        self.total_bytes += event_bytes(&event);
        self.unshared_bytes += unshared_bytes(&event);
        self.events.push_back(event);
        self.fit_to_plan();
    }

    /// Sets the memory limit of the process, and drops the oldest events that are too many for it.
    pub(crate) fn fit_to_plan(&mut self) {
        while (self.total_bytes > HISTORY_BYTES_MAX || self.unshared_bytes > self.plan.v2_history)
            && let Some(first) = self.events.front()
        {
            self.oldest_index = self.oldest_index.max(first.index + 1);
            self.drop_evicted_events();
        }
        self.drop_evicted_events();
    }

    /// Returns up to `events_max` events from `since` on that match a watch, and the index at which to continue.
    pub(crate) fn events_since(
        &self,
        watch: &Watch,
        since: u64,
        events_max: usize,
    ) -> (Vec<Arc<Event>>, u64) {
        let mut found = Vec::new();
        let mut next = since;
        let first = self.events.front().map_or(0, |first| first.index);
        let skipped = usize::try_from(since.saturating_sub(first)).unwrap_or(usize::MAX);
        for event in self.events.iter().skip(skipped) {
            if found.len() >= events_max {
                return (found, next);
            }
            if matches_watch(watch, event) {
                found.push(Arc::clone(event));
            }
            next = event.index + 1;
        }
        (found, next)
    }

    /// Keeps the values of files below a removed node, if the events that wrote them are still in the history.
    pub(crate) fn save_removed_subtree_values(&mut self, removed: &Node) {
        let first = self.rows.front().copied().unwrap_or(self.staged + 1);
        self.save_values_modified_since(first.min(self.oldest_index), removed);
    }

    fn save_values_modified_since(&mut self, first: u64, removed: &Node) {
        for child in removed.children().into_iter().flat_map(|children| children.values()) {
            match &child.content {
                Content::File(value) if child.modified_index >= first => {
                    self.kept.push((child.modified_index, value.clone()));
                    self.count_removed_value(child.modified_index, value.len());
                }
                Content::File(_) => {}
                Content::Directory(_) => self.save_values_modified_since(first, child),
            }
        }
    }

    /// Notes that the value of the event at `index` has left the tree with its directory.
    pub(crate) fn count_removed_value(&mut self, index: u64, bytes: usize) {
        if index >= self.oldest_index && self.removed_lengths.insert(index, bytes).is_none() {
            self.unshared_bytes += bytes;
        }
    }

    /// Writes one row for all events without a row, up to the keyspace index `index`, and deletes rows whose events
    /// have all been dropped. Does nothing if there are no new events.
    pub(crate) fn stage_event_rows(&mut self, index: u64, rows: &mut RowWriter<'_, '_>) {
        if index == self.staged {
            return;
        }
        rows.put_index(index);
        let mut kept = std::mem::take(&mut self.kept);
        if self.is_disk_low && self.unshared_bytes > LOW_DISK_BYTES_MAX {
            self.rows.drain(..).for_each(|first| rows.remove_events(&event_row::key(first)));
            self.staged = index;
            return;
        }
        self.evict_until_row_fits(&mut kept);
        // A row ends where the next one begins.
        while let Some(first) = self.rows.front().copied()
            && self.rows.get(1).copied().unwrap_or(self.staged + 1) <= self.oldest_index
        {
            rows.remove_events(&event_row::key(first));
            self.rows.pop_front();
        }
        if let Some(oldest) = self.events.front() {
            let first = oldest.index.max(self.staged + 1);
            let first_stored = self.rows.front().copied().unwrap_or(first);
            kept.retain(|(index, _)| *index >= first_stored);
            let skipped = usize::try_from(first - oldest.index).expect("its index is in the history");
            let events = self.events.iter().skip(skipped).map(AsRef::as_ref);
            rows.put_events(&event_row::key(first), event_row::encode(events, &kept));
            self.rows.push_back(first);
        }
        self.staged = index;
    }

    /// Drops the oldest events, if the values that the next row has to store for them are too large.
    fn evict_until_row_fits(&mut self, kept: &mut [RemovedFileValue]) {
        let mut bytes_left = self.plan.v2_history_row;
        kept.sort_unstable_by_key(|(index, _)| *index);
        let mut kept = kept.iter().rev().peekable();
        for event in self.events.iter().rev() {
            let mut bytes =
                kept.next_if(|(index, _)| *index == event.index).map_or(0, |(_, value)| value.len());
            if event.index > self.staged {
                bytes += event.prev_node.as_ref().map_or(event.node.key.len(), node_bytes);
            } else if bytes == 0 && kept.peek().is_none() {
                return;
            }
            let Some(left) = bytes_left.checked_sub(bytes) else {
                self.oldest_index = event.index + 1;
                break;
            };
            bytes_left = left;
        }
        self.drop_evicted_events();
    }

    fn drop_evicted_events(&mut self) {
        while let Some(first) = self.events.front().filter(|first| first.index < self.oldest_index) {
            self.total_bytes -= event_bytes(first);
            self.unshared_bytes -=
                unshared_bytes(first) + self.removed_lengths.remove(&first.index).unwrap_or(0);
            self.events.pop_front();
        }
    }
}

/// Whether a watch receives an event: changes of its node; with `recursive` also changes below it, except in hidden
/// nodes; and the removal of a directory that contains it.
pub fn matches_watch(watch: &Watch, event: &Event) -> bool {
    if event.refresh {
        return false;
    }
    let (path, key) = (watch.path.as_str(), event.node.key.as_str());
    if let Some(below) = relative_path(path, key) {
        return below.is_empty() || watch.recursive && !has_hidden_component(below);
    }
    removes_directory(event) && relative_path(key, path).is_some()
}

/// Whether the event removed a directory with its contents.
pub fn removes_directory(event: &Event) -> bool {
    matches!(event.action, Action::Delete | Action::Expire)
        && event.prev_node.as_ref().is_some_and(|node| node.dir)
}

/// All paths from the root down to a node, including both.
pub fn ancestor_paths(path: &str) -> impl Iterator<Item = &str> {
    let inner = path.char_indices().skip(1).filter(|(_, char)| *char == '/').map(|(at, _)| &path[..at]);
    std::iter::once("/").chain(inner).chain((path.len() > 1).then_some(path))
}

/// The part of `key` after `path`: empty for the same node, `/...` for a node below it, otherwise `None`.
fn relative_path<'a>(path: &str, key: &'a str) -> Option<&'a str> {
    if path == "/" {
        return Some(if key == "/" { "" } else { key });
    }
    key.strip_prefix(path).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn has_hidden_component(rest: &str) -> bool {
    rest.contains("/_")
}

/// The size of the keys and values of an event.
fn event_bytes(event: &Event) -> usize {
    node_bytes(&event.node) + event.prev_node.as_ref().map_or(0, node_bytes)
}

/// The same without the value that it wrote. The previous value of a refresh counts, because it is a copy after a restart.
fn unshared_bytes(event: &Event) -> usize {
    event.node.key.len() + event.prev_node.as_ref().map_or(0, node_bytes)
}

fn node_bytes(node: &V2Node) -> usize {
    node.key.len() + node.value.as_ref().map_or(0, bytes::Bytes::len)
}

#[cfg(test)]
mod tests {
    use types::v2::Path;

    use super::*;

    fn sample_event(action: Action, key: &str, was_directory: bool, index: u64) -> Event {
        let node = V2Node { key: key.to_owned(), modified_index: index, ..V2Node::default() };
        let prev_node = Some(V2Node { dir: was_directory, ..node.clone() });
        Event { action, node, prev_node, index, refresh: false }
    }

    fn sample_watch(path: &str, recursive: bool) -> Watch {
        Watch { path: Path::clean(path), recursive, stream: false, since: None }
    }

    #[test]
    fn watch_matches_its_node_and_removal_of_an_ancestor() {
        let check = |path, recursive, action, key, was_directory, expect| {
            let event = sample_event(action, key, was_directory, 4);
            assert_eq!(
                matches_watch(&sample_watch(path, recursive), &event),
                expect,
                "{path} {recursive} {action:?} {key}"
            );
        };
        check("/a", false, Action::Set, "/a", false, true);
        check("/a", false, Action::Set, "/a/b", false, false);
        check("/a", true, Action::Set, "/a/b", false, true);
        check("/a", true, Action::Set, "/ab", false, false);
        check("/", true, Action::Set, "/a", false, true);
        check("/", false, Action::Set, "/a", false, false);
        check("/", true, Action::Set, "/_h", false, false);
        check("/", true, Action::Set, "/a/_h/b", false, false);
        check("/_h", true, Action::Set, "/_h/b", false, true);
        check("/_h", false, Action::Set, "/_h", false, true);
        check("/a/b/c", false, Action::Delete, "/a", true, true);
        check("/a/b/c", true, Action::Expire, "/a/b", true, true);
        check("/ab", false, Action::Delete, "/a", true, false);
        check("/a/b", false, Action::Delete, "/a", false, false);
        check("/a/b", false, Action::Update, "/a", true, false);
    }

    #[test]
    fn ancestor_paths_begin_at_the_root() {
        assert_eq!(ancestor_paths("/").collect::<Vec<_>>(), ["/"]);
        assert_eq!(ancestor_paths("/a").collect::<Vec<_>>(), ["/", "/a"]);
        assert_eq!(ancestor_paths("/a/bä/c").collect::<Vec<_>>(), ["/", "/a", "/a/bä", "/a/bä/c"]);
    }

    #[test]
    fn history_keeps_the_last_thousand_events() {
        let mut history = History::new(3);
        for index in 4..=1000 {
            history.push(Arc::new(sample_event(Action::Set, "/a", false, index)));
        }
        assert_eq!(history.oldest_index(), 1);
        history.push(Arc::new(sample_event(Action::Set, "/a", false, 1001)));
        assert_eq!((history.oldest_index(), history.events.len()), (2, 998));
        for index in 1002..=1500 {
            history.push(Arc::new(sample_event(Action::Set, "/a", false, index)));
        }
        assert_eq!((history.oldest_index(), history.events.len()), (501, 1000));
        let (found, next) = history.events_since(&sample_watch("/a", false), 700, 2);
        assert_eq!((found.iter().map(|event| event.index).collect::<Vec<_>>(), next), (vec![700, 701], 702));
        let (found, next) = history.events_since(&sample_watch("/b", true), 700, 2);
        assert_eq!((found.len(), next), (0, 1501));
        let (found, next) = history.events_since(&sample_watch("/a", true), 1600, 2);
        assert_eq!((found.len(), next), (0, 1600));
    }

    #[test]
    fn large_events_are_evicted_earlier() {
        let mut history = History::new(3);
        let value = bytes::Bytes::from(vec![0; HISTORY_BYTES_MAX / 4]);
        for index in 4..=20 {
            let mut event = sample_event(Action::Set, "/a", false, index);
            event.node.value = Some(value.clone());
            history.push(Arc::new(event));
        }
        assert_eq!((history.oldest_index(), history.events.len()), (18, 3));
    }
}

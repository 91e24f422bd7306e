//! Loads and validates the event history.
//!
//! The value that an event wrote to a file is stored elsewhere: with the next event of the file, in the tree, or next
//! to the events of the batch that removed the file with its directory.

use std::collections::BTreeMap;

use backend::{Direction, Family, Span, Store};
use bytes::Bytes;
use types::v2::{Event, Path};

use crate::INDEX_FIRST;
use crate::event_row::{self, END};
use crate::history::History;
use crate::keyspace::Keyspace;
use crate::load::{OpenError, damaged_row_error};
use crate::node::Content;
use crate::row::{self, Damage};

/// The events as read from disk, in order.
#[derive(Default)]
struct StoredEvents {
    /// Each row, with the index of its first event.
    rows: Vec<(u64, Vec<Event>)>,
    kept: BTreeMap<u64, Bytes>,
}

/// Loads the history, which must end at the keyspace's index. If the database was written by a version without history,
/// the history starts after the current index.
pub(crate) fn load_history(store: &Store, keyspace: &Keyspace) -> Result<History, OpenError> {
    let mut stored = read_stored_events(store)?;
    let index = keyspace.index();
    let mut history = match stored.rows.first() {
        Some(&(first, _)) if first > INDEX_FIRST + 1 => History::without_events_up_to_index(first - 1),
        None if index > INDEX_FIRST => History::without_events_up_to_index(index),
        _ => History::new(index),
    };
    let events = || stored.rows.iter().flat_map(|(_, events)| events);
    let is_torn = events().zip(events().skip(1)).any(|(one, next)| one.index + 1 != next.index);
    if is_torn || events().last().is_some_and(|last| last.index != index) {
        return Err(damaged_row_error(row::INDEX_KEY, Damage::Index));
    }
    stored.fill_event_values(keyspace)?;
    for (first, events) in stored.rows {
        history.restore_row(first, events);
    }
    for (index, value) in stored.kept {
        history.count_removed_value(index, value.len());
    }
    Ok(history)
}

fn read_stored_events(store: &Store) -> Result<StoredEvents, OpenError> {
    let mut stored = StoredEvents::default();
    let rows = Span { lower: None, upper: Some(END.to_vec()) };
    let mut cursor = store.scan(Family::V2, &rows, Direction::Forward);
    while let Some((key, bytes)) = cursor.row() {
        stored.add_row(key, bytes).map_err(|damage| damaged_row_error(key, damage))?;
        cursor.step();
    }
    cursor.finish()?;
    Ok(stored)
}

impl StoredEvents {
    fn add_row(&mut self, key: &[u8], row: &[u8]) -> Result<(), Damage> {
        let record = row::decode_events(key, row)?;
        let first = record.events.first().ok_or(Damage::Short)?.index;
        self.rows.push((first, record.events));
        self.kept.extend(record.kept);
        Ok(())
    }

    /// Fills in the values, from the last event to the first, so that the following event is already known.
    fn fill_event_values(&mut self, keyspace: &Keyspace) -> Result<(), OpenError> {
        let mut followed: BTreeMap<String, (u64, Bytes)> = BTreeMap::new();
        for event in self.rows.iter_mut().rev().flat_map(|(_, events)| events.iter_mut().rev()) {
            if event_row::node_is_file_after_event(event) && event.node.value.is_none() {
                let next = followed.get(&event.node.key).filter(|(index, _)| *index == event.index);
                let value = next.map(|(_, value)| value).or_else(|| self.kept.get(&event.index)).cloned();
                let value = value.or_else(|| event_value_from_tree(keyspace, event));
                let lost = || damaged_row_error(&event_row::key(event.index), Damage::Lost);
                event.node.value = Some(value.ok_or_else(lost)?);
            }
            if let Some(before) = &event.prev_node
                && let Some(value) = &before.value
            {
                followed.insert(event.node.key.clone(), (before.modified_index, value.clone()));
            }
        }
        Ok(())
    }
}

/// The value of the event's node in the tree, if no later event changed it.
fn event_value_from_tree(keyspace: &Keyspace, event: &Event) -> Option<Bytes> {
    let node = keyspace.find(&Path::clean(&event.node.key)).ok()?;
    match &node.content {
        Content::File(value) if node.modified_index == event.index => Some(value.clone()),
        _ => None,
    }
}

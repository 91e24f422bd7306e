//! The format of events on disk: one row for all events of a batch. docs/FORMATS.md specifies it byte by byte.
//!
//! A row contains the value of each file before an event, but not after it. The new value is stored elsewhere: in the
//! row of the node if no event followed, otherwise with the next event. A file that is removed with its directory has
//! no event of its own, so the batch that removes it stores its value next to the events.

use bytes::Bytes;
use integer_encoding::{VarInt as _, VarIntWriter as _};
use types::v2::{Action, Event, Node, Timestamp};

use crate::row::Damage;

/// Sorts before all rows of nodes, whose keys begin with a slash.
const KIND: u8 = 0;

/// The second byte of a key. A row with any other is refused as damaged.
const BATCH: u8 = 4;

/// The end of the rows of events.
pub(crate) const END: [u8; 1] = [KIND + 1];

const ACTION: u8 = 0b00111;
const REFRESH: u8 = 0b01000;
const REPLACES: u8 = 0b10000;

// Flags of a node.
const VALUE: u8 = 0b001;
const DIRECTORY: u8 = 0b010;
const EXPIRES: u8 = 0b100;

/// Actions by their numbers.
const ACTIONS: [Action; 7] = [
    Action::Set,
    Action::Create,
    Action::Update,
    Action::Delete,
    Action::Expire,
    Action::CompareAndSwap,
    Action::CompareAndDelete,
];

/// The index of an event and the value it wrote, for a file that was later removed without an event of its own.
pub(crate) type RemovedFileValue = (u64, Bytes);

/// A decoded row.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct EventBatch {
    /// The events, in order. Files still lack the value that the event wrote; see [`node_is_file_after_event`].
    pub(crate) events: Vec<Event>,
    /// See [`RemovedFileValue`].
    pub(crate) kept: Vec<RemovedFileValue>,
}

/// The key of the row whose first event has this index.
pub(crate) fn key(first: u64) -> [u8; 10] {
    let mut key = [0; 10];
    key[..2].copy_from_slice(&[KIND, BATCH]);
    key[2..].copy_from_slice(&first.to_be_bytes());
    key
}

/// The index of the first event in the row with this key.
pub(crate) fn decode_key(key: &[u8]) -> Result<u64, Damage> {
    match key {
        [KIND, BATCH, first @ ..] => first.try_into().map(u64::from_be_bytes).map_err(|_| Damage::Key),
        _ => Err(Damage::Key),
    }
}

/// Whether the event's node is a file after the event.
pub(crate) fn node_is_file_after_event(event: &Event) -> bool {
    !event.node.dir && !matches!(event.action, Action::Delete | Action::Expire | Action::CompareAndDelete)
}

/// Encodes consecutive events into a row without its checksum.
pub(crate) fn encode<'e>(events: impl Iterator<Item = &'e Event>, kept: &[RemovedFileValue]) -> Vec<u8> {
    let mut row = Vec::with_capacity(1024);
    put_varint(&mut row, kept.len() as u64);
    for (index, value) in kept {
        put_varint(&mut row, *index);
        put_length_prefixed(&mut row, value);
    }
    for event in events {
        put_event(&mut row, event);
    }
    row
}

/// Decodes a row without its checksum. Its first event has the index `first`.
pub(crate) fn decode(first: u64, row: &[u8]) -> Result<EventBatch, Damage> {
    let mut rest = RowReader(row);
    let (mut events, mut kept) = (Vec::new(), Vec::new());
    for _ in 0..rest.read_varint()? {
        kept.push((rest.read_varint()?, Bytes::copy_from_slice(rest.read_length_prefixed()?)));
    }
    while !rest.0.is_empty() {
        let index = first.checked_add(events.len() as u64).ok_or(Damage::Index)?;
        events.push(rest.read_event(index)?);
    }
    Ok(EventBatch { events, kept })
}

fn put_event(row: &mut Vec<u8>, event: &Event) {
    debug_assert_eq!(event.node.modified_index, event.index, "the event is the last change of its node");
    debug_assert_eq!(
        event.node.value.is_some(),
        node_is_file_after_event(event),
        "only files have a value, and all of them"
    );
    let action = ACTIONS.iter().position(|action| *action == event.action);
    let action = u8::try_from(action.expect("reads are not in the history")).expect("seven actions");
    let has = |is: bool, flag: u8| if is { flag } else { 0 };
    row.push(action | has(event.refresh, REFRESH) | has(event.prev_node.is_some(), REPLACES));
    put_length_prefixed(row, event.node.key.as_bytes());
    row.push(node_flags(&event.node) & !VALUE);
    put_varint(row, event.index.wrapping_sub(event.node.created_index));
    put_expiration(row, &event.node);
    if let Some(before) = &event.prev_node {
        row.push(node_flags(before));
        put_varint(row, event.index.wrapping_sub(before.modified_index));
        put_varint(row, before.modified_index.wrapping_sub(before.created_index));
        put_expiration(row, before);
        if let Some(value) = &before.value {
            put_length_prefixed(row, value);
        }
    }
}

fn node_flags(node: &Node) -> u8 {
    let has = |is: bool, flag: u8| if is { flag } else { 0 };
    has(node.value.is_some(), VALUE) | has(node.dir, DIRECTORY) | has(node.expiration.is_some(), EXPIRES)
}

fn put_expiration(row: &mut Vec<u8>, node: &Node) {
    if let Some(at) = node.expiration {
        row.extend_from_slice(&at.0.to_be_bytes());
        row.extend_from_slice(&node.ttl.to_be_bytes());
    }
}

fn put_length_prefixed(row: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(row, bytes.len() as u64);
    row.extend_from_slice(bytes);
}

fn put_varint(row: &mut Vec<u8>, number: u64) {
    row.write_varint(number).expect("a vector takes any bytes");
}

/// The unread rest of a row.
struct RowReader<'a>(&'a [u8]);

impl<'a> RowReader<'a> {
    fn read_u8(&mut self) -> Result<u8, Damage> {
        let (byte, rest) = self.0.split_first().ok_or(Damage::Short)?;
        self.0 = rest;
        Ok(*byte)
    }

    fn read_varint(&mut self) -> Result<u64, Damage> {
        let damage = if self.0.len() < u64::MAX.required_space() { Damage::Short } else { Damage::Flags };
        let (number, length) = u64::decode_var(self.0).ok_or(damage)?;
        self.0 = &self.0[length..];
        Ok(number)
    }

    fn read_length_prefixed(&mut self) -> Result<&'a [u8], Damage> {
        let length = usize::try_from(self.read_varint()?).map_err(|_| Damage::Short)?;
        let (bytes, rest) = self.0.split_at_checked(length).ok_or(Damage::Short)?;
        self.0 = rest;
        Ok(bytes)
    }

    fn read_i64(&mut self) -> Result<i64, Damage> {
        let (number, rest) = self.0.split_first_chunk::<8>().ok_or(Damage::Short)?;
        self.0 = rest;
        Ok(i64::from_be_bytes(*number))
    }

    fn read_event(&mut self, index: u64) -> Result<Event, Damage> {
        let what = self.read_u8()?;
        let action = *ACTIONS.get(usize::from(what & ACTION)).ok_or(Damage::Flags)?;
        if what & !(ACTION | REFRESH | REPLACES) != 0 {
            return Err(Damage::Flags);
        }
        let key = std::str::from_utf8(self.read_length_prefixed()?).map_err(|_| Damage::Key)?.to_owned();
        let flags = self.read_flags(DIRECTORY | EXPIRES)?;
        let mut node = Node { key, modified_index: index, ..Node::default() };
        node.created_index = self.read_relative_index(index)?;
        self.read_optional_fields(&mut node, flags)?;
        let mut prev_node = None;
        if what & REPLACES != 0 {
            let flags = self.read_flags(VALUE | DIRECTORY | EXPIRES)?;
            let mut before = Node { key: node.key.clone(), ..Node::default() };
            before.modified_index = self.read_relative_index(index)?;
            before.created_index = self.read_relative_index(before.modified_index)?;
            self.read_optional_fields(&mut before, flags)?;
            prev_node = Some(before);
        }
        Ok(Event { action, node, prev_node, index, refresh: what & REFRESH != 0 })
    }

    fn read_flags(&mut self, known: u8) -> Result<u8, Damage> {
        let flags = self.read_u8()?;
        if flags & !known == 0 { Ok(flags) } else { Err(Damage::Flags) }
    }

    fn read_relative_index(&mut self, index: u64) -> Result<u64, Damage> {
        index.checked_sub(self.read_varint()?).ok_or(Damage::Index)
    }

    fn read_optional_fields(&mut self, node: &mut Node, flags: u8) -> Result<(), Damage> {
        node.dir = flags & DIRECTORY != 0;
        if flags & EXPIRES != 0 {
            node.expiration = Some(Timestamp(self.read_i64()?));
            node.ttl = self.read_i64()?;
        }
        if flags & VALUE != 0 {
            node.value = Some(Bytes::copy_from_slice(self.read_length_prefixed()?));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_round_trip_without_their_new_values() {
        let mut events = Vec::new();
        for action in ACTIONS {
            for is_first in [true, false] {
                let index = 300 + events.len() as u64;
                let node = Node {
                    key: "/a/ä".to_owned(),
                    expiration: Some(Timestamp(-5)),
                    ttl: -1,
                    modified_index: index,
                    created_index: 4,
                    ..Node::default()
                };
                let before = Node {
                    value: Some("before".into()),
                    expiration: None,
                    modified_index: 200,
                    ttl: 0,
                    ..node.clone()
                };
                let prev_node = (!is_first).then_some(before);
                events.push(Event { action, node, prev_node, index, refresh: is_first });
            }
        }
        let kept = vec![(u64::MAX, Bytes::from("gone")), (7, Bytes::new())];
        let with_values = events.iter().cloned().map(|mut event| {
            event.node.value = node_is_file_after_event(&event).then(|| "after".into());
            event
        });
        let with_values: Vec<Event> = with_values.collect();
        let row = encode(with_values.iter(), &kept);
        assert!(!row.windows(5).any(|bytes| bytes == b"after"));
        assert_eq!(decode(300, &row), Ok(EventBatch { events: events.clone(), kept }));
        let cuts = (0..row.len()).filter_map(|length| decode(300, &row[..length]).ok());
        assert!(cuts.clone().count() <= events.len(), "only cuts between events are valid");
        cuts.for_each(|cut| assert_eq!(cut.events, events[..cut.events.len()]));
        assert_eq!(decode(3, &row), Err(Damage::Index));
    }

    #[test]
    fn event_row_adds_few_bytes_to_the_previous_value() {
        let node = Node {
            key: "/bench/k0000001".to_owned(),
            modified_index: 90_000,
            created_index: 8,
            ..Node::default()
        };
        let before = Node { value: Some(vec![b'v'; 256].into()), modified_index: 88_000, ..node.clone() };
        let node = Node { value: before.value.clone(), ..node };
        let event =
            Event { action: Action::Set, node, prev_node: Some(before), index: 90_000, refresh: false };
        assert_eq!(encode(std::iter::once(&event), &[]).len(), 1 + 29 + 256);
    }

    #[test]
    fn event_keys_sort_by_index_and_before_node_keys() {
        assert_eq!(key(0x102), [0, 4, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(decode_key(&key(77)), Ok(77));
        assert_eq!(decode_key(&key(77)[..9]), Err(Damage::Key));
        assert!(key(u64::MAX)[..] < END[..] && END[0] < b'/');
    }
}

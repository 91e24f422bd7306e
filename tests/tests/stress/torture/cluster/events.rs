//! Checks the events that a watcher received: they must match the filter, be ordered, unique and complete, and
//! contain the previous values.
//!
//! Only the clients write, and each write changes one of their keys. So every revision has events, and a watcher of
//! all keys that has none for a revision has missed something. The number of additional keys in the same transaction
//! is part of the value ([`parts`]), so that an incomplete revision is detected even if the outcome of the write is
//! unknown. A delete removes all of them.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

use super::history::{OpKind, Operation, Outcome};

/// The first revision with an event. An empty store is at revision 1.
const FIRST_REVISION: i64 = 2;

/// An event as received by a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WatchEvent {
    pub(crate) key: String,
    /// `None` for a delete.
    pub(crate) value: Option<String>,
    /// The revision.
    pub(crate) revision: i64,
    /// The revision that created the key, and its version; both are 0 for a delete.
    pub(crate) created: i64,
    pub(crate) version: i64,
    /// The previous value of the key and its revision.
    pub(crate) prev: Option<(String, i64)>,
}

impl WatchEvent {
    /// Converts a received event.
    pub(crate) fn from_proto(event: Event) -> anyhow::Result<Self> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let is_put = event.r#type == i32::from(EventType::Put);
        let pair = event.kv.context("an event without a key")?;
        Ok(Self {
            key: text(&pair.key),
            value: is_put.then(|| text(&pair.value)),
            revision: pair.mod_revision,
            created: pair.create_revision,
            version: pair.version,
            prev: event.prev_kv.map(|before| (text(&before.value), before.mod_revision)),
        })
    }
}

/// The state of a key: value, revision, create revision, version.
type KeyState = (String, i64, i64, i64);

/// The number of additional keys that are written with this value.
pub(crate) fn extra_txn_key_count(value: &str) -> usize {
    value.split_once('+').and_then(|(_, parts)| parts.parse().ok()).unwrap_or_default()
}

/// The name of an additional key that is written together with `key`.
pub(crate) fn extra_txn_key(key: &str, number: usize) -> String {
    format!("{key}/{number}")
}

/// Fails unless the events contain everything that happened up to `revision`, in order and exactly once.
pub(crate) fn check_watch_events(
    events: &[WatchEvent],
    revision: i64,
    operations: &[Operation],
) -> anyhow::Result<()> {
    let mut state: BTreeMap<&str, KeyState> = BTreeMap::new();
    let mut by_revision: BTreeMap<i64, &WatchEvent> = BTreeMap::new();
    for (expected, of_revision) in
        (FIRST_REVISION..).zip(events.chunk_by(|one, other| one.revision == other.revision))
    {
        let first = of_revision.first().context("a revision without events")?;
        ensure!(first.revision == expected, "revision {expected} is missing or repeated: {first:?}");
        let (actual, wanted) =
            (of_revision.iter().map(|event| event.key.clone()), expected_keys(first, &state));
        ensure!(
            actual.clone().eq(wanted.clone()),
            "expected {wanted:?}, got {:?}",
            actual.collect::<Vec<_>>()
        );
        for event in of_revision {
            ensure!(event.key.starts_with("key-"), "the event does not match the filter: {event:?}");
            ensure!(event.value == first.value, "{event:?} does not belong to {first:?}");
            check_event_follows_key_state(state.get(event.key.as_str()), event)?;
            match &event.value {
                Some(value) => {
                    state.insert(&event.key, (value.clone(), event.revision, event.created, event.version));
                }
                None => {
                    state.remove(event.key.as_str());
                }
            }
        }
        by_revision.insert(first.revision, first);
    }
    let last = events.last().map_or(FIRST_REVISION - 1, |event| event.revision);
    ensure!(last >= revision, "the events end at {last}, but the store is at {revision}");
    operations.iter().try_for_each(|operation| check_write_seen(&by_revision, operation))
}

/// All keys of a revision whose first event is `first`, in the order in which they were written.
fn expected_keys(first: &WatchEvent, state: &BTreeMap<&str, KeyState>) -> Vec<String> {
    let others: Vec<String> = if let Some(value) = &first.value {
        (0..extra_txn_key_count(value)).map(|number| extra_txn_key(&first.key, number)).collect()
    } else {
        let prefix = format!("{}/", first.key);
        state.keys().filter(|key| key.starts_with(&prefix)).map(|key| (*key).to_owned()).collect()
    };
    [first.key.clone()].into_iter().chain(others).collect()
}

/// Checks that an event matches the previous state of the key.
fn check_event_follows_key_state(state: Option<&KeyState>, event: &WatchEvent) -> anyhow::Result<()> {
    let before = state.map(|(value, at, _, _)| (value.clone(), *at));
    ensure!(event.prev == before, "the previous value should be {before:?}: {event:?}");
    if event.value.is_none() {
        ensure!(
            state.is_some() && event.version == 0 && event.created == 0,
            "nothing was removed: {event:?}"
        );
        return Ok(());
    }
    let (created, version) =
        state.map_or((event.revision, 1), |(_, _, created, version)| (*created, version + 1));
    ensure!(
        event.created == created && event.version == version,
        "expected create revision {created}, version {version}: {event:?}"
    );
    Ok(())
}

/// Checks that the watcher received an acknowledged write at its revision.
fn check_write_seen(events: &BTreeMap<i64, &WatchEvent>, operation: &Operation) -> anyhow::Result<()> {
    let Outcome::Written(at) = operation.outcome else { return Ok(()) };
    let value = match &operation.kind {
        OpKind::Put(value) | OpKind::Swap(_, value) => Some(value.as_str()),
        OpKind::Delete => None,
        OpKind::Get => return Ok(()),
    };
    let event = events.get(&at).with_context(|| format!("no event for {operation:?}"))?;
    let same = event.key == format!("key-{}", operation.key) && event.value.as_deref() == value;
    ensure!(same, "{event:?} does not match {operation:?}");
    Ok(())
}

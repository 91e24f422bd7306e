//! Creates many watches on several connections and streams, and checks every event.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::task::JoinSet;

use super::connection::{MessageHandler, ScenarioProgress, StreamConnection};
use crate::wire::duplex::{StreamCodec, StreamNumber};
use crate::wire::{WireError, protobuf as pb};
use crate::workload::monotonic_ns;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// Timeout for the creation of all watches.
const CREATE_TIMEOUT: Duration = Duration::from_mins(2);
/// Maximum number of requested watches per stream that are not created yet. clientv3 requests one after the other.
const PENDING_CREATES_MAX: usize = 1000;

/// The distribution of watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WatchDistribution {
    /// Number of connections.
    pub(super) connections: u64,
    /// Streams per connection.
    pub(super) streams: u64,
    /// Watches per stream.
    pub(super) watches: u64,
}

impl WatchDistribution {
    /// The total number of watches.
    pub(super) fn total_watches(self) -> u64 {
        self.connections * self.streams * self.watches
    }
}

/// A watch and the last event that it received.
struct WatchState {
    key: Vec<u8>,
    is_range: bool,
    last_revision: u64,
    last_key: Vec<u8>,
}

/// The watches of one connection.
struct WatchReceiver {
    progress: Rc<ScenarioProgress>,
    streams: Vec<Vec<WatchState>>,
    /// The number of requested and of created watches per stream.
    requested: Vec<usize>,
    created: Vec<usize>,
}

/// The key with this number, in the load generator's format with eight bytes.
pub(super) fn numbered_key(letter: char, number: u64) -> Vec<u8> {
    format!("{letter}{number:07}").into_bytes()
}

/// Connects, requests all watches, and waits until they are created. Watch number `n` watches key `n` modulo `keys`,
/// or all keys from `l` to `m` if `keys` is zero.
pub(super) async fn create_watches(
    authority: &str,
    layout: WatchDistribution,
    keys: u64,
    progress: &Rc<ScenarioProgress>,
    tasks: &mut JoinSet<()>,
) -> Result<()> {
    let mut number = 0;
    for _ in 0..layout.connections {
        let mut connection =
            StreamConnection::connect(authority, layout.streams as usize).await.context("a connection")?;
        let mut streams = Vec::new();
        for _ in 0..layout.streams {
            connection.codec.open_stream(WATCH);
            streams.push(
                (number..number + layout.watches).map(|number| WatchState::new(keys, number)).collect(),
            );
            number += layout.watches;
        }
        let receiver = WatchReceiver::new(progress, streams);
        connection.spawn(receiver, progress, tasks);
        // Let the task start to write before the next connection is opened.
        tokio::task::yield_now().await;
    }
    progress
        .wait_until("creating watches", CREATE_TIMEOUT, |progress| {
            progress.created.get() >= layout.total_watches()
        })
        .await
}

impl WatchState {
    fn new(keys: u64, number: u64) -> Self {
        let is_range = keys == 0;
        let key = if is_range { b"l".to_vec() } else { numbered_key('k', number % keys) };
        Self { key, is_range, last_revision: 0, last_key: Vec::new() }
    }

    /// The WatchRequest that creates it.
    fn encode_create_request(&self) -> Vec<u8> {
        let mut create = Vec::new();
        pb::put_bytes_field(&mut create, 1, &self.key);
        if self.is_range {
            pb::put_bytes_field(&mut create, 2, b"m");
        }
        let mut request = Vec::new();
        pb::put_bytes_field(&mut request, 1, &create);
        request
    }

    /// Checks that an event matches the watch and is in order: each one only once, and never after a later one.
    fn check_event(&mut self, key: &[u8], revision: u64) -> Result<(), WireError> {
        let fits = if self.is_range { key.starts_with(b"l") } else { key == self.key };
        // Events of one revision are ordered by key or operation, with each key only once.
        let fresh = revision > self.last_revision
            || (self.is_range && revision == self.last_revision && key != self.last_key);
        if !fits || !fresh {
            let text = format!(
                "an event of {} at revision {revision} after {} on a watch of {}",
                key.escape_ascii(),
                self.last_revision,
                self.key.escape_ascii()
            );
            return Err(WireError(text));
        }
        self.last_revision = revision;
        if self.is_range {
            self.last_key.clear();
            self.last_key.extend_from_slice(key);
        }
        Ok(())
    }
}

impl WatchReceiver {
    fn new(progress: &Rc<ScenarioProgress>, streams: Vec<Vec<WatchState>>) -> Self {
        let none = vec![0; streams.len()];
        Self { progress: Rc::clone(progress), streams, requested: none.clone(), created: none }
    }
}

impl MessageHandler for WatchReceiver {
    fn on_message(&mut self, stream: StreamNumber, message: &[u8]) -> Result<(), WireError> {
        let (mut id, mut created, mut canceled, mut events) = (0, false, false, 0);
        let watches = self.streams.get_mut(stream).ok_or_else(|| WireError("an unknown stream".into()))?;
        for (field, value) in pb::FieldIter::new(message) {
            match (field, value) {
                (2, pb::FieldValue::Number(number)) => id = number as usize,
                (3, pb::FieldValue::Number(number)) => created = number != 0,
                (4, pb::FieldValue::Number(number)) => canceled = number != 0,
                // Fields are in order, so the id is already known.
                (11, pb::FieldValue::Bytes(event)) => {
                    let watch =
                        watches.get_mut(id).ok_or_else(|| WireError(format!("an unknown watch {id}")))?;
                    self.progress.record_event(watch, event)?;
                    events += 1;
                }
                _ => {}
            }
        }
        if canceled {
            let reason = pb::length_delimited_fields(message, 6).next().unwrap_or_default();
            return Err(WireError(format!("watch {id} was canceled: {}", reason.escape_ascii())));
        }
        if created {
            self.created[stream] += 1;
            self.progress.created.set(self.progress.created.get() + 1);
        }
        if events > 0 {
            self.progress.record_event_message(events);
        }
        Ok(())
    }

    fn send_requests(&mut self, codec: &mut StreamCodec) {
        let counts = self.requested.iter_mut().zip(&self.created);
        for (stream, (watches, (requested, created))) in self.streams.iter().zip(counts).enumerate() {
            while *requested < watches.len() && *requested - created < PENDING_CREATES_MAX {
                codec.send(stream, &watches[*requested].encode_create_request());
                *requested += 1;
            }
        }
    }
}

impl ScenarioProgress {
    fn record_event(&self, watch: &mut WatchState, event: &[u8]) -> Result<(), WireError> {
        let pair = pb::length_delimited_fields(event, 2).next().unwrap_or_default();
        let (mut key, mut revision, mut value) = (&[][..], 0, &[][..]);
        for field in pb::FieldIter::new(pair) {
            match field {
                (1, pb::FieldValue::Bytes(bytes)) => key = bytes,
                (3, pb::FieldValue::Number(number)) => revision = number,
                (5, pb::FieldValue::Bytes(bytes)) => value = bytes,
                _ => {}
            }
        }
        watch.check_event(key, revision)?;
        if self.records_delays.get()
            && let Some(stamp) = value.first_chunk()
        {
            let delay = monotonic_ns().saturating_sub(u64::from_be_bytes(*stamp));
            self.delay_ns.borrow_mut().saturating_record(delay);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_event_response(key: &[u8], revision: u64) -> Vec<u8> {
        let (mut pair, mut event, mut message) = (Vec::new(), Vec::new(), Vec::new());
        pb::put_bytes_field(&mut pair, 1, key);
        pb::put_varint_field(&mut pair, 3, revision);
        pb::put_bytes_field(&mut event, 2, &pair);
        pb::put_varint_field(&mut message, 2, 1);
        pb::put_bytes_field(&mut message, 11, &event);
        message
    }

    #[test]
    fn duplicate_reordered_and_foreign_events_are_refused() {
        let check = |messages: &[(&[u8], u64)]| {
            let progress = ScenarioProgress::new();
            let streams = vec![vec![WatchState::new(2, 0), WatchState::new(2, 1)]];
            let mut receiver = WatchReceiver::new(&progress, streams);
            let received = messages.iter().try_for_each(|(key, revision)| {
                receiver.on_message(0, &encode_event_response(key, *revision))
            });
            received.map(|()| progress.events.get()).map_err(|WireError(text)| text)
        };
        assert_eq!(check(&[(b"k0000001", 5), (b"k0000001", 7)]), Ok(2));
        assert!(check(&[(b"k0000001", 5), (b"k0000001", 5)]).is_err(), "doubled");
        assert!(check(&[(b"k0000001", 5), (b"k0000001", 4)]).is_err(), "out of order");
        assert!(check(&[(b"k0000000", 5)]).is_err(), "another's");
    }
}

//! A naive model: all past events, and a check that each watch received the right ones.

use std::collections::BTreeMap;

use types::{Event, EventKind, KeyValue, Revision, WatchId, WatchSpec};
use watch::{Body, Reply};

/// All events in order, with previous values, and the current keys.
#[derive(Default)]
pub(crate) struct ModelHistory {
    pub(crate) events: Vec<Event>,
    pub(crate) keys: BTreeMap<Vec<u8>, KeyValue>,
    pub(crate) compacted: u64,
}

impl ModelHistory {
    pub(crate) fn put(&mut self, revision: u64, key: &[u8], value: &[u8]) {
        let prev = self.keys.get(key).cloned();
        let kv = KeyValue {
            key: key.to_vec().into(),
            value: value.to_vec().into(),
            create_revision: prev.as_ref().map_or(Revision(revision), |prev| prev.create_revision),
            mod_revision: Revision(revision),
            version: prev.as_ref().map_or(0, |prev| prev.version) + 1,
            lease: types::LeaseId::NONE,
        };
        self.keys.insert(key.to_vec(), kv.clone());
        self.push(Event { kind: EventKind::Put, kv, prev });
    }

    pub(crate) fn delete(&mut self, revision: u64, key: &[u8]) {
        let prev = self.keys.remove(key);
        let kv = KeyValue {
            key: key.to_vec().into(),
            value: bytes::Bytes::new(),
            create_revision: Revision(0),
            mod_revision: Revision(revision),
            version: 0,
            lease: types::LeaseId::NONE,
        };
        self.push(Event { kind: EventKind::Delete, kv, prev });
    }

    /// The previous value of an event is the one before its revision.
    fn push(&mut self, mut event: Event) {
        let revision =
            self.events.iter().rev().take_while(|earlier| earlier.kv.mod_revision == event.kv.mod_revision);
        if let Some(first) = revision.filter(|earlier| earlier.kv.key == event.kv.key).last()
            && event.prev.is_some()
        {
            event.prev.clone_from(&first.prev);
        }
        self.events.push(event);
    }
}

/// A requested watch and what it received.
pub(crate) struct ModelWatch {
    pub(crate) spec: WatchSpec,
    /// The revision at the time of the request.
    requested_at: u64,
    /// The first revision that it wants; known once it is created.
    start: Option<u64>,
    /// The position in `ModelHistory::events` up to which it has received everything it wants.
    position: usize,
    /// The revision of the last event that it has received.
    last: u64,
    ended: bool,
}

impl ModelWatch {
    fn matches_event(&self, event: &Event) -> bool {
        let is_wanted = match event.kind {
            EventKind::Put => !self.spec.without_puts,
            EventKind::Delete => !self.spec.without_deletes,
        };
        is_wanted
            && self.start.is_some_and(|start| event.kv.mod_revision.0 >= start)
            && self.spec.range.contains(&event.kv.key)
    }

    /// The next event that it should receive.
    fn next_expected_event<'p>(&mut self, model: &'p ModelHistory) -> Option<&'p Event> {
        while let Some(event) = model.events.get(self.position) {
            if self.matches_event(event) {
                return Some(event);
            }
            self.position += 1;
        }
        None
    }
}

/// All watches of one stream from the reader's point of view. `Created` replies arrive in the order of the requests.
#[derive(Default)]
pub(crate) struct StreamChecker {
    requested: std::collections::VecDeque<ModelWatch>,
    watches: BTreeMap<WatchId, ModelWatch>,
    pub(crate) counts: ReplyCounts,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct ReplyCounts {
    pub(crate) events: usize,
    pub(crate) compacted: usize,
    pub(crate) progress: usize,
}

impl StreamChecker {
    pub(crate) fn record_request(&mut self, spec: WatchSpec, revision: u64) {
        self.requested.push_back(ModelWatch {
            spec,
            requested_at: revision,
            start: None,
            position: 0,
            last: 0,
            ended: false,
        });
    }

    pub(crate) fn active_watch_ids(&self) -> Vec<WatchId> {
        self.watches.iter().filter(|(_, watch)| !watch.ended).map(|(id, _)| *id).collect()
    }

    pub(crate) fn check_reply(&mut self, reply: &Reply, model: &ModelHistory) {
        let Reply { id, revision, body } = reply;
        match body {
            Body::Created => {
                let mut watch = self.requested.pop_front().expect("a pending request");
                assert!(
                    revision.0 >= watch.requested_at,
                    "created at {revision}, asked at {}",
                    watch.requested_at
                );
                assert!(watch.spec.id.is_none_or(|chosen| chosen == *id));
                watch.start = Some(watch.spec.start.map_or(revision.0 + 1, |start| start.0));
                let before = self.watches.insert(*id, watch);
                assert!(before.is_none_or(|before| before.ended), "{id:?} already exists");
            }
            Body::Refused(why) => {
                let watch = self.requested.pop_front().expect("a pending request");
                let taken =
                    watch.spec.id.is_some_and(|id| self.watches.get(&id).is_some_and(|watch| !watch.ended));
                assert!(taken || watch.spec.range.is_empty(), "{why}");
            }
            Body::Canceled { compacted: None } => self.watch_mut(*id).ended = true,
            Body::Canceled { compacted: Some(compacted) } => {
                self.counts.compacted += 1;
                assert!(compacted.0 <= model.compacted);
                let watch = self.watch_mut(*id);
                let at = watch.next_expected_event(model).map_or(u64::MAX, |event| event.kv.mod_revision.0);
                let position = watch.start.unwrap_or(0).min(at);
                // The revision before has the previous values.
                let needed = position.saturating_sub(watch.spec.prev_kv.into());
                assert!(needed < compacted.0, "compacted at {compacted}, wants {at}");
                watch.ended = true;
            }
            Body::Events { events, .. } => {
                self.counts.events += events.len();
                let watch = self.watch_mut(*id);
                for event in events.iter() {
                    let expect = watch.next_expected_event(model).expect("no further event");
                    assert_same_event(&event.event, expect, watch.spec.prev_kv, model.compacted);
                    watch.position += 1;
                }
                let last = events.last().expect("not empty").event.kv.mod_revision;
                watch.last = last.0;
                assert!(*revision >= last);
                let next = watch.next_expected_event(model).map(|event| event.kv.mod_revision);
                assert!(next.is_none_or(|next| next > last), "the events of revision {last} were split");
            }
            Body::Progress => {
                self.counts.progress += 1;
                let all = self.watches.iter_mut().filter(|(of, _)| *id == WatchId::NONE || id == *of);
                for (id, watch) in all.filter(|(_, watch)| !watch.ended) {
                    let missing =
                        watch.next_expected_event(model).filter(|event| event.kv.mod_revision <= *revision);
                    assert!(missing.is_none(), "progress at {revision}, {id:?} did not receive {missing:?}");
                    let start = watch.start.unwrap_or_default();
                    assert!(revision.0 + 1 >= start, "progress at {revision}, {id:?} starts at {start}");
                    assert!(revision.0 >= watch.last, "progress at {revision}, {id:?} was at {}", watch.last);
                }
            }
        }
    }

    /// Whether a watch starts after the revision that follows `revision`.
    pub(crate) fn has_future_revision_watch(&self, revision: u64) -> bool {
        self.watches
            .values()
            .any(|watch| !watch.ended && watch.start.is_some_and(|start| start > revision + 1))
    }

    /// Checks that every watch has received everything, once nothing is in flight.
    pub(crate) fn check_all_events_received(&mut self, model: &ModelHistory) {
        assert!(self.requested.is_empty(), "a watch was asked for and never answered");
        for (id, watch) in self.watches.iter_mut().filter(|(_, watch)| !watch.ended) {
            assert_eq!(watch.next_expected_event(model), None, "{id:?} did not receive this event");
        }
    }

    fn watch_mut(&mut self, id: WatchId) -> &mut ModelWatch {
        let watch = self.watches.get_mut(&id).expect("a watch that was created");
        assert!(!watch.ended, "{id:?} was canceled before");
        watch
    }
}

fn assert_same_event(got: &Event, expect: &Event, prev_kv: bool, compacted: u64) {
    assert_eq!((got.kind, &got.kv), (expect.kind, &expect.kv));
    match (&got.prev, &expect.prev) {
        (None, Some(_)) if prev_kv => {
            assert!(expect.kv.mod_revision.0 <= compacted, "{expect:?} came without the previous value");
        }
        (None, _) => {}
        (got, expect) => assert!(prev_kv && got == expect, "previous value {expect:?}, received {got:?}"),
    }
}

//! The rules of a feed, without a member and without a connection.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use proto::etcdserverpb::{ResponseHeader, WatchResponse};
use proto::mvccpb::{Event, KeyValue};
use telemetry::Registry;

use super::entry::{EventBatch, FeedEntry};
use super::feed::{EndReason, FeedReadResult, FeedStats, ReadyQueue, Subscription, WatchFeed};

const MIB: usize = 1 << 20;

fn header(revision: i64) -> ResponseHeader {
    ResponseHeader { revision, ..ResponseHeader::default() }
}

/// A feed from `start` on, which a member has created at `revision`.
fn feed(start: i64, revision: i64) -> Arc<WatchFeed> {
    let totals = Arc::new(FeedStats::new(&Registry::default()));
    let feed = WatchFeed::new(1, Arc::default(), start, Vec::new(), &totals);
    assert!(feed.on_watch_created(start, header(revision)));
    feed
}

fn subscribe(feed: &Arc<WatchFeed>, from: i64) -> Option<Subscription> {
    feed.subscribe(from, &Arc::default(), 0)
}

fn push(feed: &WatchFeed, mod_revision: i64, bytes: usize) {
    let kv = KeyValue { mod_revision, value: vec![0; bytes].into(), ..KeyValue::default() };
    let events = vec![Event { kv: Some(kv), ..Event::default() }];
    let batch = EventBatch::new(&WatchResponse { events, ..WatchResponse::default() });
    feed.push(FeedEntry::Events(batch), header(mod_revision));
}

/// The revisions that a reader gets, and why it gets no more.
fn read_all(reader: &Subscription, next: i64) -> (Vec<i64>, &'static str) {
    let mut revisions = Vec::new();
    loop {
        match reader.read(next) {
            FeedReadResult::Entry(entry, _) => {
                if let FeedEntry::Events(batch) = &*entry {
                    revisions.push(batch.last_revision());
                }
            }
            FeedReadResult::Idle { .. } => return (revisions, "idle"),
            FeedReadResult::Resubscribe => return (revisions, "resubscribe"),
            FeedReadResult::End(_) => return (revisions, "end"),
        }
    }
}

#[test]
fn reader_joins_only_a_feed_that_has_not_passed_its_revision() {
    let feed = feed(0, 10);
    let first = subscribe(&feed, 0).expect("from now on");
    push(&feed, 11, 1);
    assert_eq!([0, 11, 12, 13].map(|from| subscribe(&feed, from).is_some()), [true, false, true, true]);
    let second = subscribe(&feed, 12).expect("it fits");
    push(&feed, 12, 1);
    assert_eq!((read_all(&first, 11), read_all(&second, 12)), ((vec![11, 12], "idle"), (vec![12], "idle")));
}

#[test]
fn watch_from_now_on_is_not_continued_across_a_gap() {
    assert_eq!(
        [9, 10, 11].map(|revision| feed(0, 10).on_watch_created(0, header(revision))),
        [true, true, false]
    );
}

#[test]
fn slow_reader_falls_out_of_the_log_and_pauses_nobody() {
    let feed = feed(0, 0);
    let [fast, slow] = [(); 2].map(|()| subscribe(&feed, 0).expect("from now on"));
    for revision in 1..=17 {
        push(&feed, revision, MIB);
        assert_eq!(read_all(&fast, revision), (vec![revision], "idle"));
        assert!(!feed.can_pause_source());
    }
    assert_eq!(read_all(&slow, 1), (vec![], "resubscribe"));
}

#[test]
fn feed_pauses_and_keeps_what_no_reader_has_read() {
    let feed = feed(0, 0);
    let reader = subscribe(&feed, 0).expect("from now on");
    (1..=17).for_each(|revision| push(&feed, revision, MIB));
    assert!(feed.can_pause_source() && subscribe(&feed, 0).is_none());
    assert_eq!(read_all(&reader, 1), ((1..=17).collect(), "idle"));
    assert!(!feed.can_pause_source());
}

#[test]
fn reader_does_not_wait_for_a_history_that_only_others_need() {
    let feed = feed(1, 100);
    let [old, recent] = [1, 90].map(|from| subscribe(&feed, from).expect("it fits"));
    push(&feed, 1, 2 * MIB);
    assert_eq!((read_all(&old, 1), read_all(&recent, 90)), ((vec![1], "idle"), (vec![], "resubscribe")));
}

#[test]
fn compaction_ends_only_readers_that_need_the_revision_of_the_feed() {
    let feed = feed(5, 100);
    let [old, recent] = [5, 90].map(|from| subscribe(&feed, from).expect("it fits"));
    feed.finish(EndReason::Canceled(WatchResponse { compact_revision: 50, ..WatchResponse::default() }));
    assert_eq!((read_all(&old, 5).1, read_all(&recent, 90).1), ("end", "resubscribe"));
    assert!(subscribe(&feed, 0).is_none());
}

#[test]
fn idle_reader_is_notified_once_for_many_entries() {
    let (feed, queue) = (feed(0, 0), Arc::<ReadyQueue>::default());
    let reader = feed.subscribe(0, &queue, 7).expect("from now on");
    assert_eq!(read_all(&reader, 1), (vec![], "idle"));
    (1..=3).for_each(|revision| push(&feed, revision, 1));
    let mut ready = VecDeque::new();
    queue.take(&mut ready, Waker::noop());
    assert_eq!(ready, [7]);
}

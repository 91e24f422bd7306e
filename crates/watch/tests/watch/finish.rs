//! Which watches get a last progress reply when their member stops.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use backend::{Options, Store};
use mvcc::Mvcc;
use types::{Key, KeyRange, LeaseId, Put, Revision, WatchSpec};
use watch::{Body, CloseReason, Hub, Limits, Outbox, StreamId, TakeResult};

const STREAM: StreamId = StreamId(1);

/// The replies to a watch of `watched`, without that to its creation. The keys a to e are written at the revisions 2 to 6, and the
/// history is compacted at 4.
fn last_replies(watched: &'static str, adjust: fn(&mut WatchSpec), allows_unrequested: bool) -> String {
    let key = |key: &'static str| Key::new(key.into()).expect("not empty");
    let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("opens"));
    let mvcc = Arc::new(Mvcc::open(Arc::clone(&store)).expect("opens"));
    let (mut hub, outbox) = (Hub::new(Arc::clone(&mvcc), Limits::default()), Arc::<Outbox>::default());
    hub.open(STREAM, Arc::clone(&outbox), false);
    let range = KeyRange::from_wire(key(watched), "".into());
    let mut spec = WatchSpec { range, prev_kv: false, ..crate::retention::spec(None) };
    adjust(&mut spec);
    hub.create(STREAM, &spec, Instant::now());
    let (mut writer, mut batch) = (mvcc.begin_write(), store.batch());
    for key in ["a", "b", "c", "d", "e"].map(key) {
        let (value, lease) = ("v".into(), LeaseId::NONE);
        let put = Put { key, value, lease, prev_kv: false, ignore_value: false, ignore_lease: false };
        writer.put(&put).expect("written");
    }
    writer.compact(4).expect("compacted");
    writer.stage(&mut batch);
    store.write(batch).expect("written");
    hub.apply(writer.publish()).expect("delivered");
    hub.finish(STREAM, allows_unrequested);

    let (mut context, mut replies) = (Context::from_waker(Waker::noop()), VecDeque::new());
    assert!(outbox.poll_take(&mut context, &mut replies).is_ready());
    let end = outbox.poll_take(&mut context, &mut VecDeque::new());
    assert_eq!(end, Poll::Ready(TakeResult::Ended(CloseReason::Stopped)));
    assert!(replies.iter().all(|reply| reply.id.0 == 0));
    let described = replies.iter().skip(1).map(|reply| match reply.body {
        Body::Progress => format!("progress {}", reply.revision.0),
        _ => format!("events {}", reply.revision.0),
    });
    described.collect::<Vec<_>>().join(", ")
}

#[test]
fn only_watch_that_would_resume_at_a_compacted_revision_gets_unrequested_progress() {
    assert_eq!(last_replies("quiet", |_| {}, true), "progress 6");
    assert_eq!(last_replies("a", |_| {}, true), "events 2, progress 6");
    assert_eq!(last_replies("b", |_| {}, true), "events 3");
    assert_eq!(last_replies("quiet", |_| {}, false), "");
}

#[test]
fn watch_with_notifications_gets_progress_unless_it_has_the_last_event() {
    assert_eq!(last_replies("b", |spec| spec.progress_notify = true, false), "events 3, progress 6");
    assert_eq!(last_replies("e", |spec| spec.progress_notify = true, false), "events 6");
}

#[test]
fn lagging_and_future_watches_get_no_progress() {
    assert_eq!(
        last_replies("a", |spec| (spec.start, spec.progress_notify) = (Some(Revision(1)), true), true),
        ""
    );
    assert_eq!(
        last_replies("a", |spec| (spec.start, spec.progress_notify) = (Some(Revision(9)), true), true),
        ""
    );
}

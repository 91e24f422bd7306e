//! Tests watches on a whole member: which events they get, slow readers, progress, and how streams end.

use api::{WatchBody, WatchReply, WatchStream};
use types::{RangeEnd, WatchId, WatchSpec};

use super::*;

pub(super) fn watch_spec(range: KeyRange, start: Option<u64>) -> WatchSpec {
    WatchSpec {
        range,
        start: start.map(Revision),
        progress_notify: false,
        without_puts: false,
        without_deletes: false,
        prev_kv: true,
        fragment: false,
        id: None,
    }
}

pub(super) async fn next_reply(stream: &mut dyn WatchStream) -> WatchReply {
    let reply = tokio::time::timeout(Duration::from_secs(20), stream.next()).await;
    reply.expect("a reply within 20 s").expect("the stream is open")
}

/// Events as `key=value@revision`, with the previous value.
fn format_events(reply: &WatchReply) -> Vec<String> {
    let WatchBody::Events { events, .. } = &reply.body else { panic!("no events: {reply:?}") };
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let shown = |event: &std::sync::Arc<types::SharedEvent>| {
        let types::Event { kv, prev, .. } = &event.event;
        let prev = prev.as_ref().map_or_else(String::new, |prev| format!(" was {}", text(&prev.value)));
        format!("{}={}@{}{prev}", text(&kv.key), text(&kv.value), kv.mod_revision)
    };
    events.iter().map(shown).collect()
}

#[tokio::test]
async fn watch_sees_only_events_after_its_creation() {
    let member = TestDisks::new().start_member(&single_member_config()).await;
    let mut stream = member.watch(Caller::PUBLIC, true).expect("opened");
    for round in 0..50 {
        let before = member
            .put(Caller::PUBLIC, put_request("a", format!("{round}")))
            .await
            .expect("written")
            .header
            .revision;
        stream.create(watch_spec(KeyRange::single(static_key("a")), None));
        let created = next_reply(&mut *stream).await;
        assert!(matches!(created.body, WatchBody::Created), "{created:?}");
        assert_eq!((created.header.revision, created.id), (before, WatchId(round)));
        let after = member
            .put(Caller::PUBLIC, put_request("a", format!("{round}+")))
            .await
            .expect("written")
            .header
            .revision;
        let reply = next_reply(&mut *stream).await;
        assert_eq!(format_events(&reply), [format!("a={round}+@{after} was {round}")]);
        assert_eq!(reply.header.revision, after);
        stream.progress();
        let progress = next_reply(&mut *stream).await;
        assert!(matches!(progress.body, WatchBody::Progress), "{progress:?}");
        assert_eq!((progress.header.revision, progress.id), (after, WatchId::NONE));
        stream.cancel(WatchId(round));
        let canceled = next_reply(&mut *stream).await;
        assert!(matches!(canceled.body, WatchBody::Canceled { compacted: None, .. }), "{canceled:?}");
    }
    member.stop();
    let ended = tokio::time::timeout(Duration::from_secs(20), stream.next()).await.expect("ends");
    assert_eq!(ended.err(), Some(ApiError::Stopped));
    assert_eq!(member.watch(Caller::PUBLIC, false).err(), Some(ApiError::Stopped));
}

#[tokio::test]
async fn invalid_watches_are_refused_as_in_etcd() {
    let member = TestDisks::new().start_member(&single_member_config()).await;
    for value in ["1", "2", "3"] {
        member.put(Caller::PUBLIC, put_request("a", value)).await.expect("written");
    }
    member.compact(Caller::PUBLIC, Compact { revision: 3, physical: true }).await.expect("compacted");
    let mut stream = member.watch(Caller::PUBLIC, false).expect("opened");
    for compacted_start in [0, 1, 2] {
        stream.create(watch_spec(KeyRange::single(static_key("a")), Some(compacted_start)));
        assert!(matches!(next_reply(&mut *stream).await.body, WatchBody::Created));
        let canceled = next_reply(&mut *stream).await;
        let WatchBody::Canceled { compacted, reason } = canceled.body else { panic!("{canceled:?}") };
        assert_eq!((compacted, reason.as_str(), canceled.header.revision.0), (Some(Revision(3)), "", 0));
    }
    // Watching from the compacted revision works, but the value that it replaced is unknown.
    stream.create(WatchSpec { id: Some(WatchId(7)), ..watch_spec(KeyRange::all(), Some(3)) });
    assert!(matches!(next_reply(&mut *stream).await.body, WatchBody::Created));
    assert_eq!(format_events(&next_reply(&mut *stream).await), ["a=2@3", "a=3@4 was 2"]);
    let empty = KeyRange { start: "b".into(), end: RangeEnd::Before("a".into()) };
    for (spec, expect) in [
        (watch_spec(empty, None), "mvcc: watcher range is empty"),
        (
            WatchSpec { id: Some(WatchId(7)), ..watch_spec(KeyRange::all(), None) },
            "mvcc: duplicate watch ID provided on the WatchStream",
        ),
    ] {
        stream.create(spec);
        let refused = next_reply(&mut *stream).await;
        let WatchBody::Refused { reason } = refused.body else { panic!("{refused:?}") };
        assert_eq!((reason.as_str(), refused.id, refused.header.revision.0), (expect, WatchId::NONE, 4));
    }
}

#[tokio::test]
async fn slow_watcher_catches_up_without_blocking_others() {
    const WRITES: u64 = 3_000;
    let member = TestDisks::new().start_member(&single_member_config()).await;
    let mut slow = member.watch(Caller::PUBLIC, false).expect("opened");
    let mut fast = member.watch(Caller::PUBLIC, false).expect("opened");
    for stream in [&mut slow, &mut fast] {
        stream.create(watch_spec(KeyRange::all(), None));
        assert!(matches!(next_reply(&mut **stream).await.body, WatchBody::Created));
    }
    let writer = Arc::clone(&member);
    let writing = tokio::spawn(async move {
        for number in 0..WRITES {
            let value = vec![b'0' + (number % 10) as u8; 4096];
            writer
                .put(Caller::PUBLIC, put_request(["a", "b", "c"][(number % 3) as usize], value))
                .await
                .expect("written");
        }
    });
    let follow = async |stream: &mut dyn WatchStream| {
        let mut expect = 2;
        while expect < 2 + WRITES {
            let reply = next_reply(stream).await;
            let WatchBody::Events { events, .. } = &reply.body else { panic!("no events: {reply:?}") };
            for event in events.iter() {
                assert_eq!(event.event.kv.mod_revision.0, expect);
                let replaced = event.event.prev.as_ref().map_or(0, |prev| prev.mod_revision.0);
                assert_eq!(replaced, if expect < 5 { 0 } else { expect - 3 });
                expect += 1;
            }
        }
    };
    follow(&mut *fast).await;
    writing.await.expect("written");
    let metrics = member.metrics();
    assert!(metrics.contains("etcd_debugging_mvcc_slow_watcher_total 1\n"), "the slow one lags: {metrics}");
    slow.progress();
    follow(&mut *slow).await;
    let progress = next_reply(&mut *slow).await;
    assert!(matches!(progress.body, WatchBody::Progress) && progress.header.revision.0 == 1 + WRITES);
    // It has caught up again.
    member.put(Caller::PUBLIC, put_request("a", "last")).await.expect("written");
    assert_eq!(format_events(&next_reply(&mut *slow).await).len(), 1);
}

#[tokio::test]
async fn watches_created_during_writes_miss_no_event() {
    const WATCHES: usize = 300;
    let member = TestDisks::new().start_member(&single_member_config()).await;
    let writer = Arc::clone(&member);
    let writing = tokio::spawn(async move {
        for number in 0..2_000 {
            writer.put(Caller::PUBLIC, put_request("a", format!("{number}"))).await.expect("written");
        }
    });
    let mut stream = member.watch(Caller::PUBLIC, false).expect("opened");
    let mut expect = std::collections::BTreeMap::new();
    let mut requested = std::collections::VecDeque::new();
    while expect.len() < WATCHES || expect.values().any(|next| *next < 2_002) {
        if expect.len() + requested.len() < WATCHES {
            let revision = member.header().revision;
            let start = (expect.len() % 3 > 0).then_some(1 + revision.0 / (1 + expect.len() as u64 % 2));
            stream.create(watch_spec(KeyRange::single(static_key("a")), start));
            requested.push_back(start);
        }
        let reply = next_reply(&mut *stream).await;
        match &reply.body {
            WatchBody::Created => {
                let start = requested.pop_front().expect("asked").unwrap_or(reply.header.revision.0 + 1);
                expect.insert(reply.id, start.max(2));
            }
            WatchBody::Events { events, .. } => {
                let next = expect.get_mut(&reply.id).expect("created");
                for event in events.iter() {
                    assert_eq!(event.event.kv.mod_revision.0, *next, "watch {:?}", reply.id);
                    *next += 1;
                }
            }
            other => panic!("{other:?}"),
        }
    }
    writing.await.expect("written");
}

#[tokio::test]
async fn idle_watch_gets_progress_notification() {
    let mut config = single_member_config();
    config.api.watch_progress_notify_interval = Duration::from_millis(100);
    let member = TestDisks::new().start_member(&config).await;
    let mut stream = member.watch(Caller::PUBLIC, false).expect("opened");
    stream.create(WatchSpec { progress_notify: true, ..watch_spec(KeyRange::single(static_key("a")), None) });
    assert!(matches!(next_reply(&mut *stream).await.body, WatchBody::Created));
    let revision = member.put(Caller::PUBLIC, put_request("b", "1")).await.expect("written").header.revision;
    let progress = loop {
        let progress = next_reply(&mut *stream).await;
        assert!(matches!(progress.body, WatchBody::Progress), "{progress:?}");
        if progress.header.revision >= revision {
            break progress;
        }
    };
    assert_eq!((progress.header.revision, progress.id), (revision, WatchId(0)));
}

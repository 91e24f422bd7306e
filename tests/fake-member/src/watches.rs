//! The fake member's watches. Each creation is answered; the test provides all other responses.
//!
//! A watch of the key `event` immediately gets two events.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use api::{ApiError, WatchBody, WatchReply, WatchStream};
use bytes::Bytes;
use tokio::sync::mpsc;
use types::{Event, EventKind, KeyValue, LeaseId, Revision, SharedEvent, WatchId, WatchSpec};

use crate::{FakeMember, HEADER};

/// The responses that the test provides for a stream.
pub type ReplyReceiver = mpsc::Receiver<Result<WatchReply, ApiError>>;

/// The watches of one stream.
pub(crate) struct FakeWatches {
    fake: Arc<FakeMember>,
    injected: Option<ReplyReceiver>,
    replies: VecDeque<WatchReply>,
    ids: Vec<WatchId>,
}

impl FakeWatches {
    pub(crate) fn new(fake: Arc<FakeMember>, injected: Option<ReplyReceiver>) -> Self {
        fake.streams.fetch_add(1, Ordering::Relaxed);
        Self { fake, injected, replies: VecDeque::new(), ids: Vec::new() }
    }

    fn queue_reply(&mut self, id: WatchId, body: WatchBody) {
        self.replies.push_back(WatchReply { header: HEADER, id, body });
    }
}

impl Drop for FakeWatches {
    fn drop(&mut self) {
        self.fake.streams.fetch_sub(1, Ordering::Relaxed);
    }
}

impl WatchStream for FakeWatches {
    fn create(&mut self, spec: WatchSpec) {
        self.fake.record_call(format_args!(
            "watch {:?} start={:?} id={:?} flags={}{}{}{}{}",
            spec.range,
            spec.start.map(|start| start.0),
            spec.id.map(|id| id.0),
            u8::from(spec.progress_notify),
            u8::from(spec.without_puts),
            u8::from(spec.without_deletes),
            u8::from(spec.prev_kv),
            u8::from(spec.fragment),
        ));
        if spec.range.is_empty() {
            let reason = "mvcc: watcher range is empty".to_owned();
            return self.queue_reply(WatchId::NONE, WatchBody::Refused { reason });
        }
        let id = spec.id.unwrap_or(WatchId(self.ids.len() as i64));
        self.ids.push(id);
        self.queue_reply(id, WatchBody::Created);
        if spec.start == Some(Revision::FIRST) {
            let compacted = Some(Revision(5));
            self.queue_reply(id, WatchBody::Canceled { compacted, reason: String::new() });
        } else if spec.range.start == "event" {
            let events = vec![put_event(b"event", 3, Bytes::from_static(b"bar")), delete_event(b"event", 4)];
            self.queue_reply(id, WatchBody::Events { events: events.into(), fragment: spec.fragment });
        }
    }

    fn cancel(&mut self, id: WatchId) {
        self.fake.record_call(format_args!("cancel {}", id.0));
        if self.ids.contains(&id) {
            self.queue_reply(id, WatchBody::Canceled { compacted: None, reason: String::new() });
        }
    }

    fn progress(&mut self) {
        self.fake.record_call(format_args!("progress"));
        self.queue_reply(WatchId::NONE, WatchBody::Progress);
    }

    fn next_buffered(&mut self) -> Option<WatchReply> {
        self.replies.pop_front()
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchReply, ApiError>> {
        if let Some(reply) = self.replies.pop_front() {
            return Poll::Ready(Ok(reply));
        }
        match &mut self.injected {
            Some(feed) => feed.poll_recv(context).map(|fed| fed.unwrap_or(Err(ApiError::NoLeader))),
            None => Poll::Pending,
        }
    }
}

/// The event for a put.
pub fn put_event(key: &'static [u8], revision: u64, value: Bytes) -> Arc<SharedEvent> {
    let kv = KeyValue {
        key: Bytes::from_static(key),
        value,
        create_revision: Revision(2),
        mod_revision: Revision(revision),
        version: 3,
        lease: LeaseId(7),
    };
    Arc::new(SharedEvent { event: Event { kind: EventKind::Put, kv, prev: None }, wire: OnceLock::new() })
}

fn delete_event(key: &'static [u8], revision: u64) -> Arc<SharedEvent> {
    let kv = KeyValue {
        key: Bytes::from_static(key),
        value: Bytes::new(),
        create_revision: Revision(0),
        mod_revision: Revision(revision),
        version: 0,
        lease: LeaseId(0),
    };
    let prev = Some(KeyValue { value: Bytes::from_static(b"bar"), version: 3, ..kv.clone() });
    Arc::new(SharedEvent { event: Event { kind: EventKind::Delete, kv, prev }, wire: OnceLock::new() })
}

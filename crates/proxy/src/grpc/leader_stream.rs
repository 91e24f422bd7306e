//! Lets a member decide how long an election may take, because only it knows its election timeout.
//!
//! A member ends a stream that requires a leader after three election timeouts without one. The streams of watches must outlast
//! that, so the proxy has one more stream at each member, which has no watches.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tokio::task::JoinHandle;

use crate::body;
use crate::grpc::pool::Pool;
use crate::grpc::upstream::{self, HAS_LEADER, Upstream};
use crate::members::{Health, Member};

/// It is closed when its last user drops it.
pub(super) struct LeaderStream(JoinHandle<()>);

impl LeaderStream {
    /// The open streams, and a new one for each healthy member without one. A member refuses that while it has no leader.
    pub(super) fn share_all(upstream: &Arc<Upstream>) -> Vec<Arc<Self>> {
        let share = |member: Arc<Member<Pool>>| {
            let mut shared = member.connections.leader_stream.lock();
            let open = shared.upgrade().filter(|stream| stream.is_open());
            if open.is_some() || member.health() > Health::Slow {
                return open;
            }
            let stream =
                Arc::new(Self(tokio::spawn(wait_for_end(Arc::clone(upstream), Arc::clone(&member)))));
            *shared = Arc::downgrade(&stream);
            Some(stream)
        };
        upstream.members.listed().into_iter().filter_map(share).collect()
    }

    pub(super) fn is_open_at(member: &Member<Pool>) -> bool {
        member.connections.leader_stream.lock().upgrade().is_some_and(|stream| stream.is_open())
    }

    fn is_open(&self) -> bool {
        !self.0.is_finished()
    }
}

impl Drop for LeaderStream {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn wait_for_end(upstream: Arc<Upstream>, member: Arc<Member<Pool>>) {
    let method = upstream::find_method("/etcdserverpb.Watch/Watch").expect("it is in the .proto files");
    let mut headers = HeaderMap::new();
    headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
    // The body of the request ends with this task.
    let (_requests, none) = tokio::sync::mpsc::channel::<Result<Frame<Bytes>, Infallible>>(1);
    let body = body::into_boxed_body(StreamBody::new(tokio_stream::wrappers::ReceiverStream::new(none)));
    if let Ok(mut response) = Box::pin(upstream.open_stream(&member, method, headers, body)).await {
        while let Some(Ok(_)) = response.frame().await {}
    }
}

//! The responses of a watch stream. The request types are in `types`.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use types::{Revision, SharedEvent, WatchId, WatchSpec};

use crate::{ApiError, Header};

/// One response of a watch stream.
#[derive(Clone, Debug)]
pub struct WatchReply {
    /// The header. For a progress response, all events up to its revision have been sent.
    pub header: Header,
    /// The watch; [`WatchId::NONE`] if the response concerns all watches or none.
    pub id: WatchId,
    /// The content.
    pub body: WatchBody,
}

/// The content of a [`WatchReply`].
#[derive(Clone, Debug)]
pub enum WatchBody {
    /// The watch was created. All later responses with its id belong to it.
    Created,
    /// The watch could not be created. In etcd, this is a response with both `created` and `canceled`.
    Refused {
        /// The reason, in etcd's words.
        reason: String,
    },
    /// The watch has ended. No more responses with its id follow.
    Canceled {
        /// The oldest available revision, if the watch needed compacted history.
        compacted: Option<Revision>,
        /// The reason, in etcd's words; empty if the client canceled the watch.
        reason: String,
    },
    /// Events in order. All events of a revision are in the same response.
    Events {
        /// The events; never empty, unless [`WatchStream::allow_stored_events`] was called.
        events: Arc<[Arc<SharedEvent>]>,
        /// Whether the watch allows the response to be split into fragments.
        fragment: bool,
    },
    /// All events up to the revision in the header have been sent.
    Progress,
}

/// The events of one revision that are too large to hold at once. There may be none.
#[async_trait::async_trait]
pub trait StoredEvents: Send {
    /// The next events, or `None` after the last. An error must end the stream.
    async fn next(&mut self) -> Result<Option<Arc<[Arc<SharedEvent>]>>, ApiError>;

    /// Starts again with the first event.
    fn rewind(&mut self);
}

/// All watches of one stream. Dropping it ends them.
pub trait WatchStream: Send {
    /// Creates a watch. The response comes from [`WatchStream::poll_next`].
    fn create(&mut self, spec: WatchSpec);

    /// Cancels a watch. The response comes from [`WatchStream::poll_next`]; there is none for an unknown watch.
    fn cancel(&mut self, id: WatchId);

    /// Requests one progress response for all watches, which is sent as soon as it is true for all of them.
    fn progress(&mut self);

    /// Makes the stream end behind its waiting responses, and a last progress response for the watches that need one in order to
    /// be resumed. Without `allows_unrequested`, only watches with notifications get it. Returns `false` if that is not supported.
    fn finish(&mut self, _allows_unrequested: bool) -> bool {
        false
    }

    /// The next response. An error ends the stream.
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchReply, ApiError>>;

    /// Another response that was received together with the last one from [`WatchStream::poll_next`]. This is cheaper
    /// than polling again. Must be called directly after that, without awaiting anything in between.
    fn next_buffered(&mut self) -> Option<WatchReply> {
        None
    }

    /// Allows responses whose events have to be read through [`WatchStream::take_stored_events`].
    fn allow_stored_events(&mut self) {}

    /// The events of the last response, if that does not have them.
    fn take_stored_events(&mut self) -> Option<Box<dyn StoredEvents>> {
        None
    }

    /// A function to call with `true` when the caller begins to wait for its client to take events, and with `false` afterwards.
    fn backpressure_listener(&self) -> Option<Box<dyn Fn(bool) + Send + Sync>> {
        None
    }
}

impl dyn WatchStream + '_ {
    /// Waits for the next response. Cancel safe: no response is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<WatchReply, ApiError> {
        poll_fn(|context| self.poll_next(context)).await
    }
}

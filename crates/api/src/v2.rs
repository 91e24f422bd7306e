//! Responses and watches of the v2 keyspace, with the values that their HTTP headers need.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use types::{Index, Term, v2};

/// A response from the v2 keyspace, with the values for its headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Reply {
    /// The event or the error.
    pub result: Result<Arc<v2::Event>, v2::V2Error>,
    /// `X-Raft-Index`: the last committed index.
    pub raft_index: Index,
    /// `X-Raft-Term`.
    pub raft_term: Term,
}

/// The TTL of a v2 write, relative as sent by the client. The member's clock makes it absolute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum V2Ttl {
    /// The node does not expire.
    #[default]
    Never,
    /// The node expires after this many seconds.
    Seconds(u64),
}

/// An event for any number of watches. Its encoded form is created only once.
#[derive(Debug)]
pub struct V2SharedEvent {
    /// The event.
    pub event: Arc<v2::Event>,
    /// The encoded event, stored here by the first watch that needs it.
    pub wire: OnceLock<Bytes>,
}

/// A started watch, with the values for its headers.
pub struct V2Watcher {
    /// `X-Etcd-Index`: the index of the keyspace when the watch started. No later event is missed.
    pub index: u64,
    /// `X-Raft-Index`: the last committed index.
    pub raft_index: Index,
    /// `X-Raft-Term`.
    pub raft_term: Term,
    /// The events.
    pub events: Box<dyn V2Events>,
}

/// The events of a watch. Dropping it ends the watch.
#[async_trait]
pub trait V2Events: Send {
    /// The next event; `None` when the watch has ended. Cancel safe: no event is lost if the future is dropped.
    async fn next(&mut self) -> Option<Arc<V2SharedEvent>>;

    /// An index up to which [`Self::next`] has returned all events, unless it has some that wait.
    fn progress(&self) -> Option<u64>;
}

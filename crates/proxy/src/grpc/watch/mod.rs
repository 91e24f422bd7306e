//! Shared watches. A `WatchFeed` is one watch at a member, with a short log of its responses. A `WatchSource` task fills many feeds
//! from one stream, its `UpstreamWatchSession`, and continues at another member if its own is lost. Each client's `ClientStream` reads the logs
//! of its watches at its own pace. The `Hub` finds a feed for a watch, and a source for a feed.
//!
//! INVARIANT: watches share a feed or a source only if their streams have the same token, and a member checks each creation.
//! INVARIANT: a watch knows the revision that it needs next, and gets each revision from there on once, from any feed.
//! INVARIANT: a feed is as fast as its fastest reader. A reader that falls out of the log continues in another feed.

mod entry;
mod feed;
mod hub;
mod progress;
mod session;
mod source;
mod stream;
#[cfg(test)]
mod tests;

pub(super) use hub::Hub;
pub(super) use stream::ClientStream;

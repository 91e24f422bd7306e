//! Finds a feed for a watch and a source for a feed, or opens them.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use proto::etcdserverpb::WatchCreateRequest;
use telemetry::Gauge;
use tokio::sync::mpsc;

use crate::grpc::namespace::Namespace;
use crate::grpc::upstream::Upstream;
use crate::grpc::watch::feed::{FeedId, FeedNotification, FeedStats, ReadyQueue, Subscription, WatchFeed};
use crate::grpc::watch::source::WatchSource;
use crate::server::Server;

/// Maximum number of feeds. A member allows 500,000 watches on a stream.
pub(super) const FEEDS_MAX: usize = 400_000;
/// Maximum size of a range on a shared stream. A member ends a stream after a request that is too large for it.
const SHARED_RANGE_BYTES_MAX: usize = 64 << 10;
/// Why [`Hub::subscribe`] fails.
pub(super) const TOO_MANY_FEEDS: &str = "proxy: too many different watches";
/// Maximum number of older feeds that the readers of a feed try to move to.
const OLDER_FEEDS_MAX: usize = 4;

/// The headers that can identify the caller, in their order.
pub(super) type Credentials = Arc<[(&'static str, HeaderValue)]>;

pub(super) fn credentials(headers: &HeaderMap) -> Credentials {
    let values = |name| headers.get_all(name).iter().map(move |value| (name, value.clone()));
    ["token", "authorization"].into_iter().flat_map(values).collect()
}

/// What watches must have in common to share a feed.
#[derive(PartialEq, Eq, Hash)]
#[cfg_attr(test, derive(Default))]
pub(super) struct WatchKey {
    pub(super) credentials: Credentials,
    pub(super) range_start: Bytes,
    pub(super) range_end: Bytes,
    pub(super) filters: Vec<i32>,
    pub(super) prev_kv: bool,
    /// A member does not serve such a watch, and its answer must not reach others.
    has_negative_start: bool,
}

impl WatchKey {
    /// The kind of source for a feed that is not behind.
    pub(super) fn source_sharing(&self) -> SourceSharing {
        let bytes = self.range_start.len() + self.range_end.len() + self.filters.len() * size_of::<i64>();
        if bytes <= SHARED_RANGE_BYTES_MAX { SourceSharing::Shared } else { SourceSharing::Dedicated }
    }
}

/// Whether a source serves all feeds with its credentials, or one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceSharing {
    Shared,
    Dedicated,
}

pub(in crate::grpc) struct Hub {
    pub(super) upstream: Arc<Upstream>,
    pub(super) namespace: Option<Namespace>,
    pub(super) watches_max: usize,
    feeds: Mutex<FeedIndex>,
    shared_sources: Mutex<HashMap<Credentials, mpsc::Sender<FeedNotification>>>,
    totals: Arc<FeedStats>,
    gauge: Gauge,
}

#[derive(Default)]
struct FeedIndex {
    /// Oldest first.
    by_key: HashMap<Arc<WatchKey>, Vec<Arc<WatchFeed>>>,
    count: usize,
    last_id: FeedId,
}

impl Hub {
    pub(in crate::grpc) fn new(
        upstream: Arc<Upstream>,
        namespace: Option<Namespace>,
        server: &Server,
    ) -> Self {
        let registry = server.registry();
        Self {
            upstream,
            namespace,
            watches_max: server.limits().watches_max,
            feeds: Mutex::default(),
            shared_sources: Mutex::default(),
            totals: Arc::new(FeedStats::new(registry)),
            gauge: registry.gauge(
                "kvorum_proxy_upstream_watches",
                "Watches that the proxy has at members.",
                &[],
            ),
        }
    }

    pub(super) fn watch_key(&self, credentials: &Credentials, create: &WatchCreateRequest) -> Arc<WatchKey> {
        // Copies do not keep the buffer of the request in memory.
        let mut key = Bytes::copy_from_slice(&create.key);
        let mut range_end = Bytes::copy_from_slice(&create.range_end);
        if let Some(namespace) = &self.namespace {
            // As in etcd, an empty key stands for the prefix itself.
            namespace.prefix_range(&mut key, &mut range_end);
        }
        let mut filters = create.filters.clone();
        filters.sort_unstable();
        filters.dedup();
        let (prev_kv, has_negative_start) = (create.prev_kv, create.start_revision < 0);
        let credentials = Arc::clone(credentials);
        Arc::new(WatchKey { credentials, range_start: key, range_end, filters, prev_kv, has_negative_start })
    }

    /// A reader from revision `from` on, or from now on if that is 0. `None` if there are too many feeds.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        key: &Arc<WatchKey>,
        from: i64,
        ready_queue: &Arc<ReadyQueue>,
        watch: usize,
    ) -> Option<Subscription> {
        let mut feeds = self.feeds.lock();
        let known = feeds.by_key.get(key).map_or_default(Vec::as_slice);
        let joined = known.iter().find_map(|feed| feed.subscribe(from, ready_queue, watch));
        if joined.is_some() || feeds.count >= FEEDS_MAX {
            return joined;
        }
        let older = known.iter().take(OLDER_FEEDS_MAX).map(Arc::downgrade).collect();
        feeds.last_id += 1;
        let feed = WatchFeed::new(feeds.last_id, Arc::clone(key), from, older, &self.totals);
        let subscription =
            feed.subscribe(from, ready_queue, watch).expect("a new feed starts where its reader does");
        feeds.by_key.entry(Arc::clone(key)).or_default().push(Arc::clone(&feed));
        feeds.count += 1;
        self.gauge.increment(1);
        drop(feeds);
        self.assign_source(&feed, key.source_sharing());
        Some(subscription)
    }

    /// Gives a feed without a source one.
    pub(super) fn assign_source(self: &Arc<Self>, feed: &Arc<WatchFeed>, sharing: SourceSharing) {
        let credentials = &feed.key.credentials;
        if sharing == SourceSharing::Dedicated {
            WatchSource::spawn(self, credentials, sharing, feed);
            return;
        }
        let mut sources = self.shared_sources.lock();
        if let Some(source) = sources.get(credentials) {
            feed.attach_to_source(source);
        } else {
            sources.insert(Arc::clone(credentials), WatchSource::spawn(self, credentials, sharing, feed));
        }
    }

    /// Removes a shared source without feeds, unless a new one may be queued for it.
    pub(super) fn retire_source(
        &self,
        credentials: &Credentials,
        changes: &mpsc::Receiver<FeedNotification>,
    ) -> bool {
        let mut sources = self.shared_sources.lock();
        changes.is_empty() && sources.remove(credentials).is_some()
    }

    pub(super) fn remove_feed(&self, feed: &WatchFeed) {
        let mut feeds = self.feeds.lock();
        feeds.count -= 1;
        self.gauge.decrement(1);
        let Some(known) = feeds.by_key.get_mut(&feed.key) else { return };
        known.retain(|other| other.id != feed.id);
        if known.is_empty() {
            feeds.by_key.remove(&feed.key);
        }
    }
}

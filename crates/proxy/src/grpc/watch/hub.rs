//! Finds a feed for a watch, or opens one.

use std::collections::HashMap;
use std::sync::Arc;

use api::Code;
use bytes::Bytes;
use gateway::wire::RpcError;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use proto::etcdserverpb::WatchCreateRequest;
use telemetry::Gauge;

use crate::grpc::namespace::Namespace;
use crate::grpc::upstream::Upstream;
use crate::grpc::watch::feed::{Feed, Inbox, Subscription, Totals};
use crate::grpc::watch::source::Source;
use crate::server::Server;

/// Maximum number of feeds. Each is a stream at a member, which allows twice as many.
const FEEDS_MAX: usize = 50_000;
/// Maximum number of older feeds that the readers of a feed try to move to.
const ELDERS_MAX: usize = 4;

/// The headers that can identify the caller, in their order.
pub(super) type Credentials = Arc<[(&'static str, HeaderValue)]>;

pub(super) fn credentials(headers: &HeaderMap) -> Credentials {
    let values = |name| headers.get_all(name).iter().map(move |value| (name, value.clone()));
    ["token", "authorization"].into_iter().flat_map(values).collect()
}

/// What watches must have in common to share a feed.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) credentials: Credentials,
    pub(super) range_start: Bytes,
    pub(super) range_end: Bytes,
    pub(super) filters: Vec<i32>,
    pub(super) prev_kv: bool,
    /// A member does not serve such a watch, and its answer must not reach others.
    has_negative_start: bool,
}

pub(in crate::grpc) struct Hub {
    pub(super) upstream: Arc<Upstream>,
    pub(super) namespace: Option<Namespace>,
    pub(super) watches_max: usize,
    feeds: Mutex<Feeds>,
    totals: Arc<Totals>,
    gauge: Gauge,
}

#[derive(Default)]
struct Feeds {
    /// Oldest first.
    by_key: HashMap<Arc<Key>, Vec<Arc<Feed>>>,
    count: usize,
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
            totals: Arc::new(Totals::new(registry)),
            gauge: registry.gauge(
                "kvorum_proxy_upstream_watches",
                "Watches that the proxy has at members.",
                &[],
            ),
        }
    }

    pub(super) fn key(
        &self,
        credentials: &Credentials,
        create: &WatchCreateRequest,
    ) -> Result<Arc<Key>, RpcError> {
        // An empty key stands for the first possible key. Copies do not keep the buffer of the request in memory.
        let mut key = Bytes::copy_from_slice(if create.key.is_empty() { b"\0" } else { &create.key });
        let mut range_end = Bytes::copy_from_slice(&create.range_end);
        if let Some(namespace) = &self.namespace {
            namespace.range(&mut key, &mut range_end)?;
        }
        let mut filters = create.filters.clone();
        filters.sort_unstable();
        filters.dedup();
        let (prev_kv, has_negative_start) = (create.prev_kv, create.start_revision < 0);
        let credentials = Arc::clone(credentials);
        Ok(Arc::new(Key { credentials, range_start: key, range_end, filters, prev_kv, has_negative_start }))
    }

    /// A reader from revision `from` on, or from now on if that is 0.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        key: &Arc<Key>,
        from: i64,
        inbox: &Arc<Inbox>,
        watch: usize,
    ) -> Result<Subscription, RpcError> {
        let mut feeds = self.feeds.lock();
        let known = feeds.by_key.get(key).map(Vec::as_slice).unwrap_or_default();
        if let Some(subscription) = known.iter().find_map(|feed| feed.join(from, inbox, watch)) {
            return Ok(subscription);
        }
        if feeds.count >= FEEDS_MAX {
            return Err(RpcError::new(Code::ResourceExhausted, "proxy: too many different watches"));
        }
        let elders = known.iter().take(ELDERS_MAX).map(Arc::downgrade).collect();
        let subscription = Feed::open(from, elders, &self.totals, inbox, watch);
        let (hub, key, feed) = (Arc::clone(self), Arc::clone(key), Arc::clone(&subscription.feed));
        feeds.by_key.entry(Arc::clone(&key)).or_default().push(Arc::clone(&feed));
        feeds.count += 1;
        self.gauge.increment(1);
        tokio::spawn(async move {
            let source =
                Source { upstream: &hub.upstream, namespace: hub.namespace.as_ref(), key: &key, feed: &feed };
            tokio::select! {
                end = source.run() => feed.finish(end),
                () = feed.abandoned.notified() => {}
            }
            hub.remove(&key, &feed);
        });
        Ok(subscription)
    }

    fn remove(&self, key: &Arc<Key>, feed: &Arc<Feed>) {
        let mut feeds = self.feeds.lock();
        feeds.count -= 1;
        self.gauge.decrement(1);
        let Some(known) = feeds.by_key.get_mut(key) else { return };
        known.retain(|other| !Arc::ptr_eq(other, feed));
        if known.is_empty() {
            feeds.by_key.remove(key);
        }
    }
}

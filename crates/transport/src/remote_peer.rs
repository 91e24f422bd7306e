//! The transport's state for one peer: its URLs, its send queues and the connection status.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use http::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use types::MemberId;

use crate::pool::ConnectionPool;
use crate::queue::SendQueue;
use crate::{Channel, Config, PeerHealth, peer_headers};

/// A peer. It exists as long as its sender tasks run.
#[derive(Debug)]
pub(crate) struct RemotePeer {
    pub(crate) id: MemberId,
    urls: Mutex<Arc<[String]>>,
    /// The URLs that the peer reported when it last connected.
    reported: Mutex<Vec<String>>,
    /// The URL of the last stream.
    working_url: Mutex<Option<String>>,
    /// The answer to its last challenge.
    proof: Mutex<HeaderValue>,
    admission: watch::Sender<Admission>,
    vital: SendQueue,
    bulk: SendQueue,
    status: Mutex<ConnectionStatus>,
    /// Whether the peer is in the configured list. Otherwise it is known only because it has connected.
    configured: AtomicBool,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    losses: AtomicU64,
    /// Notified when the peer is reachable, so that a pause before the next connection attempt can end.
    pub(crate) retry_now: Notify,
    pub(crate) stop: CancellationToken,
}

/// Whether the peer and this member have accepted each other's handshake on the vital channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Admission {
    /// Not all URLs have been tried since the start, or since the last stream.
    #[default]
    Pending,
    Since(Instant),
    Failed,
}

#[derive(Debug, Default)]
struct ConnectionStatus {
    connected_since: Option<Instant>,
    round_trip: Option<Duration>,
    lowest_round_trip: Option<Duration>,
    clock_offset_seconds: f64,
    /// The connections for requests. They are dropped with the vital channel: what broke that has broken them too.
    pool: Option<ConnectionPool>,
    /// The reason of the last failure, which is already logged.
    last_error: Option<String>,
}

impl RemotePeer {
    pub(crate) fn new(
        id: MemberId,
        urls: &[String],
        configured: bool,
        config: &Config,
        stop: CancellationToken,
    ) -> Self {
        Self {
            id,
            urls: Mutex::new(urls.into()),
            reported: Mutex::default(),
            working_url: Mutex::default(),
            proof: Mutex::new(HeaderValue::from_static("0:")),
            admission: watch::Sender::default(),
            vital: SendQueue::new(config.queue_bytes_max),
            bulk: SendQueue::new(config.queue_bytes_max),
            status: Mutex::default(),
            configured: AtomicBool::new(configured),
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            losses: AtomicU64::new(0),
            retry_now: Notify::new(),
            stop,
        }
    }

    pub(crate) fn send_queue(&self, channel: Channel) -> &SendQueue {
        match channel {
            Channel::Vital => &self.vital,
            Channel::Bulk => &self.bulk,
        }
    }

    /// The URLs to try: the one that worked last, the configured ones, and then those that the peer reported. It may have moved while this member
    /// was away, which this member learns only from the log that it needs the peer for.
    pub(crate) fn urls(&self) -> Vec<String> {
        let mut urls = self.urls.lock().to_vec();
        let reported = self.reported.lock();
        urls.extend(reported.iter().filter(|url| !urls.contains(url)).cloned().collect::<Vec<_>>());
        let working = self.working_url.lock();
        urls.sort_by_key(|url| Some(url) != working.as_ref());
        urls
    }

    pub(crate) fn proof(&self) -> HeaderValue {
        self.proof.lock().clone()
    }

    /// Signs the challenge in a refusal, if there is one, for all later requests.
    pub(crate) fn answer_challenge(&self, config: &Config, challenge: Option<u64>) {
        if let Some(challenge) = challenge {
            *self.proof.lock() = peer_headers::build_proof(config, self.id, challenge);
        }
    }

    /// The peer has connected, and reports these URLs.
    pub(crate) fn on_inbound_stream(&self, reported: &[String]) {
        reported.clone_into(&mut self.reported.lock());
        self.retry_now.notify_waiters();
    }

    /// Adds the peer to the configured list, with these URLs.
    pub(crate) fn mark_configured_with_urls(&self, urls: &[String]) {
        self.configured.store(true, Ordering::Relaxed);
        let mut known = self.urls.lock();
        if known[..] != *urls {
            *known = urls.into();
            drop(known);
            self.retry_now.notify_waiters();
        }
    }

    pub(crate) fn is_configured(&self) -> bool {
        self.configured.load(Ordering::Relaxed)
    }

    /// A stream to the peer was established.
    pub(crate) fn on_stream_opened(&self, channel: Channel, url: &str) {
        self.send_queue(channel).open();
        *self.working_url.lock() = Some(url.to_owned());
        if channel == Channel::Vital {
            self.admission.send_replace(Admission::Since(Instant::now()));
            let mut status = self.status.lock();
            status.connected_since = Some(Instant::now());
            status.last_error = None;
            drop(status);
            tracing::info!({ "remote-peer-id" } = %self.id, "peer became active");
            // Start scripts wait for this line.
            tracing::info!({ "remote-peer-id" } = %self.id, "established TCP streaming connection with remote peer");
        }
    }

    /// The stream to the peer has ended, or could not be established. Returns whether there was one.
    pub(crate) fn on_stream_closed(&self, channel: Channel) -> bool {
        if channel == Channel::Vital {
            let mut status = self.status.lock();
            self.losses.fetch_add(status.connected_since.is_some().into(), Ordering::Relaxed);
            *status =
                ConnectionStatus { last_error: status.last_error.take(), ..ConnectionStatus::default() };
            let was_admitted = matches!(*self.admission.borrow(), Admission::Since(_));
            if was_admitted {
                self.admission.send_replace(Admission::Pending);
            }
        }
        let queue = self.send_queue(channel);
        let was_open = queue.is_open();
        queue.close();
        was_open
    }

    /// No URL has given a stream.
    pub(crate) fn on_all_urls_failed(&self, channel: Channel) {
        if channel == Channel::Vital {
            self.admission.send_replace(Admission::Failed);
        }
    }

    /// See [`crate::Transport::wait_for_stream`].
    pub(crate) async fn wait_for_stream(&self) -> Option<Instant> {
        let mut admission = self.admission.subscribe();
        let decided = admission.wait_for(|admission| *admission != Admission::Pending);
        match *self.stop.run_until_cancelled(decided).await?.ok()? {
            Admission::Since(since) => Some(since),
            Admission::Pending | Admission::Failed => None,
        }
    }

    /// Logs why there is no stream, unless the reason is the same as before.
    pub(crate) fn log_failure(&self, reason: &str) {
        let mut status = self.status.lock();
        if status.last_error.as_deref() != Some(reason) {
            status.last_error = Some(reason.to_owned());
            drop(status);
            tracing::warn!({ "remote-peer-id" } = %self.id, error = reason, "peer became inactive");
        }
    }

    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        let mut status = self.status.lock();
        status.round_trip = Some(round_trip);
        status.lowest_round_trip = Some(round_trip.min(status.lowest_round_trip.unwrap_or(round_trip)));
    }

    pub(crate) fn lowest_round_trip(&self) -> Option<Duration> {
        self.status.lock().lowest_round_trip
    }

    pub(crate) fn get_or_create_pool(&self, create: impl FnOnce() -> ConnectionPool) -> ConnectionPool {
        self.status.lock().pool.get_or_insert_with(create).clone()
    }

    pub(crate) fn set_clock_offset(&self, seconds: f64) {
        self.status.lock().clock_offset_seconds = seconds;
    }

    pub(crate) fn clock_offset_seconds(&self) -> f64 {
        self.status.lock().clock_offset_seconds
    }

    pub(crate) fn health(&self) -> PeerHealth {
        let status = self.status.lock();
        PeerHealth {
            id: self.id,
            connected_since: status.connected_since,
            round_trip: status.round_trip,
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            losses: self.losses.load(Ordering::Relaxed),
            dropped_frames: self.vital.dropped_frames() + self.bulk.dropped_frames(),
        }
    }
}

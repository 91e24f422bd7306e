//! The transport's state for one peer: its URLs, its send queues and the connection status.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use types::MemberId;

use crate::pool::Pool;
use crate::queue::Queue;
use crate::{Config, Lane, PeerHealth};

/// A peer. It exists as long as its sender tasks run.
#[derive(Debug)]
pub(crate) struct Contact {
    pub(crate) id: MemberId,
    urls: Mutex<Arc<[String]>>,
    /// The URLs that the peer reported when it last connected.
    reported: Mutex<Vec<String>>,
    vital: Queue,
    bulk: Queue,
    standing: Mutex<Standing>,
    /// Whether the peer is in the configured list. Otherwise it is known only because it has connected.
    invited: AtomicBool,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    losses: AtomicU64,
    /// Notified when the peer is reachable, so that a pause before the next connection attempt can end.
    pub(crate) hurry: Notify,
    pub(crate) stop: CancellationToken,
}

#[derive(Debug, Default)]
struct Standing {
    connected_since: Option<Instant>,
    round_trip: Option<Duration>,
    clock_offset_seconds: f64,
    /// The connections for requests. They are dropped with the vital lane: what broke that has broken them too.
    pool: Option<Pool>,
    /// The reason of the last failure, which is already logged.
    trouble: Option<String>,
}

impl Contact {
    pub(crate) fn new(
        id: MemberId,
        urls: &[String],
        invited: bool,
        config: &Config,
        stop: CancellationToken,
    ) -> Self {
        Self {
            id,
            urls: Mutex::new(urls.into()),
            reported: Mutex::default(),
            vital: Queue::new(config.queue_bytes_max),
            bulk: Queue::new(config.queue_bytes_max),
            standing: Mutex::default(),
            invited: AtomicBool::new(invited),
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            losses: AtomicU64::new(0),
            hurry: Notify::new(),
            stop,
        }
    }

    pub(crate) fn queue(&self, lane: Lane) -> &Queue {
        match lane {
            Lane::Vital => &self.vital,
            Lane::Bulk => &self.bulk,
        }
    }

    /// The URLs to try: the configured ones, and then those that the peer reported. It may have moved while this member
    /// was away, which this member learns only from the log that it needs the peer for.
    pub(crate) fn urls(&self) -> Vec<String> {
        let mut urls = self.urls.lock().to_vec();
        let reported = self.reported.lock();
        urls.extend(reported.iter().filter(|url| !urls.contains(url)).cloned().collect::<Vec<_>>());
        urls
    }

    /// The peer has connected, and reports these URLs.
    pub(crate) fn arrived(&self, reported: &[String]) {
        reported.clone_into(&mut self.reported.lock());
        self.hurry.notify_waiters();
    }

    /// Adds the peer to the configured list, with these URLs.
    pub(crate) fn invite(&self, urls: &[String]) {
        self.invited.store(true, Ordering::Relaxed);
        let mut known = self.urls.lock();
        if known[..] != *urls {
            *known = urls.into();
            drop(known);
            self.hurry.notify_waiters();
        }
    }

    pub(crate) fn is_invited(&self) -> bool {
        self.invited.load(Ordering::Relaxed)
    }

    /// A stream to the peer was established.
    pub(crate) fn opened(&self, lane: Lane) {
        self.queue(lane).open();
        if lane == Lane::Vital {
            let mut standing = self.standing.lock();
            standing.connected_since = Some(Instant::now());
            standing.trouble = None;
            drop(standing);
            tracing::info!({ "remote-peer-id" } = %self.id, "peer became active");
            // Start scripts wait for this line.
            tracing::info!({ "remote-peer-id" } = %self.id, "established TCP streaming connection with remote peer");
        }
    }

    /// The stream to the peer has ended, or could not be established. Returns whether there was one.
    pub(crate) fn closed(&self, lane: Lane) -> bool {
        if lane == Lane::Vital {
            let mut standing = self.standing.lock();
            self.losses.fetch_add(standing.connected_since.is_some().into(), Ordering::Relaxed);
            *standing = Standing { trouble: standing.trouble.take(), ..Standing::default() };
        }
        let queue = self.queue(lane);
        let was_open = queue.is_open();
        queue.close();
        was_open
    }

    /// Logs why there is no stream, unless the reason is the same as before.
    pub(crate) fn trouble(&self, reason: &str) {
        let mut standing = self.standing.lock();
        if standing.trouble.as_deref() != Some(reason) {
            standing.trouble = Some(reason.to_owned());
            drop(standing);
            tracing::warn!({ "remote-peer-id" } = %self.id, error = reason, "peer became inactive");
        }
    }

    pub(crate) fn answered_after(&self, round_trip: Duration) {
        self.standing.lock().round_trip = Some(round_trip);
    }

    pub(crate) fn pool(&self, create: impl FnOnce() -> Pool) -> Pool {
        self.standing.lock().pool.get_or_insert_with(create).clone()
    }

    pub(crate) fn set_clock_offset(&self, seconds: f64) {
        self.standing.lock().clock_offset_seconds = seconds;
    }

    pub(crate) fn clock_offset_seconds(&self) -> f64 {
        self.standing.lock().clock_offset_seconds
    }

    pub(crate) fn health(&self) -> PeerHealth {
        let standing = self.standing.lock();
        PeerHealth {
            id: self.id,
            connected_since: standing.connected_since,
            round_trip: standing.round_trip,
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            losses: self.losses.load(Ordering::Relaxed),
            dropped_frames: self.vital.dropped() + self.bulk.dropped(),
        }
    }
}

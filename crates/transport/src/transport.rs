//! The public API of the transport: start, set peers, send, serve and stop.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tls::Listener;
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;
use types::MemberId;

use crate::config::{REQUEST_ROUND_TRIPS, transfer_time_max};
use crate::fetch::{self, FetchError, Response};
use crate::handlers::INQUIRY_BYTES_MAX;
use crate::state::TransportState;
use crate::{Channel, Config, Inbox, Peer, PeerApi, PeerHealth, Route, port};

/// The streams to and from the other members.
pub struct Transport {
    shared: Arc<TransportState>,
}

impl Transport {
    /// Creates a transport without peers. Its tasks run on `handle`.
    pub fn start(
        config: Config,
        inbox: Arc<dyn Inbox>,
        peer_api: Arc<dyn PeerApi>,
        handle: &Handle,
    ) -> Arc<Self> {
        Arc::new(Self { shared: Arc::new(TransportState::new(config, inbox, peer_api, handle)) })
    }

    /// Sets the list of peers. This member itself may be in the list and is ignored. Streams to removed peers are
    /// closed. Those to remaining peers continue.
    pub fn set_peers(&self, peers: Vec<Peer>) {
        let peers = peers.into_iter().map(|peer| (peer.id, peer.urls)).collect();
        self.shared.set_peers(&peers);
    }

    /// Queues a frame for `to`. Never blocks: without a connection, or if the queue is full, the frame is dropped and
    /// the result is `false`.
    pub fn send(&self, to: MemberId, channel: Channel, frame: Bytes) -> bool {
        self.shared.peers.read().get(&to).is_some_and(|remote| remote.send_queue(channel).push(frame))
    }

    /// Changes [`crate::Config::queue_bytes_max`] for the current peers.
    pub fn set_queue_bytes_max(&self, bytes: usize) {
        for remote in self.shared.peers.read().values() {
            for channel in [Channel::Vital, Channel::Bulk] {
                remote.send_queue(channel).bytes_max.store(bytes, std::sync::atomic::Ordering::Relaxed);
            }
        }
    }

    /// The status of each peer.
    pub fn peers(&self) -> Vec<PeerHealth> {
        let remotes = self.shared.peers.read();
        remotes.values().filter(|remote| remote.is_configured()).map(|remote| remote.health()).collect()
    }

    /// The lowest round trip on the connection to each peer, which is that without any queues on the way.
    pub fn lowest_round_trips(&self) -> Vec<(MemberId, Duration)> {
        let remotes = self.shared.peers.read();
        remotes.values().filter_map(|remote| Some((remote.id, remote.lowest_round_trip()?))).collect()
    }

    /// Extends a time limit that suits a local network by the round trips of a request to the most distant peer. It uses the latest
    /// measurements, which include the queues of a busy link. A peer without a stream adds nothing.
    pub fn with_round_trips(&self, time_max: Duration) -> Duration {
        let longest = self.shared.peers.read().values().filter_map(|remote| remote.health().round_trip).max();
        time_max + REQUEST_ROUND_TRIPS * longest.unwrap_or_default()
    }

    /// How far the wall clock of `peer` is ahead of this member's, at least; zero if that is not known.
    pub fn clock_offset_seconds(&self, peer: MemberId) -> f64 {
        self.shared.peers.read().get(&peer).map_or(0.0, |remote| remote.clock_offset_seconds())
    }

    /// Serves connections on `listener`, with TLS if it is given, until [`Self::stop`].
    pub async fn serve(self: Arc<Self>, listener: TcpListener, tls: Option<Arc<tls::Server>>) {
        let shared = Arc::clone(&self.shared);
        shared.stop.run_until_cancelled(port::serve(&shared, Listener::Tcp(listener), tls)).await;
    }

    /// Like [`Self::serve`], on a Unix socket.
    pub async fn serve_unix(self: Arc<Self>, listener: UnixListener, tls: Option<Arc<tls::Server>>) {
        self.shared.stop.run_until_cancelled(port::serve(&self.shared, Listener::Unix(listener), tls)).await;
    }

    /// Waits for a stream to `peer`, and returns when that was established. Unlike the answer to a request, a stream shows that both
    /// members have the same history. `None` if all URLs of the peer have failed since its last stream, or if it is no peer.
    pub async fn wait_for_stream(&self, peer: MemberId) -> Option<Instant> {
        let remote = self.shared.peers.read().get(&peer).cloned();
        remote?.wait_for_stream().await
    }

    /// Requests `path` from `peer`, trying its URLs in turn. It is aborted if there is no progress within the time
    /// limits.
    pub async fn get(&self, peer: MemberId, path: &str) -> Result<Response, FetchError> {
        let remote = self.shared.peers.read().get(&peer).cloned();
        let remote = remote.ok_or(FetchError::Unknown(peer))?;
        fetch::request_peer(&self.shared, &remote, path, None).await
    }

    /// Sends an inquiry of at most [`INQUIRY_BYTES_MAX`] bytes to `peer`, whose [`PeerApi`] answers it.
    pub async fn query_peer(&self, peer: MemberId, inquiry: Bytes) -> Result<Bytes, FetchError> {
        let remote = self.shared.peers.read().get(&peer).cloned();
        let remote = remote.ok_or(FetchError::Unknown(peer))?;
        // The answer is about as long as the inquiry.
        let transfer_time = transfer_time_max(2 * inquiry.len());
        let request = async {
            fetch::request_peer(&self.shared, &remote, Route::Leases.path(), Some(inquiry))
                .await?
                .read_to_end(INQUIRY_BYTES_MAX)
                .await
        };
        // A connection that was kept open may be dead by now.
        let config = &self.shared.config;
        let round_trips = REQUEST_ROUND_TRIPS * remote.health().round_trip.unwrap_or_default();
        let time_max = config.peer_timeout() + config.dial_timeout() + round_trips + transfer_time;
        tokio::time::timeout(time_max, request).await.unwrap_or(Err(FetchError::Silence(time_max)))
    }

    /// Stops all streams, connections and tasks. Queued frames are dropped.
    pub fn stop(&self) {
        self.shared.stop.cancel();
        self.shared.tasks.close();
    }

    /// Waits until everything has stopped. To be called after [`Self::stop`].
    #[cfg(test)]
    pub(crate) async fn wait_stopped(&self) {
        self.shared.tasks.wait().await;
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.stop();
    }
}

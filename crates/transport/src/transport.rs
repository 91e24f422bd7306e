//! The public API of the transport: start, set peers, send, serve and stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use http::request;
use parking_lot::{Mutex, RwLock};
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::MemberId;

use crate::fetch::{self, FetchError, Response};
use crate::handlers::{INQUIRY_BYTES_MAX, INQUIRY_PATH};
use crate::peer_headers::{self, HandshakeError, PeerIdentity};
use crate::remote_peer::RemotePeer;
use crate::socket::Listener;
use crate::{Channel, Config, Inbox, Peer, PeerApi, PeerHealth, clock_probe, port, sender};

/// Maximum number of peers that are not in the configured list. A member may learn of a new one from its connection
/// first.
const UNLISTED_MAX: usize = 8;
/// Maximum number of rejected senders that are tracked for the log.
const REFUSED_MAX: usize = 64;
/// Maximum number of concurrent requests for snapshots.
const FETCHES_MAX: usize = 8;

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
        let shared = Arc::new(TransportState {
            config,
            inbox,
            peer_api,
            handle: handle.clone(),
            peers: RwLock::default(),
            inbound: Mutex::default(),
            inbound_serial: AtomicU64::new(0),
            refused: Mutex::default(),
            fetches: Arc::new(Semaphore::new(FETCHES_MAX)),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        });
        Arc::new(Self { shared })
    }

    /// Sets the list of peers. This member itself may be in the list and is ignored. Streams to removed peers are
    /// closed. Those to remaining peers continue.
    pub fn set_peers(&self, peers: Vec<Peer>) {
        let peers = peers.into_iter().map(|peer| (peer.id, peer.urls)).collect();
        self.shared.set_peers(&peers);
    }

    /// Queues a frame for `to`. Never blocks: without a connection, or if the queue is full, the frame is dropped and
    /// the result is `false`.
    pub fn send(&self, to: MemberId, lane: Channel, frame: Bytes) -> bool {
        self.shared.peers.read().get(&to).is_some_and(|contact| contact.queue(lane).push(frame))
    }

    /// The status of each peer.
    pub fn peers(&self) -> Vec<PeerHealth> {
        let contacts = self.shared.peers.read();
        contacts.values().filter(|contact| contact.is_configured()).map(|contact| contact.health()).collect()
    }

    /// How far the wall clock of `peer` is ahead of this member's, at least; zero if that is not known.
    pub fn clock_offset_seconds(&self, peer: MemberId) -> f64 {
        self.shared.peers.read().get(&peer).map_or(0.0, |contact| contact.clock_offset_seconds())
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

    /// Requests `path` from `peer`, trying its URLs in turn. It is aborted if there is no progress within the time
    /// limits.
    pub async fn get(&self, peer: MemberId, path: &str) -> Result<Response, FetchError> {
        let contact = self.shared.peers.read().get(&peer).cloned();
        let contact = contact.ok_or(FetchError::Unknown(peer))?;
        fetch::from_peer(&self.shared, &contact, path, None).await
    }

    /// Sends an inquiry of at most [`INQUIRY_BYTES_MAX`] bytes to `peer`, whose [`PeerApi`] answers it.
    pub async fn inquire(&self, peer: MemberId, question: Bytes) -> Result<Bytes, FetchError> {
        let contact = self.shared.peers.read().get(&peer).cloned();
        let contact = contact.ok_or(FetchError::Unknown(peer))?;
        let asked = async {
            fetch::from_peer(&self.shared, &contact, INQUIRY_PATH, Some(question))
                .await?
                .read_to_end(INQUIRY_BYTES_MAX)
                .await
        };
        // A connection that was kept open may be dead by now.
        let time_max = self.shared.config.peer_timeout() + self.shared.config.dial_timeout();
        tokio::time::timeout(time_max, asked).await.unwrap_or(Err(FetchError::Silence(time_max)))
    }

    /// Stops all streams, connections and tasks. Queued frames are dropped.
    pub fn stop(&self) {
        self.shared.stop.cancel();
        self.shared.tasks.close();
    }

    /// Waits until everything has stopped. To be called after [`Self::stop`].
    pub async fn stopped(&self) {
        self.shared.tasks.wait().await;
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The state that all tasks of a transport share.
pub(crate) struct TransportState {
    pub(crate) config: Config,
    pub(crate) inbox: Arc<dyn Inbox>,
    pub(crate) peer_api: Arc<dyn PeerApi>,
    pub(crate) handle: Handle,
    peers: RwLock<RemotePeers>,
    /// The incoming streams, one per member and lane. A new one replaces the old one.
    inbound: Mutex<BTreeMap<(MemberId, Channel), InboundHandle>>,
    inbound_serial: AtomicU64,
    /// Rejected senders and the reason, which is logged when it changes.
    refused: Mutex<BTreeMap<String, String>>,
    pub(crate) fetches: Arc<Semaphore>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

type RemotePeers = BTreeMap<MemberId, Arc<RemotePeer>>;

struct InboundHandle {
    serial: u64,
    stop: CancellationToken,
}

impl TransportState {
    fn set_peers(self: &Arc<Self>, peers: &BTreeMap<MemberId, Vec<String>>) {
        let mut contacts = self.peers.write();
        for (id, urls) in peers.iter().filter(|(id, _)| **id != self.config.member) {
            match contacts.get(id) {
                Some(contact) => contact.configure(urls),
                None => self.add_peer(&mut contacts, *id, urls, true),
            }
        }
        drop(contacts);
        // No lock is held during this call, because the peer API may be the caller.
        let removed = self.removed_members();
        let mut contacts = self.peers.write();
        contacts.retain(|id, contact| {
            let stays = peers.contains_key(id) || !(contact.is_configured() || removed.contains(id));
            if !stays {
                contact.stop.cancel();
            }
            stays
        });
        drop(contacts);
        // Their connections are closed. When they reconnect, they learn that they were removed.
        for ((member, _), arrival) in self.inbound.lock().iter() {
            if removed.contains(member) {
                arrival.stop.cancel();
            }
        }
    }

    /// The removed members among those that are connected.
    fn removed_members(&self) -> BTreeSet<MemberId> {
        let mut members: BTreeSet<MemberId> = self.peers.read().keys().copied().collect();
        members.extend(self.inbound.lock().keys().map(|(member, _)| *member));
        members.retain(|member| self.peer_api.is_removed(*member));
        members
    }

    fn add_peer(self: &Arc<Self>, contacts: &mut RemotePeers, id: MemberId, urls: &[String], invited: bool) {
        let stop = self.stop.child_token();
        let contact = Arc::new(RemotePeer::new(id, urls, invited, &self.config, stop));
        for lane in [Channel::Vital, Channel::Bulk] {
            let task = sender::run(Arc::clone(self), Arc::clone(&contact), lane);
            self.tasks.spawn_on(task, &self.handle);
        }
        self.tasks.spawn_on(clock_probe::run(Arc::clone(self), Arc::clone(&contact)), &self.handle);
        contacts.insert(id, contact);
    }

    /// Registers a stream from `visitor`. `stop` closes its connection. The returned number identifies it for
    /// [`Self::unregister_inbound`].
    pub(crate) fn register_inbound(
        self: &Arc<Self>,
        visitor: &PeerIdentity,
        lane: Channel,
        stop: CancellationToken,
    ) -> (u64, Option<Arc<RemotePeer>>) {
        let serial = self.inbound_serial.fetch_add(1, Ordering::Relaxed);
        let older = self.inbound.lock().insert((visitor.member, lane), InboundHandle { serial, stop });
        if let Some(older) = older {
            older.stop.cancel();
        }
        self.refused.lock().remove(&visitor.member.to_string());
        let mut contacts = self.peers.write();
        if !contacts.contains_key(&visitor.member) && !visitor.peer_urls.is_empty() {
            let unlisted = contacts.values().filter(|contact| !contact.is_configured()).count();
            if unlisted < UNLISTED_MAX {
                self.add_peer(&mut contacts, visitor.member, &visitor.peer_urls, false);
            }
        }
        let contact = contacts.get(&visitor.member).cloned();
        drop(contacts);
        if let Some(contact) = &contact {
            contact.on_inbound_stream(&visitor.peer_urls);
        }
        (serial, contact)
    }

    /// Removes the stream from `member` with this number.
    pub(crate) fn unregister_inbound(&self, member: MemberId, lane: Channel, serial: u64) {
        let mut arrivals = self.inbound.lock();
        if arrivals.get(&(member, lane)).is_some_and(|arrival| arrival.serial == serial) {
            arrivals.remove(&(member, lane));
        }
        let is_gone =
            [Channel::Vital, Channel::Bulk].iter().all(|&lane| !arrivals.contains_key(&(member, lane)));
        drop(arrivals);
        if is_gone {
            let mut contacts = self.peers.write();
            if let Some(contact) = contacts.get(&member).filter(|contact| !contact.is_configured()) {
                contact.stop.cancel();
                contacts.remove(&member);
            }
        }
    }

    /// The headers for a request to `receiver`.
    pub(crate) fn headers(&self, receiver: MemberId) -> http::HeaderMap {
        let mut headers = peer_headers::build(&self.config, receiver);
        headers.extend(self.peer_api.restore_hash().map(|hash| (peer_headers::RESTORE_HASH, hash.into())));
        headers
    }

    /// Verifies a request. Logs the reason if it is rejected.
    pub(crate) fn check_request(&self, request: &request::Parts) -> Result<PeerIdentity, HandshakeError> {
        let checked = peer_headers::check(request, &self.config, |member| self.peer_api.is_removed(member));
        let level = peer_headers::check_level(&request.headers, self.peer_api.cluster_level());
        let data =
            peer_headers::check_restore_hash(&request.headers, &self.config, self.peer_api.restore_hash());
        let checked = checked.and_then(|visitor| level.and(data).map(|()| visitor));
        if let Err(refusal) = &checked {
            let (who, why) = (peer_headers::claimed_sender(&request.headers), refusal.to_string());
            let mut refused = self.refused.lock();
            // So many senders are not a configuration mistake, and must not flood the log.
            let has_room = refused.len() < REFUSED_MAX || refused.contains_key(&who);
            if has_room && refused.insert(who.clone(), why.clone()).as_ref() != Some(&why) {
                drop(refused);
                tracing::warn!(
                    { "local-member-id" } = %self.config.member, { "remote-peer-id" } = who, error = why,
                    "rejected a request from a peer"
                );
            }
        }
        checked
    }
}

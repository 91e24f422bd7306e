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

use crate::answer::{INQUIRIES, INQUIRY_BYTES_MAX};
use crate::contact::Contact;
use crate::fetch::{self, FetchError, Response};
use crate::peer_headers::{self, Refusal, Visitor};
use crate::socket::Listener;
use crate::{Config, Inbox, Lane, Peer, PeerApi, PeerHealth, clock_probe, port, sender};

/// Maximum number of peers that are not in the configured list. A member may learn of a new one from its connection
/// first.
const UNLISTED_MAX: usize = 8;
/// Maximum number of rejected senders that are tracked for the log.
const REFUSED_MAX: usize = 64;
/// Maximum number of concurrent requests for snapshots.
const FETCHES_MAX: usize = 8;

/// The streams to and from the other members.
pub struct Transport {
    shared: Arc<Shared>,
}

impl Transport {
    /// Creates a transport without peers. Its tasks run on `handle`.
    pub fn start(
        config: Config,
        inbox: Arc<dyn Inbox>,
        peer_api: Arc<dyn PeerApi>,
        handle: &Handle,
    ) -> Arc<Self> {
        let shared = Arc::new(Shared {
            config,
            inbox,
            peer_api,
            handle: handle.clone(),
            contacts: RwLock::default(),
            arrivals: Mutex::default(),
            arrival_serial: AtomicU64::new(0),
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
    pub fn send(&self, to: MemberId, lane: Lane, frame: Bytes) -> bool {
        self.shared.contacts.read().get(&to).is_some_and(|contact| contact.queue(lane).push(frame))
    }

    /// The status of each peer.
    pub fn peers(&self) -> Vec<PeerHealth> {
        let contacts = self.shared.contacts.read();
        contacts.values().filter(|contact| contact.is_invited()).map(|contact| contact.health()).collect()
    }

    /// How far the wall clock of `peer` is ahead of this member's, at least; zero if that is not known.
    pub fn clock_offset_seconds(&self, peer: MemberId) -> f64 {
        self.shared.contacts.read().get(&peer).map_or(0.0, |contact| contact.clock_offset_seconds())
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
        let contact = self.shared.contacts.read().get(&peer).cloned();
        let contact = contact.ok_or(FetchError::Unknown(peer))?;
        fetch::from_peer(&self.shared, &contact, path, None).await
    }

    /// Sends an inquiry of at most [`INQUIRY_BYTES_MAX`] bytes to `peer`, whose [`PeerApi`] answers it.
    pub async fn inquire(&self, peer: MemberId, question: Bytes) -> Result<Bytes, FetchError> {
        let contact = self.shared.contacts.read().get(&peer).cloned();
        let contact = contact.ok_or(FetchError::Unknown(peer))?;
        let asked = async {
            fetch::from_peer(&self.shared, &contact, INQUIRIES, Some(question))
                .await?
                .whole(INQUIRY_BYTES_MAX)
                .await
        };
        // A connection that was kept open may be dead by now.
        let time_max = self.shared.config.silence_max() + self.shared.config.dial_time_max();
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
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) inbox: Arc<dyn Inbox>,
    pub(crate) peer_api: Arc<dyn PeerApi>,
    pub(crate) handle: Handle,
    contacts: RwLock<Contacts>,
    /// The incoming streams, one per member and lane. A new one replaces the old one.
    arrivals: Mutex<BTreeMap<(MemberId, Lane), Arrival>>,
    arrival_serial: AtomicU64,
    /// Rejected senders and the reason, which is logged when it changes.
    refused: Mutex<BTreeMap<String, String>>,
    pub(crate) fetches: Arc<Semaphore>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

type Contacts = BTreeMap<MemberId, Arc<Contact>>;

struct Arrival {
    serial: u64,
    stop: CancellationToken,
}

impl Shared {
    fn set_peers(self: &Arc<Self>, peers: &BTreeMap<MemberId, Vec<String>>) {
        let mut contacts = self.contacts.write();
        for (id, urls) in peers.iter().filter(|(id, _)| **id != self.config.member) {
            match contacts.get(id) {
                Some(contact) => contact.invite(urls),
                None => self.meet(&mut contacts, *id, urls, true),
            }
        }
        drop(contacts);
        // No lock is held during this call, because the peer API may be the caller.
        let removed = self.removed();
        let mut contacts = self.contacts.write();
        contacts.retain(|id, contact| {
            let stays = peers.contains_key(id) || !(contact.is_invited() || removed.contains(id));
            if !stays {
                contact.stop.cancel();
            }
            stays
        });
        drop(contacts);
        // Their connections are closed. When they reconnect, they learn that they were removed.
        for ((member, _), arrival) in self.arrivals.lock().iter() {
            if removed.contains(member) {
                arrival.stop.cancel();
            }
        }
    }

    /// The removed members among those that are connected.
    fn removed(&self) -> BTreeSet<MemberId> {
        let mut members: BTreeSet<MemberId> = self.contacts.read().keys().copied().collect();
        members.extend(self.arrivals.lock().keys().map(|(member, _)| *member));
        members.retain(|member| self.peer_api.is_removed(*member));
        members
    }

    fn meet(self: &Arc<Self>, contacts: &mut Contacts, id: MemberId, urls: &[String], invited: bool) {
        let stop = self.stop.child_token();
        let contact = Arc::new(Contact::new(id, urls, invited, &self.config, stop));
        for lane in [Lane::Vital, Lane::Bulk] {
            let task = sender::keep(Arc::clone(self), Arc::clone(&contact), lane);
            self.tasks.spawn_on(task, &self.handle);
        }
        self.tasks.spawn_on(clock_probe::run(Arc::clone(self), Arc::clone(&contact)), &self.handle);
        contacts.insert(id, contact);
    }

    /// Registers a stream from `visitor`. `stop` closes its connection. The returned number identifies it for
    /// [`Self::depart`].
    pub(crate) fn arrive(
        self: &Arc<Self>,
        visitor: &Visitor,
        lane: Lane,
        stop: CancellationToken,
    ) -> (u64, Option<Arc<Contact>>) {
        let serial = self.arrival_serial.fetch_add(1, Ordering::Relaxed);
        let older = self.arrivals.lock().insert((visitor.member, lane), Arrival { serial, stop });
        if let Some(older) = older {
            older.stop.cancel();
        }
        self.refused.lock().remove(&visitor.member.to_string());
        let mut contacts = self.contacts.write();
        if !contacts.contains_key(&visitor.member) && !visitor.peer_urls.is_empty() {
            let unlisted = contacts.values().filter(|contact| !contact.is_invited()).count();
            if unlisted < UNLISTED_MAX {
                self.meet(&mut contacts, visitor.member, &visitor.peer_urls, false);
            }
        }
        let contact = contacts.get(&visitor.member).cloned();
        drop(contacts);
        if let Some(contact) = &contact {
            contact.arrived(&visitor.peer_urls);
        }
        (serial, contact)
    }

    /// Removes the stream from `member` with this number.
    pub(crate) fn depart(&self, member: MemberId, lane: Lane, serial: u64) {
        let mut arrivals = self.arrivals.lock();
        if arrivals.get(&(member, lane)).is_some_and(|arrival| arrival.serial == serial) {
            arrivals.remove(&(member, lane));
        }
        let is_gone = [Lane::Vital, Lane::Bulk].iter().all(|&lane| !arrivals.contains_key(&(member, lane)));
        drop(arrivals);
        if is_gone {
            let mut contacts = self.contacts.write();
            if let Some(contact) = contacts.get(&member).filter(|contact| !contact.is_invited()) {
                contact.stop.cancel();
                contacts.remove(&member);
            }
        }
    }

    /// The headers for a request to `receiver`.
    pub(crate) fn headers(&self, receiver: MemberId) -> http::HeaderMap {
        let mut headers = peer_headers::issue(&self.config, receiver);
        headers.extend(self.peer_api.restore_hash().map(|hash| (peer_headers::RESTORE_HASH, hash.into())));
        headers
    }

    /// Verifies a request. Logs the reason if it is rejected.
    pub(crate) fn check(&self, request: &request::Parts) -> Result<Visitor, Refusal> {
        let checked = peer_headers::check(request, &self.config, |member| self.peer_api.is_removed(member));
        let level = peer_headers::check_level(&request.headers, self.peer_api.cluster_level());
        let data =
            peer_headers::check_restore_hash(&request.headers, &self.config, self.peer_api.restore_hash());
        let checked = checked.and_then(|visitor| level.and(data).map(|()| visitor));
        if let Err(refusal) = &checked {
            let (who, why) = (peer_headers::claimed(&request.headers), refusal.to_string());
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

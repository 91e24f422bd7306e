//! The state that the tasks of a transport share: the peers, and the streams from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::MemberId;

use crate::peer_headers::{self, PeerIdentity};
use crate::remote_peer::RemotePeer;
use crate::{Channel, Config, Inbox, PeerApi, clock_probe, sender};

/// Maximum number of peers that are not in the configured list. A member may learn of a new one from its connection
/// first.
const UNLISTED_MAX: usize = 8;
/// Maximum number of concurrent requests for snapshots.
const FETCHES_MAX: usize = 8;

pub(crate) struct TransportState {
    pub(crate) config: Config,
    pub(crate) inbox: Arc<dyn Inbox>,
    pub(crate) peer_api: Arc<dyn PeerApi>,
    pub(crate) handle: Handle,
    pub(crate) peers: RwLock<RemotePeers>,
    /// This member's peer URLs, which the log may change. Its requests report them, because a peer may have missed that.
    pub(crate) own_urls: watch::Sender<Vec<String>>,
    /// The incoming streams, one per member and channel. A new one replaces the old one.
    inbound: Mutex<BTreeMap<(MemberId, Channel), InboundStreamHandle>>,
    inbound_serial: AtomicU64,
    /// Rejected senders and the reason, which is logged when it changes.
    pub(crate) refused: Mutex<BTreeMap<String, String>>,
    /// What a peer has to sign for this process. It is never zero, which stands for a challenge that is not known.
    pub(crate) challenge: u64,
    pub(crate) fetches: Arc<Semaphore>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

type RemotePeers = BTreeMap<MemberId, Arc<RemotePeer>>;

struct InboundStreamHandle {
    serial: u64,
    stop: CancellationToken,
}

impl TransportState {
    pub(crate) fn new(
        config: Config,
        inbox: Arc<dyn Inbox>,
        peer_api: Arc<dyn PeerApi>,
        handle: &Handle,
    ) -> Self {
        Self {
            own_urls: watch::Sender::new(config.peer_urls.clone()),
            config,
            inbox,
            peer_api,
            handle: handle.clone(),
            peers: RwLock::default(),
            inbound: Mutex::default(),
            inbound_serial: AtomicU64::new(0),
            refused: Mutex::default(),
            challenge: rand::random_range(1..=u64::MAX),
            fetches: Arc::new(Semaphore::new(FETCHES_MAX)),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        }
    }

    pub(crate) fn set_peers(self: &Arc<Self>, peers: &BTreeMap<MemberId, Vec<String>>) {
        if let Some(urls) = peers.get(&self.config.member).filter(|urls| *self.own_urls.borrow() != **urls) {
            self.own_urls.send_replace(urls.clone());
        }
        let mut remotes = self.peers.write();
        for (id, urls) in peers.iter().filter(|(id, _)| **id != self.config.member) {
            match remotes.get(id) {
                Some(remote) => remote.mark_configured_with_urls(urls),
                None => self.add_peer(&mut remotes, *id, urls, true),
            }
        }
        drop(remotes);
        // No lock is held during this call, because the peer API may be the caller.
        let removed = self.removed_members();
        let mut remotes = self.peers.write();
        remotes.retain(|id, remote| {
            let stays = peers.contains_key(id) || !(remote.is_configured() || removed.contains(id));
            if !stays {
                remote.stop.cancel();
            }
            stays
        });
        drop(remotes);
        // Their connections are closed. When they reconnect, they learn that they were removed.
        for ((member, _), stream) in self.inbound.lock().iter() {
            if removed.contains(member) {
                stream.stop.cancel();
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

    fn add_peer(
        self: &Arc<Self>,
        remotes: &mut RemotePeers,
        id: MemberId,
        urls: &[String],
        configured: bool,
    ) {
        let stop = self.stop.child_token();
        let remote = Arc::new(RemotePeer::new(id, urls, configured, &self.config, stop));
        for channel in [Channel::Vital, Channel::Bulk] {
            let task = sender::run(Arc::clone(self), Arc::clone(&remote), channel);
            self.tasks.spawn_on(task, &self.handle);
        }
        self.tasks.spawn_on(clock_probe::run(Arc::clone(self), Arc::clone(&remote)), &self.handle);
        remotes.insert(id, remote);
    }

    /// Registers a stream from `identity`. `stop` closes its connection. The returned number identifies it for
    /// [`Self::unregister_inbound_stream`].
    pub(crate) fn register_inbound_stream(
        self: &Arc<Self>,
        identity: &PeerIdentity,
        channel: Channel,
        stop: CancellationToken,
    ) -> (u64, Option<Arc<RemotePeer>>) {
        let serial = self.inbound_serial.fetch_add(1, Ordering::Relaxed);
        let older =
            self.inbound.lock().insert((identity.member, channel), InboundStreamHandle { serial, stop });
        if let Some(older) = older {
            older.stop.cancel();
        }
        self.refused.lock().remove(&identity.member.to_string());
        let mut remotes = self.peers.write();
        if !remotes.contains_key(&identity.member) && !identity.peer_urls.is_empty() {
            let unlisted = remotes.values().filter(|remote| !remote.is_configured()).count();
            if unlisted < UNLISTED_MAX {
                self.add_peer(&mut remotes, identity.member, &identity.peer_urls, false);
            }
        }
        let remote = remotes.get(&identity.member).cloned();
        drop(remotes);
        if let Some(remote) = &remote {
            remote.on_inbound_stream(&identity.peer_urls);
        }
        (serial, remote)
    }

    /// Removes the stream from `member` with this number.
    pub(crate) fn unregister_inbound_stream(&self, member: MemberId, channel: Channel, serial: u64) {
        let mut inbound = self.inbound.lock();
        if inbound.get(&(member, channel)).is_some_and(|stream| stream.serial == serial) {
            inbound.remove(&(member, channel));
        }
        let is_gone =
            [Channel::Vital, Channel::Bulk].iter().all(|&channel| !inbound.contains_key(&(member, channel)));
        drop(inbound);
        if is_gone {
            let mut remotes = self.peers.write();
            if let Some(remote) = remotes.get(&member).filter(|remote| !remote.is_configured()) {
                remote.stop.cancel();
                remotes.remove(&member);
            }
        }
    }

    /// The headers for a request to `receiver`.
    pub(crate) fn request_headers(&self, receiver: &RemotePeer) -> http::HeaderMap {
        let mut headers = peer_headers::build(&self.config, receiver.id);
        headers.insert(peer_headers::PROOF, receiver.proof());
        if let Ok(urls) = self.own_urls.borrow().join(",").try_into() {
            headers.insert(peer_headers::PEER_URLS, urls);
        }
        headers.extend(self.peer_api.restore_hash().map(|hash| (peer_headers::RESTORE_HASH, hash.into())));
        headers.extend(peer_headers::history_header(&*self.peer_api));
        headers
    }
}

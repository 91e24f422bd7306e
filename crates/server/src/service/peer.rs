//! Answers requests at this member's peer port.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};

use apply::EtcdConversionRecord;
use bytes::Bytes;
use lifecycle::{Handshake, Phase};
use tokio::sync::watch;
use transport::{InquiryFuture, JoinRequest, JoinResult, PeerApi, Proof};
use types::{Index, MemberId, MemberRecord};

use crate::node::{Node, lease};
use crate::raft::content_hash::ContentHashes;
use crate::raft::snapshot_send::OutgoingSnapshots;
use crate::service::join::JoinHandler;
use crate::state::peer_registry::PeerRegistry;
use crate::state::replicated::ReplicatedStateCell;

/// Answers requests of other members.
pub(crate) struct PeerApiHandler {
    state: Arc<ReplicatedStateCell>,
    outgoing_snapshots: Arc<OutgoingSnapshots>,
    peers: Arc<PeerRegistry>,
    /// Until this entry is applied again, the state is older than what the member knew before its start.
    replay_end: Index,
    /// Set when the member is complete. A stopped member is not kept alive by this.
    node: OnceLock<Weak<Node>>,
    content_hashes: Arc<ContentHashes>,
    join_handler: OnceLock<Arc<JoinHandler>>,
}

impl PeerApiHandler {
    pub(crate) fn new(
        peers: Arc<PeerRegistry>,
        replay_end: Index,
        outgoing_snapshots: Arc<OutgoingSnapshots>,
        content_hashes: Arc<ContentHashes>,
    ) -> Self {
        Self {
            state: Arc::clone(&peers.state),
            outgoing_snapshots,
            peers,
            replay_end,
            node: OnceLock::new(),
            content_hashes,
            join_handler: OnceLock::new(),
        }
    }

    /// From now on, queries about leases are answered.
    pub(crate) fn attach_node(&self, node: &Arc<Node>) {
        self.node.get_or_init(|| Arc::downgrade(node));
    }

    /// From now on, members without data are added.
    pub(crate) fn enable_joins(&self, handler: JoinHandler) {
        self.join_handler.get_or_init(|| Arc::new(handler));
    }

    /// Returns `peer` if it is a known member: only fetches by members are counted.
    fn known_member(&self, peer: MemberId) -> Option<MemberId> {
        self.state.load().members.contains(peer).then_some(peer)
    }
}

impl PeerApi for PeerApiHandler {
    fn version(&self) -> String {
        crate::tasks::upgrade::version_json(
            self.node.get().and_then(Weak::upgrade).as_deref(),
            self.restore_hash(),
            self.history(),
        )
    }

    fn members(&self) -> Vec<MemberRecord> {
        self.state.load().members.list()
    }

    fn converted(&self) -> Option<Index> {
        Some(EtcdConversionRecord::load(&self.state.load().store).ok()??.index)
    }

    fn etcd_conversion_status(&self) -> Option<(u64, Vec<MemberId>)> {
        let mark = EtcdConversionRecord::load(&self.state.load().store).ok()??;
        Some((mark.id?, mark.awaited))
    }

    fn is_removed(&self, member: MemberId) -> bool {
        self.state.load().members.is_removed(member)
    }

    fn authenticate(&self, member: MemberId, proof: Option<&Proof>) -> bool {
        self.peers.authenticate(member, proof)
    }

    fn key_changes(&self) -> watch::Receiver<()> {
        self.peers.key_changes.subscribe()
    }

    fn fingerprint(&self, index: Index) -> Option<u64> {
        self.state.load().fingerprints.at(index).map(|fingerprint| fingerprint.0)
    }

    fn content_hash(&self, index: Index) -> Option<u64> {
        self.content_hashes.hash_at_index(index).map(u64::from)
    }

    fn token_hashes(&self, query: &str) -> Option<Bytes> {
        self.node.get()?.upgrade()?.authenticator.token_sync.list(query).map(Bytes::from)
    }

    fn cluster_level(&self) -> u32 {
        self.state.load().level()
    }

    fn restore_hash(&self) -> Option<u64> {
        self.state.load().restored_data_hash()
    }

    fn history(&self) -> Option<types::HistoryState> {
        self.state.load().history()
    }

    fn status(&self) -> Option<String> {
        let mut status = self.peers.status();
        if self.peers.shared.has_failed_or_was_removed() {
            (status.phase, status.leader_urls) = (Phase::Fenced, Vec::new());
        } else if status.applied < self.replay_end {
            status.phase = Phase::Opening;
        }
        serde_json::to_string(&status).ok()
    }

    fn receive_announcement(&self, status: &[u8], signature: &str) {
        self.peers.receive_announcement(status, signature);
    }

    fn handshake(&self) -> Option<String> {
        serde_json::to_string(&self.peers.handshake()).ok()
    }

    fn admit_stream(
        &self,
        peer: MemberId,
        history: Option<types::HistoryState>,
        handshake: Option<&str>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let handshake: Handshake = serde_json::from_str(handshake.ok_or("the request has no handshake")?)?;
        let last_entry = handshake.last_entry;
        self.peers.admit(peer, history, handshake)?;
        // The port is served only when the node exists, so the peer's own stream never comes too early.
        if let Some(node) = self.node.get().and_then(Weak::upgrade) {
            node.driver.replica_handle().report_peer_log(peer, last_entry);
        }
        Ok(())
    }

    fn removed_peer_connected(&self, peer: MemberId, handshake: &str) {
        let Ok(theirs) = serde_json::from_str::<Handshake>(handshake) else { return };
        self.peers.report(lifecycle::state_machine::RunEvent::RemovedPeerConnected(peer, theirs));
    }

    fn join(&self, request: JoinRequest) -> Option<Pin<Box<dyn Future<Output = JoinResult> + Send>>> {
        let (node, handler) = (self.node.get()?.upgrade()?, Arc::clone(self.join_handler.get()?));
        Some(Box::pin(async move { handler.handle(&node, request).await.map_err(|error| error.to_string()) }))
    }

    fn inquire(&self, query: Bytes) -> InquiryFuture {
        let (node, me) = (self.node.get().and_then(Weak::upgrade), self.peers.identity.member);
        Box::pin(async move { lease::answer_peer_query(&*node?, me, query).await })
    }

    fn snapshot(&self, peer: MemberId, id: &str) -> io::Result<Option<Bytes>> {
        Ok(self.outgoing_snapshots.manifest(self.known_member(peer), id))
    }

    fn snapshot_piece(
        &self,
        peer: MemberId,
        id: &str,
        file: &str,
        offset: u64,
        length_max: usize,
    ) -> io::Result<Option<Bytes>> {
        self.outgoing_snapshots.read_file_chunk(self.known_member(peer), id, file, offset, length_max)
    }
}

//! Decides whether a request comes from the member that it names.
//!
//! Each process has a random challenge, which it sends with every refusal. A member signs it once, and repeats that proof in all
//! its requests. The owner of the transport says whether the key is that of the member ([`crate::PeerApi::authenticate`]).
//!
//! INVARIANT: only a removed member is told that it is removed, so a failed proof never makes a member stop.

use std::time::Duration;

use http::{HeaderMap, request};
use tokio::time::timeout;
use types::MemberId;

use crate::peer_headers::{self, HandshakeError, PeerHistory, PeerIdentity};
use crate::port::InboundConn;
use crate::proof::{PROOF_LEVEL, Proof, Statement};
use crate::state::TransportState;

/// How long a request waits while its sender's key is fetched. Its sender waits at least twice as long for the response.
const LOOKUP_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of rejected senders that are tracked for the log.
const REFUSED_MAX: usize = 64;

impl TransportState {
    /// Verifies a request. Logs the reason if it is rejected.
    pub(crate) async fn authenticate(
        &self,
        conn: &InboundConn,
        request: &request::Parts,
    ) -> Result<PeerIdentity, HandshakeError> {
        let checked = async {
            let sender = self.check_headers(request)?;
            if !conn.has_proven(sender.member, &request.headers) {
                self.wait_until_proven(sender.member, &request.headers).await?;
                conn.authenticate(sender.member, &request.headers);
            }
            Ok(sender)
        };
        checked.await.inspect_err(|error| self.log_rejection(&request.headers, error))
    }

    /// Like [`Self::authenticate`], for a request that opens a stream.
    pub(crate) async fn authenticate_stream(
        &self,
        conn: &InboundConn,
        request: &request::Parts,
    ) -> Result<PeerIdentity, HandshakeError> {
        let (headers, api) = (&request.headers, &*self.peer_api);
        let sender = self.authenticate(conn, request).await;
        if sender == Err(HandshakeError::Removed)
            && let Some((member, handshake)) =
                peer_headers::sender_id(headers).zip(peer_headers::handshake(headers))
            && self.is_proven(member, headers)
        {
            api.removed_peer_connected(member, handshake);
        }
        let sender = sender?;
        peer_headers::check_handshake(headers, sender.member, &self.config, api)
            .inspect_err(|error| self.log_rejection(headers, error))?;
        Ok(sender)
    }

    /// Keeps the connection open if a request for a public route comes from a member. Returns whether it claims to.
    pub(crate) fn recognize_member(&self, conn: &InboundConn, request: &request::Parts) -> bool {
        let Ok(PeerIdentity { member, .. }) =
            peer_headers::check(request, &self.config, |id| self.peer_api.is_removed(id))
        else {
            return false;
        };
        if !conn.has_proven(member, &request.headers) && self.is_proven(member, &request.headers) {
            conn.authenticate(member, &request.headers);
        }
        true
    }

    /// Checks what the request says about its sender. That changes nothing, and tells only what is public.
    pub(crate) fn check_headers(&self, request: &request::Parts) -> Result<PeerIdentity, HandshakeError> {
        let (headers, api) = (&request.headers, &*self.peer_api);
        let sender = peer_headers::check(request, &self.config, |member| api.is_removed(member))?;
        peer_headers::check_cluster_level_supported(headers, api.cluster_level())?;
        peer_headers::check_restore_hash(headers, &self.config, api.restore_hash())?;
        PeerHistory::from_headers(headers).check(&self.config, api)?;
        Ok(sender)
    }

    /// `None` if the request has no proof, and may come from a member without a key.
    fn read_proof(&self, sender: MemberId, headers: &HeaderMap) -> Result<Option<Proof>, HandshakeError> {
        match peer_headers::proof(headers) {
            Some((challenge, signature)) if challenge == self.challenge => {
                let (cluster, receiver) = (self.config.cluster, self.config.member);
                Ok(Some(Proof::new(Statement::Request { cluster, sender, receiver, challenge }, signature)))
            }
            Some(_) => Err(HandshakeError::OldChallenge),
            None if self.peer_api.cluster_level() < PROOF_LEVEL => Ok(None),
            None => Err(HandshakeError::Unproven(sender)),
        }
    }

    fn is_proven(&self, sender: MemberId, headers: &HeaderMap) -> bool {
        self.read_proof(sender, headers).is_ok_and(|proof| self.peer_api.authenticate(sender, proof.as_ref()))
    }

    async fn wait_until_proven(&self, sender: MemberId, headers: &HeaderMap) -> Result<(), HandshakeError> {
        let (proof, mut changes) = (self.read_proof(sender, headers)?, self.peer_api.key_changes());
        let proven = async {
            while !self.peer_api.authenticate(sender, proof.as_ref()) {
                changes.changed().await.ok()?;
            }
            Some(())
        };
        timeout(LOOKUP_WAIT, proven).await.ok().flatten().ok_or(HandshakeError::Unproven(sender))
    }

    /// Logs the reason for a rejection, unless it is the same as for the sender's last one.
    pub(crate) fn log_rejection(&self, headers: &HeaderMap, error: &HandshakeError) {
        if *error == HandshakeError::OldChallenge {
            return;
        }
        let (who, why) = (peer_headers::unverified_sender_id(headers), error.to_string());
        let mut refused = self.refused.lock();
        // So many senders are not a configuration mistake, and must not flood the log.
        let is_tracked = refused.len() < REFUSED_MAX || refused.contains_key(&who);
        if is_tracked && refused.insert(who.clone(), why.clone()).as_ref() != Some(&why) {
            drop(refused);
            tracing::warn!(
                { "local-member-id" } = %self.config.member, { "remote-peer-id" } = who, error = why,
                "rejected a request from a peer"
            );
        }
    }
}

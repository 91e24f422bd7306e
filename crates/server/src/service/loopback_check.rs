//! Refuses a membership change after which a voter on another host would have to reach one that has its peer URL, or its
//! listener, on loopback.
//!
//! It depends on this machine's addresses, so it runs before the change is proposed, as a part of `--strict-reconfig-check`.

use api::ApiError;
use membership::{Change, Location, LoopbackConflict, changed_voter, check_loopback, routable_urls};
use types::{MemberRecord, MemberUrl};

use crate::member::Member;
use crate::service::cluster::peer_connectivity;

impl Member {
    pub(super) async fn check_loopback(&self, change: &Change) -> Result<(), ApiError> {
        let mut voters = self.node.state.load().members.list();
        let Some(changed) = changed_voter(&voters, change) else { return Ok(()) };
        voters.retain(|member| !member.learner);
        // A learner that runs has found a way, such as a tunnel.
        let is_proven = matches!(change, Change::Promote(id) if peer_connectivity(&self.node, self.id).connected.contains(id));
        let has_loopback = voters.iter().chain([&changed]).any(|voter| routable_urls(voter).is_empty());
        if !self.node.config.cluster.strict_reconfig_check || is_proven {
            return Ok(());
        }
        if let [own] = &voters[..]
            && own.id == self.id
            && changed.id != self.id
        {
            self.check_peer_listener(own, changed.clone()).await.map_err(ApiError::loopback_peer_url)?;
        }
        if !has_loopback {
            return Ok(());
        }
        let mut located = Vec::new();
        for voter in voters {
            let is_this_member = voter.id == self.id;
            located.push(locate(voter, is_this_member).await);
        }
        check_loopback(&locate(changed, false).await, &located).map_err(ApiError::loopback_peer_url)
    }

    /// The only voter loses its quorum to a second one that cannot reach it. Among more voters, the quorum shows that they can.
    async fn check_peer_listener(
        &self,
        own: &MemberRecord,
        added: MemberRecord,
    ) -> Result<(), LoopbackConflict> {
        let urls = routable_urls(own);
        if !self.node.config.cluster.listens_for_peers_on_loopback || urls.is_empty() {
            return Ok(());
        }
        let is_remote = locate(added, false).await.1 == Location::OtherHost;
        if !is_remote && urls.len() < own.peer_urls.len() {
            return Ok(());
        }
        // A proxy or a tunnel may lead from its peer URL to loopback.
        for url in &urls {
            if is_remote && !lifecycle::has_routable_address(url).await {
                continue;
            }
            let status = lifecycle::fetch_status(url.as_str(), self.node.handles.peer_tls.as_deref()).await;
            if status.is_ok_and(|status| status.process == self.node.peers.identity.process) {
                return Ok(());
            }
        }
        Err(LoopbackConflict::Listener {
            advertised: urls.iter().map(MemberUrl::as_str).collect::<Vec<_>>().join(","),
        })
    }
}

/// Behind NAT, this member's own URL is no address of its machine.
async fn locate(member: MemberRecord, is_this_member: bool) -> (MemberRecord, Location) {
    let urls = routable_urls(&member);
    let location = if urls.is_empty() {
        Location::Loopback
    } else if is_this_member || lifecycle::leads_to_this_machine(&urls).await {
        Location::ThisHost
    } else {
        Location::OtherHost
    };
    (member, location)
}

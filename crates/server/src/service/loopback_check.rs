//! Refuses a membership change after which a voter on another host would have to reach one on loopback.
//!
//! It depends on this machine's addresses, so it runs before the change is proposed, as a part of `--strict-reconfig-check`.

use api::ApiError;
use membership::{Change, Location, changed_voter, check_loopback, routable_urls};
use types::MemberRecord;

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
        if !self.node.config.cluster.strict_reconfig_check || is_proven || !has_loopback {
            return Ok(());
        }
        let mut located = Vec::new();
        for voter in voters {
            let is_this_member = voter.id == self.id;
            located.push(locate(voter, is_this_member).await);
        }
        check_loopback(&locate(changed, false).await, &located).map_err(ApiError::loopback_peer_url)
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

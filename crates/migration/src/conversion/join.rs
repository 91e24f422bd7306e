//! How a member without the chosen result joins a cluster that was converted: it starts empty, with its old id.
//!
//! INVARIANT: only a member that the cluster still awaits joins this way. Any other may have voted in that cluster.

use apply::EtcdConversionRecord;
use lifecycle::{BootstrapConfig, BootstrapParams};
use types::{Index, MemberId};

use super::peers::{PEER_TIMEOUT, Peer};

/// What the answers of the peers mean for such a member.
pub(super) enum JoinDecision {
    /// None of them runs on converted data, or it did not report its members.
    NotYet,
    Awaited(BootstrapConfig, EtcdConversionRecord),
    /// The member at this URL runs on converted data, and does not await this one.
    Refused(String),
}

/// `own` is the id in this member's etcd WAL, if that is intact. Otherwise its peer URLs identify it.
pub(super) async fn decide_join(
    peers: &[Peer],
    params: &BootstrapParams,
    own: Option<MemberId>,
) -> JoinDecision {
    let converted = || peers.iter().filter_map(|peer| Some((peer, peer.report.converted?)));
    let Some((peer, index)) = converted().next() else { return JoinDecision::NotYet };
    let Ok(census) = transport::get_members(&peer.url, params.tls.as_deref(), PEER_TIMEOUT).await else {
        return JoinDecision::NotYet;
    };
    let member = match own {
        Some(own) => census.members.iter().any(|member| member.id == own).then_some(own),
        None => lifecycle::find_own_member_id(params, &census.members).await,
    };
    let Some(member) = member else { return JoinDecision::Refused(peer.url.clone()) };
    // Data that version 0.2 has converted does not record who has started. etcd's intact data shows that this member has not.
    let awaits =
        |peer: &Peer| peer.report.id.map_or(own.is_some(), |_| peer.report.awaited.contains(&member.0));
    if let Some((peer, _)) = converted().find(|(peer, _)| !awaits(peer)) {
        return JoinDecision::Refused(peer.url.clone());
    }
    let awaited = peer.report.awaited.iter().copied().map(MemberId).collect();
    JoinDecision::Awaited(
        BootstrapConfig { joins: true, cluster: peer.cluster, member, members: census.members },
        EtcdConversionRecord::new(Index(index), peer.report.id, awaited),
    )
}

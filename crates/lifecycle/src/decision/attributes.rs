//! Keeps a member with data from publishing the name or the client URL of another member.
//!
//! Members may share a name from their first start on, and a client URL such as that of a load balancer.
//!
//! INVARIANT: only a change is refused. A member always starts with the name and the client URLs that it has published.

use types::{DEFAULT_MEMBER_NAME, MemberRecord, MemberUrl};

use super::{Answer, Decision, Peers, RefuseReason, Reply, StartFlags, WaitReason, describe_member};
use crate::status::{MemberStatus, Phase};

/// Objects if the flags change the member's name or its client URLs to those of another member.
pub(super) fn check(flags: &StartFlags, own: &MemberStatus, peers: Peers<'_>) -> Option<Decision> {
    let logged = &flags.logged_members;
    let owner = logged.iter().find(|member| member.id == own.member && !member.client_urls.is_empty())?;
    if flags.forces || owner.name == flags.name && flags.new_client_urls(owner).next().is_none() {
        return None;
    }
    // Members may have been added or removed while this one was down.
    let is_pending = |answer: &Answer| {
        matches!(answer.reply, Reply::Pending) && flags.other_urls().any(|url| url == answer.url)
    };
    if peers.answers.iter().any(is_pending) {
        return Some(Decision::Wait(WaitReason::FirstAnswers));
    }
    let is_of_cluster = |peer: &&MemberStatus| {
        peer.phase == Phase::Running && !own.conflicts_with(peer) && peer.member_with_id(own.member).is_some()
    };
    let newest = peers.statuses().map(|(_, peer)| peer).filter(is_of_cluster).max_by_key(|peer| peer.applied);
    let members = newest.map_or(logged, |peer| &peer.members);
    let others: Vec<_> = members.iter().filter(|other| other.id != own.member).collect();
    let (setting, other) =
        find_taken_name(flags, owner, &others).or_else(|| find_taken_client_url(flags, owner, &others))?;
    // After all addresses have changed, a member can have the former address of another one. Its peer URL then leads here.
    let may_have_moved = owner.name == flags.name
        && !other.client_urls.is_empty()
        && other.peer_urls.iter().any(|url| flags.own_urls.contains(url));
    if may_have_moved && peers.is_reached_at(&other.peer_urls) {
        return None;
    } else if may_have_moved && peers.is_pending() {
        return Some(Decision::Wait(WaitReason::FirstAnswers));
    }
    Some(Decision::Refuse(RefuseReason::OtherAttributes {
        owner: describe_member(owner),
        setting,
        other: format!("{} at {}", describe_member(other), other.peer_urls.join(",")),
    }))
}

impl StartFlags {
    /// The client URLs that this start adds to those of `owner`.
    fn new_client_urls(&self, owner: &MemberRecord) -> impl Iterator<Item = &String> {
        self.client_urls.iter().filter(|url| !owner.client_urls.contains(url))
    }

    /// A client URL that this start adds to the record of `own`, and another member that has it already.
    pub fn find_shared_client_url(&self, own: &MemberStatus) -> Option<(&String, &MemberRecord)> {
        let owner = self.logged_members.iter().find(|member| member.id == own.member)?;
        self.new_client_urls(owner).find_map(|url| {
            Some((url, self.logged_members.iter().find(|other| other.client_urls.contains(url))?))
        })
    }

    /// Whether these are the flags of `member`, which has never started, and so is known only by its peer URLs.
    fn are_of_unstarted(&self, member: &MemberRecord) -> bool {
        member.client_urls.is_empty() && member.peer_urls.iter().any(|url| self.own_urls.contains(url))
    }
}

fn find_taken_name<'a>(
    flags: &StartFlags,
    owner: &MemberRecord,
    others: &[&'a MemberRecord],
) -> Option<(String, &'a MemberRecord)> {
    // The default name points to no other member's settings.
    let has_name = |other: &MemberRecord| other.name == flags.name && other.name != DEFAULT_MEMBER_NAME;
    let other = others.iter().find(|other| has_name(other) || flags.are_of_unstarted(other))?;
    (owner.name != flags.name).then(|| (format!("--name={}", flags.name), *other))
}

/// A URL belongs to a member if it has the host of that member's peer URL, and no third member has it. Advertising it beside an
/// own URL is no mistake.
fn find_taken_client_url<'a>(
    flags: &StartFlags,
    owner: &MemberRecord,
    others: &[&'a MemberRecord],
) -> Option<(String, &'a MemberRecord)> {
    let holders = |url: &String| -> Vec<&'a MemberRecord> {
        let has_it = |other: &&MemberRecord| {
            other.client_urls.contains(url) || flags.are_of_unstarted(other) && is_on_host_of(url, other)
        };
        others.iter().copied().filter(has_it).collect()
    };
    let is_own = |url: &String| {
        let is_served = owner.client_urls.contains(url)
            || flags.client_ports.iter().any(|port| url.ends_with(&format!(":{port}")));
        holders(url).is_empty() || is_served && is_on_host_of(url, owner)
    };
    if flags.client_urls.iter().any(is_own) {
        return None;
    }
    flags.new_client_urls(owner).find_map(|url| match holders(url)[..] {
        [other] if is_on_host_of(url, other) => Some((format!("--advertise-client-urls={url}"), other)),
        _ => None,
    })
}

fn is_on_host_of(url: &str, member: &MemberRecord) -> bool {
    let host = |url: &str| MemberUrl::parse(url).ok().map(|url| url.host().to_ascii_lowercase());
    host(url).is_some_and(|own| member.peer_urls.iter().any(|url| host(url).as_ref() == Some(&own)))
}

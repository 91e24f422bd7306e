//! The rules by which a leader gives a member that has no data a new identity.
//!
//! INVARIANT: only a silent member is removed, and a voter only if the others are a majority of the cluster that is to come.
//! INVARIANT: without `admits_new_names`, the set of the voters' peer URLs ends up as it was.

use std::collections::BTreeSet;

use types::{MemberId, MemberRecord, SiteName, Sites};

use crate::rules::Change;
use crate::strict_reconfig::{PeerConnectivity, check_strict_reconfig};

/// What the leader knows when a member without data asks.
#[derive(Clone, Debug, Default)]
pub struct RejoinContext {
    /// The members of the cluster.
    pub members: Vec<MemberRecord>,
    /// The leader's connections.
    pub peers: PeerConnectivity,
    /// The members that have sent nothing for so long that they do not run.
    pub silent: BTreeSet<MemberId>,
    /// The learners that are going to promote themselves.
    pub joining: BTreeSet<MemberId>,
    /// `--auto-rejoin`, as opposed to `--auto-replace`.
    pub admits_new_names: bool,
    /// The peer URLs of a voter that this leader has removed, and not added again yet.
    pub vacated_urls: Vec<String>,
    /// The members that a recovery has removed, and that have not been added again.
    pub former_members: Vec<MemberRecord>,
    /// The names with which the leader would bootstrap a cluster after the loss of its data.
    pub bootstrap_names: Option<Vec<String>>,
    /// The sites of the members.
    pub sites: Sites,
    /// The `--site` of the member that asks.
    pub site: Option<SiteName>,
}

/// Why a member is not added now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RejoinDenial {
    /// Only replacements are allowed.
    #[error(
        "no voter has this name and these peer URLs, and --auto-replace adds no other member: run `etcdctl member add` \
         (for a learner, after `member remove`), or use --auto-rejoin"
    )]
    NoSuchVoter,
    /// One member joins at a time.
    #[error("member {0} is still joining")]
    OtherJoins(MemberId),
    /// The founders could bootstrap a second cluster.
    #[error(
        "the leader's --initial-cluster would list no majority of the members; restart the running ones with all of them in \
         it, or with --initial-cluster-state=existing"
    )]
    FoundersInMinority,
    /// It is unclear whether it should vote.
    #[error("the cluster has sites, so this member needs --site")]
    NoSite,
    /// After the loss of their data, this member and others could bootstrap a second cluster beside the standby.
    #[error(
        "member {0} could bootstrap a second cluster if its site lost its data; before another site joins, restart each member with \
         --initial-cluster-state=existing, and with both sites in --initial-cluster"
    )]
    MayBootstrap(MemberId),
    /// The change would put the quorum at risk.
    #[error("too few of the other members have been connected to the leader for five seconds")]
    Unhealthy,
    /// The old identity may still run.
    #[error("member {0}, with this name or peer URL, has not been silent for long enough")]
    NotSilent(MemberId),
    /// It is unclear whom it replaces.
    #[error("this name and these peer URLs belong to both {0} and {1}")]
    Ambiguous(MemberId, MemberId),
}

/// The id for a member that rejoins. Its halves are complements, by which every later leader, and the member itself, can tell it
/// from a learner that an operator has added.
pub fn rejoined_member_id(random: u32) -> MemberId {
    MemberId(u64::from(random) << 32 | u64::from(!random))
}

/// Whether [`rejoined_member_id`] has made this id.
pub fn is_rejoined_member_id(id: MemberId) -> bool {
    id == rejoined_member_id((id.0 >> 32) as u32)
}

impl RejoinContext {
    /// Whether the learner `new` may be added for the process with this name. Returns the member to remove first.
    pub fn plan(&self, name: &str, new: &MemberRecord) -> Result<Option<MemberRecord>, RejoinDenial> {
        let is_old = |member: &MemberRecord| {
            member.name == name || member.peer_urls.iter().any(|url| new.peer_urls.contains(url))
        };
        let (old, others): (Vec<_>, Vec<_>) = self.members.iter().cloned().partition(is_old);
        if let [one, other, ..] = &old[..] {
            return Err(RejoinDenial::Ambiguous(one.id, other.id));
        }
        let old = old.into_iter().next();
        let are_its_urls = |urls: &[String]| BTreeSet::from_iter(urls) == BTreeSet::from_iter(&new.peer_urls);
        let is_its_voter = |old: &MemberRecord| {
            are_its_urls(&old.peer_urls)
                && (old.name == name || !old.is_started())
                && (!old.learner || is_rejoined_member_id(old.id) || self.sites.site_of(old.id).is_some())
        };
        let is_vacant = are_its_urls(&self.vacated_urls) || self.former_members.iter().any(is_its_voter);
        let replaces_voter = old.as_ref().map_or(is_vacant, is_its_voter);
        if !replaces_voter && !self.admits_new_names {
            return Err(RejoinDenial::NoSuchVoter);
        }
        // With an active site, the leader promotes one member at a time, and checks the health of the others then.
        let has_sites = self.sites.active.is_some();
        if has_sites && self.site.is_none() {
            return Err(RejoinDenial::NoSite);
        }
        if let Some(other) = others.iter().find(|other| !has_sites && self.joining.contains(&other.id)) {
            return Err(RejoinDenial::OtherJoins(other.id));
        }
        if old.is_none() && !replaces_voter {
            self.check_founders(&others, name)?;
        }
        if !has_sites || old.as_ref().is_some_and(|old| !old.learner) {
            check_strict_reconfig(&others, &Change::Add(new.clone()), &self.peers)
                .map_err(|_| RejoinDenial::Unhealthy)?;
        }
        match old {
            Some(old) if !self.silent.contains(&old.id) => Err(RejoinDenial::NotSilent(old.id)),
            old => Ok(old),
        }
    }

    /// The old cluster is gone when the founders bootstrap a new one only if they are its majority, and it has no standby.
    fn check_founders(&self, others: &[MemberRecord], name: &str) -> Result<(), RejoinDenial> {
        if self.sites.active.is_some() && self.sites.active != self.site {
            let may_bootstrap = |other: &&MemberRecord| {
                self.sites.members.get(&other.id).is_some_and(|site| site.may_bootstrap && !other.learner)
            };
            let founder = others.iter().find(may_bootstrap);
            return founder.map_or(Ok(()), |founder| Err(RejoinDenial::MayBootstrap(founder.id)));
        }
        let Some(founders) = &self.bootstrap_names else { return Ok(()) };
        let names =
            others.iter().filter(|other| other.is_started()).map(|other| other.name.as_str()).chain([name]);
        let (listed, unlisted): (Vec<_>, Vec<_>) =
            names.partition(|name| founders.iter().any(|founder| founder == name));
        if listed.len() > unlisted.len() { Ok(()) } else { Err(RejoinDenial::FoundersInMinority) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str, learner: bool) -> MemberRecord {
        MemberRecord {
            id: MemberId(id),
            name: name.to_owned(),
            peer_urls: vec![name.to_owned()],
            client_urls: Vec::new(),
            learner,
        }
    }

    /// `a` leads, `b` is connected, and all others are silent.
    fn plan(
        name: &str,
        url: &str,
        change: impl FnOnce(&mut RejoinContext),
    ) -> Result<Option<String>, RejoinDenial> {
        let rejoined = rejoined_member_id(7);
        let mut context = RejoinContext {
            members: vec![member(1, "a", false), member(2, "b", false), member(3, "c", false)],
            peers: PeerConnectivity {
                local: MemberId(1),
                connected: [MemberId(2)].into(),
                healthy: [MemberId(2)].into(),
            },
            silent: [MemberId(3), rejoined].into(),
            ..RejoinContext::default()
        };
        change(&mut context);
        context.plan(name, &member(9, url, true)).map(|old| old.map(|old| old.name))
    }

    #[test]
    fn auto_replace_takes_only_the_place_of_a_voter() {
        let (replaced, denied) = (Ok(Some("c".to_owned())), Err(RejoinDenial::NoSuchVoter));
        assert_eq!(plan("c", "c", |_| {}), replaced);
        assert_eq!(
            plan("c", "c", |all| all.members[2] = member(rejoined_member_id(7).0, "c", true)),
            replaced
        );
        assert_eq!(plan("c", "c", |all| all.vacated_urls = all.members.remove(2).peer_urls), Ok(None));
        assert_eq!(plan("c", "c", |all| all.members[2].learner = true), denied);
        assert_eq!(plan("c", "c", |all| all.members.truncate(2)), denied);
        for (name, url) in [("c", "d"), ("d", "c"), ("d", "d")] {
            assert_eq!(plan(name, url, |_| {}), denied, "{name} at {url}");
        }
        assert_eq!(plan("c", "d", |all| all.admits_new_names = true), replaced);
    }

    /// `a`, `b` and `c` are in the active site `east`, and the member that asks is in `site`.
    fn add_sites(context: &mut RejoinContext, site: Option<&str>, may_bootstrap: bool) {
        let parse = |name: &str| SiteName::try_from(name.to_owned()).expect("valid");
        let east = types::MemberSite::new(parse("east"), may_bootstrap);
        context.sites.members = context.members.iter().map(|member| (member.id, east.clone())).collect();
        (context.sites.active, context.site) = (Some(east.name), site.map(parse));
    }

    #[test]
    fn standby_joins_beside_absent_and_joining_members_unless_a_site_could_bootstrap() {
        let join = |site, may_bootstrap| {
            plan("d", "d", |all| {
                (all.admits_new_names, all.joining) = (true, [MemberId(2)].into());
                add_sites(all, site, may_bootstrap);
            })
        };
        assert_eq!(join(Some("west"), false), Ok(None));
        assert_eq!(join(Some("west"), true), Err(RejoinDenial::MayBootstrap(MemberId(1))));
        assert_eq!(join(Some("east"), true), Ok(None));
        assert_eq!(join(None, false), Err(RejoinDenial::NoSite));
    }

    #[test]
    fn member_with_a_site_is_replaced_and_a_voter_only_beside_a_healthy_majority() {
        let replace = |is_learner| {
            plan("c", "c", |all| {
                add_sites(all, Some("east"), true);
                all.members[2].learner = is_learner;
                all.peers.healthy.clear();
            })
        };
        assert_eq!((replace(true), replace(false)), (Ok(Some("c".to_owned())), Err(RejoinDenial::Unhealthy)));
    }

    #[test]
    fn rejoin_waits_until_it_cannot_harm_the_cluster() {
        assert_eq!(plan("c", "c", |all| all.silent.clear()), Err(RejoinDenial::NotSilent(MemberId(3))));
        assert_eq!(plan("c", "c", |all| all.peers.healthy.clear()), Err(RejoinDenial::Unhealthy));
        assert_eq!(
            plan("c", "c", |all| all.joining = [MemberId(2)].into()),
            Err(RejoinDenial::OtherJoins(MemberId(2)))
        );
        assert_eq!(plan("b", "c", |_| {}), Err(RejoinDenial::Ambiguous(MemberId(2), MemberId(3))));
        let short_list = |all: &mut RejoinContext| {
            (all.admits_new_names, all.bootstrap_names) = (true, Some(vec!["a".into(), "b".into()]));
        };
        assert_eq!(plan("d", "d", short_list), Err(RejoinDenial::FoundersInMinority));
    }
}

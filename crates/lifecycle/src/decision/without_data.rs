//! The decision for an empty data directory.
//!
//! INVARIANT: it never takes an id that an answering member has seen run.
//! INVARIANT: it bootstraps a new cluster only if every initial member says that it has neither data nor backups. One whose data a
//! recovery has replaced never does.

use stdx::shell_quote;
use types::{MemberId, MemberRecord};

use super::{Answer, BackupState, Decision, Peers, RefuseReason, Reply, StartFlags, WaitReason};
use crate::join::check_member_list;
use crate::status::{BackupCheck, MemberStatus, Phase};
use crate::{BootstrapConfig, BootstrapError};

type Peer<'a> = (&'a Answer, &'a MemberStatus);

pub(super) fn decide(flags: &StartFlags, peers: Peers<'_>, backups: &BackupState) -> Decision {
    if flags.successor.is_some() {
        return match flags.successor_with_leader(peers) {
            Some(peer) => join_recovered(flags, peer),
            None => peers.when_all_asked(Decision::Wait(WaitReason::NoSuccessor)),
        };
    }
    let running = running_members(flags, peers);
    let has_leader = running.iter().any(|(_, peer)| peer.has_leader());
    // A member that follows a leader knows what the silent ones know.
    if !has_leader {
        if peers.is_pending() {
            return Decision::Wait(WaitReason::FirstAnswers);
        }
        let is_unready = |(_, peer): &Peer<'_>| matches!(peer.phase, Phase::Opening | Phase::Fenced);
        if let Some((answer, _)) = peers.statuses().find(is_unready) {
            return Decision::Wait(WaitReason::NotRunning(answer.url.clone()));
        }
    }
    let Some(&newest) = running.iter().max_by_key(|(_, peer)| (peer.has_leader(), peer.applied)) else {
        return decide_bootstrap(flags, peers, backups);
    };
    if let Some((other, _)) = running.iter().find(|(_, peer)| peer.conflicts_with(newest.1)) {
        return Decision::Wait(WaitReason::TwoHistories(newest.0.url.clone(), other.url.clone()));
    }
    let has_run = |id| running.iter().any(|(_, peer)| peer.has_seen_run(id));
    let unused = flags.own_record(newest.1).map(|own| own.id).filter(|id| !has_run(*id));
    if flags.rejoins {
        peers.when_all_asked(decide_rejoin(flags, peers, newest, unused))
    } else {
        match decide_join(flags, newest, unused) {
            // The cluster may have lost its majority, and then takes this member after a recovery.
            Decision::Refuse(reason) if !has_leader && !flags.must_exist => {
                Decision::Wait(WaitReason::Blocked(reason))
            }
            refusal @ Decision::Refuse(_) => peers.when_all_asked(refusal),
            decision => decision,
        }
    }
}

/// The running members of a cluster that this one may belong to.
fn running_members<'a>(flags: &StartFlags, peers: Peers<'a>) -> Vec<Peer<'a>> {
    let counts = |(_, peer): &Peer<'_>| match peer.phase {
        Phase::Running => flags.rejoins || flags.may_take_id_from(peer),
        Phase::Bootstrapped => {
            flags.must_exist || peer.cluster == flags.cluster && peer.has_seen_run(flags.member)
        }
        _ => false,
    };
    let mut running: Vec<_> = peers.statuses().filter(counts).collect();
    // An outdated list can lead to other clusters too.
    if !flags.rejoins && running.iter().any(|(_, peer)| flags.own_record(peer).is_some()) {
        running.retain(|(_, peer)| flags.own_record(peer).is_some() || peer.cluster == flags.cluster);
    }
    running
}

/// With etcd's flags alone, the operator provides the identity.
fn decide_join(flags: &StartFlags, (answer, peer): Peer<'_>, unused: Option<MemberId>) -> Decision {
    // Its list is that of the cluster before the recovery, which grows back one member at a time.
    let is_former = peer
        .former_members()
        .iter()
        .flat_map(|former| &former.peer_urls)
        .any(|url| flags.own_urls.contains(url));
    if peer.recovery.is_some() && (is_former || unused.is_some()) {
        return join_recovered(flags, peer);
    }
    let is_awaited = unused.is_some_and(|id| peer.awaited.contains(&id));
    if flags.must_exist && flags.has_site && flags.own_record(peer).is_none() {
        return wait_to_be_added(flags);
    }
    // A member with a site lists all members of both sites, also those that have yet to join.
    if flags.must_exist && !is_awaited && !flags.has_site {
        let mut listed = flags.members.clone();
        for member in &mut listed {
            member.peer_urls = flags.recorded_urls(&member.peer_urls);
        }
        if let Err(error) = check_member_list(&flags.name, &listed, peer.cluster, &peer.members) {
            return Decision::Refuse(error.into());
        }
    }
    match (unused, flags.own_record(peer).or_else(|| peer.member_with_id(flags.member))) {
        (Some(id), _) => take_identity(flags, peer, id),
        (None, Some(own)) => Decision::Refuse(BootstrapError::AlreadyBootstrapped(own.id).into()),
        (None, None) => wait_for_other_cluster(flags, answer),
    }
}

/// Takes the identity that the recovered cluster of `peer` has for this member, or asks or waits for one.
fn join_recovered(flags: &StartFlags, peer: &MemberStatus) -> Decision {
    match flags.own_record(peer) {
        Some(own) if !peer.has_seen_run(own.id) => {
            Decision::Join(BootstrapConfig::joining(&flags.name, peer.cluster, own.id, peer.members.clone()))
        }
        _ if flags.rejoins => Decision::Rejoin(peer.leader_urls.clone()),
        Some(own) => Decision::Wait(WaitReason::Blocked(BootstrapError::AlreadyBootstrapped(own.id).into())),
        None => wait_to_be_added(flags),
    }
}

fn wait_to_be_added(flags: &StartFlags) -> Decision {
    let listed = flags.members.iter().filter(|own| own.id == flags.member);
    let urls: String = listed.map(|own| own.peer_urls.join(",")).collect();
    let reason = if flags.has_site { WaitReason::SiteMemberNotAdded } else { WaitReason::NotAdded };
    Decision::Wait(reason(shell_quote(&flags.name), shell_quote(urls)))
}

/// Nobody has vouched for an identity, so it takes one only if no member can know better. Otherwise it gets a new one.
fn decide_rejoin(
    flags: &StartFlags,
    peers: Peers<'_>,
    (answer, peer): Peer<'_>,
    unused: Option<MemberId>,
) -> Decision {
    if let Some(id) = unused.filter(|_| flags.may_take_id_from(peer)) {
        let have_all_answered = peer.voters().all(|voter| voter.id == id || peers.status_of(voter).is_some());
        // The operator who has restored one member is about to restore this one.
        let is_being_restored =
            peer.is_restored() && peer.members.iter().all(|member| member.client_urls.is_empty());
        let is_certain = !peer.is_etcd() && (peer.has_leader() || have_all_answered && !is_being_restored);
        if is_certain || peer.awaited.contains(&id) {
            return take_identity(flags, peer, id);
        }
    }
    if !peer.has_leader() {
        Decision::Wait(WaitReason::NoLeader(answer.url.clone()))
    } else if flags.has_site
        && peer.sites.active.is_none()
        && !peer.records().has_spread_voters
        && flags.own_record(peer).is_none()
    {
        Decision::Wait(WaitReason::NoActiveSite)
    } else {
        Decision::Rejoin(peer.leader_urls.clone())
    }
}

fn take_identity(flags: &StartFlags, peer: &MemberStatus, member: MemberId) -> Decision {
    // Beside data that is not in the log, two empty members must not be able to elect each other.
    if member == flags.member && !flags.must_exist && !peer.is_restored() && peer.awaited.is_empty() {
        return Decision::Bootstrap(flags.new_cluster());
    }
    Decision::Join(BootstrapConfig::joining(&flags.name, peer.cluster, member, peer.members.clone()))
}

/// No member of its cluster runs.
fn decide_bootstrap(flags: &StartFlags, peers: Peers<'_>, backups: &BackupState) -> Decision {
    let absent = absent_members(flags, peers);
    let empty_peers =
        || peers.statuses().filter(|(_, peer)| peer.phase == Phase::Empty && peer.cluster == flags.cluster);
    let url_with =
        |check| empty_peers().find(|(_, peer)| peer.backups == check).map(|(answer, _)| &answer.url);
    if flags.must_exist {
        // The others may have other flags, and wait for the result.
        if matches!(backups, BackupState::Unlisted) && empty_peers().next().is_some() {
            return Decision::Wait(WaitReason::BackupListing);
        }
        if flags.rejoins {
            return Decision::Wait(absent.into_iter().next().unwrap_or(WaitReason::NoCluster));
        }
        let reasons = format!(
            "{}. Start the members that may have data. Only if all have lost it, run `kvorum restore` for each",
            describe_silence(peers)
        );
        return Decision::Refuse(BootstrapError::NobodyAnswers { reasons }.into());
    }
    // A cluster that began with this member alone has others only if this member has run.
    if flags.is_called_by_cluster && flags.members.len() == 1 {
        return Decision::Wait(WaitReason::ClusterHasGrown);
    }
    match backups {
        BackupState::None => {}
        BackupState::Unlisted => return Decision::Wait(WaitReason::BackupListing),
        BackupState::Unreadable(why) => return Decision::Wait(WaitReason::BackupsUnreadable(why.clone())),
        BackupState::Found { location, command } => {
            let reason = RefuseReason::BackupsExist { location: location.clone(), command: command.clone() };
            // The others may only be slower to start. It exits only where it would have bootstrapped, and no member
            // needs to hear of the backups from it.
            let waits = !absent.is_empty()
                || empty_peers().any(|(_, peer)| peer.backups != BackupCheck::Found)
                || peers.statuses().any(|(_, peer)| peer.has_data());
            return if waits {
                Decision::Wait(WaitReason::Blocked(reason))
            } else {
                Decision::Refuse(reason)
            };
        }
    }
    if let Some((answer, _)) = peers.statuses().find(|(_, peer)| peer.has_data()) {
        return wait_for_other_cluster(flags, answer);
    }
    if let Some(url) = url_with(BackupCheck::Found) {
        return Decision::Wait(WaitReason::PeerHasBackups(url.clone()));
    }
    if let Some(url) = url_with(BackupCheck::Pending) {
        return Decision::Wait(WaitReason::PeerListsBackups(url.clone()));
    }
    match absent.into_iter().next() {
        Some(reason) => Decision::Wait(reason),
        _ if flags.kind == super::StartKind::Continued => Decision::Wait(WaitReason::DataIsGone),
        _ if let Some(ignored) = &flags.ignored_settings => {
            Decision::Refuse(RefuseReason::IgnoredSettings(ignored.clone()))
        }
        _ => Decision::Bootstrap(flags.new_cluster()),
    }
}

/// For each other initial member that has not agreed to this bootstrap, the reason.
fn absent_members(flags: &StartFlags, peers: Peers<'_>) -> Vec<WaitReason> {
    let objection = |member: &MemberRecord| {
        let answers = || peers.answers.iter().filter(|answer| member.peer_urls.contains(&answer.url));
        let url = member.peer_urls.join(",");
        let Some(peer) = answers().find_map(Answer::status) else {
            let cause = answers().map(describe_reply).next().unwrap_or_default();
            return Some(if flags.must_exist {
                WaitReason::Silent(url, cause)
            } else {
                WaitReason::InitialMemberSilent { name: member.name.clone(), url, cause }
            });
        };
        if peer.name.as_ref() != Some(&member.name) {
            return Some(WaitReason::OtherName(url, member.name.clone()));
        }
        if peer.cluster != flags.cluster {
            return Some(WaitReason::OtherFlags(url, peer.cluster));
        }
        (peer.backups == BackupCheck::Failed).then_some(WaitReason::PeerBackupsUnreadable(url))
    };
    let mut absent: Vec<_> =
        flags.members.iter().filter(|member| member.id != flags.member).filter_map(objection).collect();
    // A mistake in the flags is the more useful reason.
    absent.sort_by_key(|reason| {
        (
            matches!(reason, WaitReason::Silent(..) | WaitReason::InitialMemberSilent { .. }),
            matches!(reason, WaitReason::OtherFlags(..)),
        )
    });
    absent
}

fn wait_for_other_cluster(flags: &StartFlags, answer: &Answer) -> Decision {
    let url = answer.url.clone();
    let listed = answer.status().and_then(|peer| Some((peer, flags.own_record(peer)?)));
    Decision::Wait(match listed {
        Some((peer, own)) if peer.has_seen_run(own.id) => WaitReason::ListedByOtherCluster(url),
        Some(_) => WaitReason::AlreadyAdded(url),
        // Nobody could add it now.
        None if answer.status().is_some_and(|peer| !peer.is_etcd() && !peer.has_leader()) => {
            WaitReason::NoLeader(url)
        }
        None => WaitReason::Blocked(BootstrapError::ClusterRuns { url, name: flags.name.clone() }.into()),
    })
}

fn describe_reply(answer: &Answer) -> String {
    match &answer.reply {
        Reply::Silent(why) => why.clone(),
        Reply::Pending | Reply::Status(_) => "it has no data".to_owned(),
    }
}

fn describe_silence(peers: Peers<'_>) -> String {
    if peers.answers.is_empty() {
        return "--initial-cluster contains only this member: add the other members".to_owned();
    }
    let reasons = peers.answers.iter().map(|answer| format!("{}: {}", answer.url, describe_reply(answer)));
    reasons.collect::<Vec<_>>().join("; ")
}

impl StartFlags {
    fn new_cluster(&self) -> BootstrapConfig {
        BootstrapConfig {
            joins: false,
            cluster: self.cluster,
            member: self.member,
            members: self.members.clone(),
        }
    }

    fn recorded_urls(&self, urls: &[String]) -> Vec<String> {
        urls.iter().map(|url| self.aliases.get(url).unwrap_or(url).clone()).collect()
    }

    /// The member that `peer` has at this member's peer URLs.
    pub(crate) fn own_record<'a>(&self, peer: &'a MemberStatus) -> Option<&'a MemberRecord> {
        let listed = self.members.iter().find(|own| own.id == self.member)?;
        peer.member_at(&self.recorded_urls(&listed.peer_urls))
    }

    /// Whether the flags mean the cluster of `peer`. A converted cluster has the id that etcd once gave it.
    fn may_take_id_from(&self, peer: &MemberStatus) -> bool {
        self.must_exist
            || peer.cluster == self.cluster
            || self.own_record(peer).is_some_and(|own| peer.awaited.contains(&own.id))
    }
}

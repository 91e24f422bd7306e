//! The state and the next step that belong to each reason for waiting or exiting.

use types::{MemberCondition, MemberState, NextStep};

use super::Observation;
use crate::decision::{Answer, RefuseReason, Reply, StartFlags, WaitReason};
use crate::recovery::join_names;
use crate::{BootstrapError, MemberStatus};

/// The state says this.
const FENCED_PREFIX: &str = "this member is fenced: ";

impl RefuseReason {
    pub(super) fn condition(&self) -> MemberCondition {
        let state = if matches!(self, Self::Fenced(_)) { MemberState::Fenced } else { MemberState::Waiting };
        let reason = match self {
            // The command for the restore has the cluster's token.
            Self::BackupsExist { .. } => "it has no data, but there are backups; see its log".to_owned(),
            _ => self.to_string().replace(FENCED_PREFIX, ""),
        };
        state.because(reason, self.next_step())
    }

    fn next_step(&self) -> NextStep {
        match self {
            Self::Bootstrap(BootstrapError::AlreadyBootstrapped(_))
            | Self::Damaged(_)
            | Self::Fenced(_)
            | Self::OtherMember(_)
            | Self::RunsTwice(_) => NextStep::ReplaceMember,
            Self::Bootstrap(BootstrapError::NobodyAnswers { .. }) => NextStep::StartMembers,
            Self::Bootstrap(BootstrapError::ClusterRuns { .. }) => NextStep::AddMember,
            Self::Bootstrap(BootstrapError::OtherCluster { .. })
            | Self::OtherRestore(_)
            | Self::OtherHistory(_) => NextStep::ChooseHistory,
            Self::Bootstrap(_) | Self::IgnoredSettings(_) | Self::OtherAttributes { .. } => {
                NextStep::CorrectFlags
            }
            Self::BackupsExist { .. } => NextStep::Restore,
            Self::QuorumExists(_) | Self::ForceRefusedBefore(_) | Self::OtherIsForced(_) => {
                NextStep::RemoveForceFlag
            }
        }
    }
}

impl WaitReason {
    fn next_step(&self) -> NextStep {
        match self {
            Self::FirstAnswers | Self::BackupListing | Self::PeerListsBackups(_) | Self::NotRunning(_) => {
                NextStep::None
            }
            Self::Silent(..)
            | Self::InitialMemberSilent { .. }
            | Self::NoLeader(_)
            | Self::Fenced(_)
            | Self::NoSuccessor => NextStep::StartMembers,
            Self::Blocked(refusal) => refusal.next_step(),
            Self::BackupsUnreadable(_)
            | Self::PeerBackupsUnreadable(_)
            | Self::OtherName(..)
            | Self::OtherFlags(..)
            | Self::NoActiveSite => NextStep::CorrectFlags,
            Self::ClusterHasGrown | Self::CalledByOtherCluster(_) | Self::ListedByOtherCluster(_) => {
                NextStep::ReplaceMember
            }
            Self::AlreadyAdded(_) => NextStep::SetStateExisting,
            Self::TwoHistories(..) | Self::SuccessorGivenUp => NextStep::ChooseHistory,
            Self::NoCluster | Self::DataIsGone | Self::PeerHasBackups(_) => NextStep::Restore,
            Self::LeaderReported(_) => NextStep::RemoveForceFlag,
            Self::Superseded => NextStep::Rejoin,
            Self::NotAdded(..) | Self::SiteMemberNotAdded(..) => NextStep::AddMember,
        }
    }

    pub(super) fn condition(&self, state: MemberState) -> MemberCondition {
        let reason = match self {
            Self::Blocked(refusal) => refusal.condition().reason,
            // An error of a bucket may quote credentials.
            Self::BackupsUnreadable(_) => {
                "it has no data, and cannot list the backups; see its log".to_owned()
            }
            _ => self.to_string().replace(FENCED_PREFIX, ""),
        };
        state.because(reason, self.next_step())
    }
}

/// The step for what a leader, of any version, has answered to a request for an identity.
pub(super) fn step_after_denial(reason: &str) -> NextStep {
    if reason.contains(&membership::RejoinDenial::NoSuchVoter.to_string()) {
        NextStep::AddMember
    } else if reason.contains(" --") {
        NextStep::CorrectFlags
    } else {
        NextStep::None
    }
}

/// Replaces a step that would fail, or would not be enough, with these answers to a member without usable data.
pub(super) fn fit_to_answers(step: NextStep, flags: &StartFlags, answers: &[Answer]) -> NextStep {
    if step == NextStep::StartMembers && answers.is_empty() {
        return NextStep::CorrectFlags;
    }
    // etcd does not say whether it has a leader.
    let running =
        answers.iter().filter_map(Answer::status).filter(|peer| !peer.is_etcd() && !peer.members.is_empty());
    let Some(peer) = running.max_by_key(|peer| (peer.has_leader(), peer.applied)) else { return step };
    let is_listed = flags.own_record(peer).is_some();
    let step = match step {
        NextStep::CorrectFlags if flags.must_exist && !flags.rejoins && !is_listed => NextStep::AddMember,
        NextStep::AddMember if is_listed => NextStep::ReplaceMember,
        step => step,
    };
    match step {
        NextStep::StartMembers | NextStep::ReplaceMember
            if answers.iter().all(|answer| answer.status().is_some_and(|peer| !peer.has_data())) =>
        {
            NextStep::Restore
        }
        NextStep::AddMember | NextStep::ReplaceMember if !peer.has_leader() => NextStep::StartMembers,
        // That is not the cluster which it waits for.
        NextStep::StartMembers if peer.has_leader() => NextStep::ChooseHistory,
        step => step,
    }
}

/// For a running member without a leader: the condition if another process is in its place, or another history in that of its peers.
pub(super) fn find_displacement(own: &MemberStatus, answers: &[Answer]) -> Option<MemberCondition> {
    let is_taken = |answer: &&Answer| answer.status().is_some_and(|peer| peer.name != own.name);
    if let Some(Answer { url, .. }) = at_own_urls(own, answers).find(is_taken) {
        let reason = format!(
            "its data is that of the member at {url}, where another process answers, so no peer can reach it"
        );
        return Some(MemberState::Waiting.because(reason, NextStep::CheckPeerUrl));
    }
    let is_other = |peer: &MemberStatus| {
        peer.has_leader()
            && (own.conflicts_with(peer)
                || peer.applied > own.applied && peer.member_with_id(own.member).is_none())
    };
    let Answer { url, .. } =
        answers.iter().find(|answer| !answer.url.is_empty() && answer.status().is_some_and(is_other))?;
    let reason = format!(
        "it has no leader, and the cluster that serves at {url} has another history, or lacks this member"
    );
    Some(MemberState::Waiting.because(reason, NextStep::ChooseHistory))
}

/// For a running member that has had no leader for a while: the condition, unless missing connections are all that is wrong.
pub(super) fn explain_missing_leader(
    own: &MemberStatus,
    answers: &[Answer],
    has_quorum: bool,
) -> Option<MemberCondition> {
    let peers = || answers.iter().filter_map(Answer::status).filter(|peer| !own.conflicts_with(peer));
    let url = &at_own_urls(own, answers).next()?.url;
    // Its own request can fail where those of its peers succeed: behind NAT, or if only this machine resolves the name to loopback.
    let is_confirmed = peers().any(|peer| {
        peer.has_leader() || peer.peer_failures.iter().any(|text| is_about_own_url(own, answers, text))
    });
    let (reason, step) = if let Some(failures) = own_failures(own, answers).filter(|_| is_confirmed) {
        (
            format!(
                "it has no leader, and cannot reach itself at its recorded peer URL {}",
                failures.join("; ")
            ),
            NextStep::CheckPeerUrl,
        )
    } else if !has_quorum {
        return None;
    } else if peers().any(MemberStatus::has_leader) {
        (
            format!("the others have a leader, which does not reach it at its recorded peer URL {url}"),
            NextStep::CheckPeerUrl,
        )
    } else if !own.is_learner()
        && peers()
            .all(|one| one.is_learner() || peers().any(|peer| peer.applied > one.handshake.last_entry.1))
    {
        ("there is no leader, and a learner has entries that every voter lacks, as after a disk was set back".to_owned(), NextStep::ChooseHistory)
    } else {
        (
            "it reaches a quorum, which elects no leader; check the links between the other members"
                .to_owned(),
            NextStep::StartMembers,
        )
    };
    Some(MemberState::Waiting.because(reason, step))
}

/// What to add to the reason for a missing quorum, if the member's address may have changed, and no peer can confirm that.
pub(super) fn moved_member_hint(own: &MemberStatus, answers: &[Answer]) -> &'static str {
    let is_unanswered = own_failures(own, answers).is_some_and(|failures| !failures.is_empty());
    if is_unanswered && !own.has_had_leader {
        " (if they run, check whether the addresses have changed, because its own peer URL does not answer either)"
    } else {
        ""
    }
}

/// Why the requests to the member's own URLs have failed, if all have.
fn own_failures(own: &MemberStatus, answers: &[Answer]) -> Option<Vec<String>> {
    at_own_urls(own, answers).map(describe_failure).collect()
}

/// Whether one of a peer's [`MemberStatus::peer_failures`] is about this member.
fn is_about_own_url(own: &MemberStatus, answers: &[Answer], failure: &str) -> bool {
    at_own_urls(own, answers).any(|to| failure.contains(&format!(" at {}: ", to.url)))
}

/// `URL: CAUSE`, if the request has failed.
pub(super) fn describe_failure(answer: &Answer) -> Option<String> {
    let Reply::Silent(cause) = &answer.reply else { return None };
    Some(format!("{}: {cause}", answer.url))
}

/// Adds why a running member does not reach its peers, and why they do not reach it.
pub(super) fn with_peer_failures(
    mut condition: MemberCondition,
    Observation { own, answers, connected, .. }: &Observation,
) -> MemberCondition {
    let describe = |answer: &Answer| {
        let peer =
            own.member_at(std::slice::from_ref(&answer.url)).filter(|peer| !connected.contains(&peer.id))?;
        let (name, cause) = (own.name.as_ref()?, describe_failure(answer)?);
        Some((format!("{name} cannot reach {} at {cause}", join_names([peer])), !peer.learner))
    };
    let outgoing: Vec<_> = answers.iter().filter_map(describe).collect();
    if condition.state != MemberState::Serving && condition.next_step != NextStep::ChooseHistory {
        let incoming = answers
            .iter()
            .filter_map(Answer::status)
            .flat_map(|peer| peer.peer_failures.iter().map(|text| (text.clone(), !peer.is_learner())))
            .filter(|(text, _)| is_about_own_url(own, answers, text));
        add_causes(&mut condition, outgoing.iter().cloned().chain(incoming));
    }
    condition.peer_failures = outgoing.into_iter().map(|(text, _)| text).collect();
    condition
}

/// Appends the causes of failed connections, each with whether the peer may be a voter. A voter that TLS rejects is running, so
/// TLS is the first thing to correct. A learner adds nothing to a quorum.
pub(super) fn add_causes(condition: &mut MemberCondition, causes: impl Iterator<Item = (String, bool)>) {
    let mut is_rejected = tls::is_rejection(&condition.reason);
    for (cause, is_voter) in causes {
        is_rejected |= is_voter && tls::is_rejection(&cause);
        condition.reason.extend(["; ", &cause]);
    }
    if is_rejected && condition.next_step != NextStep::None {
        condition.reason += "; correct TLS, and start any member that is down";
        condition.next_step = NextStep::CheckTls;
    }
}

fn at_own_urls<'a>(own: &'a MemberStatus, answers: &'a [Answer]) -> impl Iterator<Item = &'a Answer> {
    answers.iter().filter(|answer| {
        own.member_with_id(own.member).is_some_and(|member| member.peer_urls.contains(&answer.url))
    })
}

#[cfg(test)]
mod tests {
    use types::{MemberId, MemberRecord};

    use super::*;

    fn url(number: u64) -> String {
        format!("https://m{number}:2380")
    }

    fn status(number: u64) -> MemberStatus {
        let record = |number| MemberRecord {
            id: MemberId(number),
            name: format!("m{number}"),
            peer_urls: vec![url(number)],
            client_urls: Vec::new(),
            learner: false,
        };
        MemberStatus {
            member: MemberId(number),
            members: (1..=5).map(record).collect(),
            ..MemberStatus::default()
        }
    }

    /// Only the second member may answer.
    fn answers(second: Option<&MemberStatus>) -> Vec<Answer> {
        let reply = |number| match second.cloned().filter(|_| number == 2) {
            Some(status) => Reply::Status(Box::new(status)),
            None => Reply::Silent("connection closed".to_owned()),
        };
        (1..=5).map(|number| Answer::new(&url(number), reply(number))).collect()
    }

    #[test]
    fn own_peer_url_is_blamed_only_if_a_peer_confirms_it() {
        let step = |second: Option<MemberStatus>| {
            explain_missing_leader(&status(1), &answers(second.as_ref()), false).map(|it| it.next_step)
        };
        let failing = |to| MemberStatus {
            peer_failures: vec![format!("m2 cannot reach m{to} at {}: connection refused", url(to))],
            ..status(2)
        };
        assert_eq!([step(None), step(Some(status(2))), step(Some(failing(3)))], [None; 3]);
        assert_eq!(step(Some(failing(1))), Some(NextStep::CheckPeerUrl));
        let led = MemberStatus { leader_urls: vec![url(3)], ..status(2) };
        assert_eq!(step(Some(led)), Some(NextStep::CheckPeerUrl));
    }

    #[test]
    fn changed_addresses_are_suggested_only_before_the_first_leader() {
        assert!(moved_member_hint(&status(1), &answers(None)).contains("addresses have changed"));
        let served = MemberStatus { has_had_leader: true, ..status(1) };
        assert_eq!(moved_member_hint(&served, &answers(None)), "");
    }
}

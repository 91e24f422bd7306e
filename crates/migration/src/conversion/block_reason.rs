//! Logs why no etcd data can be chosen.

use etcd_datadir::StateDigest;
use tracing::warn;
use types::MemberId;

use super::comparison::{BlockReason, is_confirmed_by_majority};
use super::member_state::MemberState;

/// `claims` includes `own`. `absent` describes the other members.
pub(super) fn log_reason(
    obstacle: BlockReason,
    own: &MemberState<StateDigest>,
    claims: &[&MemberState<StateDigest>],
    absent: Vec<String>,
) {
    let describe = |claim: &&MemberState<StateDigest>| {
        let (member, log) = (MemberId(claim.member), &claim.log);
        format!(
            "{member} has entries {} to {}, committed up to {}",
            log.applied.index, log.last.index, log.committed.index
        )
    };
    let members = claims.iter().map(describe).chain(absent).collect::<Vec<_>>().join("; ");
    let voters = own.log.voters.len();
    match obstacle {
        BlockReason::NoMajority => warn!(
            members,
            voters,
            "waiting for a majority of the members to start on etcd's data; if they are lost, use --force-new-cluster"
        ),
        BlockReason::NoCommonPoint => warn!(
            members,
            voters,
            "the members that have started cannot compare etcd's data, because one is too far behind; waiting for the \
             others. If there are none, start the member with the most entries with --force-new-cluster"
        ),
        BlockReason::Different => {
            let pairs = claims.iter().flat_map(|one| claims.iter().map(move |other| (one, other)));
            let pairs = pairs.filter(|(one, other)| one.member < other.member);
            let differences: Vec<_> =
                pairs.filter_map(|(one, other)| describe_differences(one, other)).collect();
            warn!(
                members,
                voters,
                differences = differences.join("; "),
                "etcd's data differs between the members, and no majority agrees; waiting for the others. To choose one \
                 member's data without a comparison, start that member with --force-new-cluster"
            );
        }
        BlockReason::Committed(member) => warn!(
            members, voters, member = %MemberId(member),
            "a member has committed entries that the majority lacks; waiting. To keep them, start that member with \
             --force-new-cluster. To go on without them, stop it"
        ),
    }
}

/// How the data of `own` differs from that of a majority, if it does.
pub(super) fn diff_from_majority(
    own: &MemberState<StateDigest>,
    claims: &[&MemberState<StateDigest>],
) -> Option<String> {
    claims
        .iter()
        .filter(|other| is_confirmed_by_majority(other, claims))
        .find_map(|other| describe_differences(own, other))
}

fn describe_differences(one: &MemberState<StateDigest>, other: &MemberState<StateDigest>) -> Option<String> {
    one.digests.iter().find_map(|(point, digest)| {
        let parts =
            digest.differences(other.digest_at(*point).filter(|theirs| *theirs != digest)?).join(", ");
        Some(format!(
            "{} against {} at entry {}: {parts}",
            MemberId(one.member),
            MemberId(other.member),
            point.index
        ))
    })
}

//! Tells the operator why no etcd data can be chosen.

use etcdfolder::Digest;
use tracing::warn;
use types::{ClusterId, MemberId};

use super::claim::Claim;
use super::comparison::{Obstacle, is_confirmed};
use super::peers::Peer;

/// `claims` includes `own`. `peers` are all that answer, of any cluster.
pub(super) fn log(
    obstacle: Obstacle,
    own: &Claim<Digest>,
    claims: &[&Claim<Digest>],
    (peers, cluster): (&[Peer], ClusterId),
) {
    let describe = |claim: &&Claim<Digest>| {
        let (member, log) = (MemberId(claim.member), &claim.log);
        format!(
            "{member} has entries {} to {}, committed up to {}",
            log.applied.index, log.last.index, log.committed.index
        )
    };
    let without_data =
        peers.iter().filter(|peer| peer.cluster != cluster || peer.report.etcd.is_none()).map(|peer| {
            let what = if peer.cluster == cluster {
                "runs without etcd's data"
            } else {
                "belongs to another cluster"
            };
            format!("{} {what}", peer.url)
        });
    let members = claims.iter().map(describe).chain(without_data).collect::<Vec<_>>().join("; ");
    let voters = own.log.voters.len();
    match obstacle {
        Obstacle::NoMajority => warn!(
            members,
            voters,
            "waiting for a majority of the members to start on etcd's data; if they are lost, use --force-new-cluster"
        ),
        Obstacle::NoCommonPoint => warn!(
            members,
            voters,
            "the members that have started cannot compare etcd's data, because one is too far behind; waiting for the \
             others. If they are lost, start the member with the most entries with --force-new-cluster"
        ),
        Obstacle::Different => {
            let pairs = claims.iter().flat_map(|one| claims.iter().map(move |other| (one, other)));
            let pairs = pairs.filter(|(one, other)| one.member < other.member);
            let differences: Vec<_> = pairs.filter_map(|(one, other)| differences(one, other)).collect();
            warn!(
                members,
                voters,
                differences = differences.join("; "),
                "etcd's data differs between the members, and no majority agrees; waiting for the others. To choose one \
                 member's data without a comparison, start that member with --force-new-cluster"
            );
        }
        Obstacle::Committed(member) => warn!(
            members, voters, member = %MemberId(member),
            "a member has committed entries that the majority lacks; waiting. To keep them, start that member with \
             --force-new-cluster. To go on without them, stop it"
        ),
    }
}

/// How the data of `own` differs from that of a majority, if it does.
pub(super) fn outvoted(own: &Claim<Digest>, claims: &[&Claim<Digest>]) -> Option<String> {
    claims.iter().filter(|other| is_confirmed(other, claims)).find_map(|other| differences(own, other))
}

fn differences(one: &Claim<Digest>, other: &Claim<Digest>) -> Option<String> {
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

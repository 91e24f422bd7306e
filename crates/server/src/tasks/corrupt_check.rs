//! Checks that all members have the same data: compares their hashes at one index. The majority of the voters is right.
//!
//! Fingerprints cover what was applied, and cost nothing to compare. Content hashes (`content_hash`) cover what is stored.
//! A member that differs gets the CORRUPT alarm and stops serving clients.
//!
//! INVARIANT: a member is declared corrupt only if more than half of all voters agree on another hash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use command::Command;
use raft_node::ProposalKind;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use transport::Transport;
use types::{Alarm, AlarmKind, Index, MemberId, Revision};

use crate::node::Node;
use crate::state::ticket::WriteTicket;

/// How often a peer is asked if it has not applied the index yet.
const TRIES_MAX: usize = 10;
/// The pause before it is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The maximum length of an answer, which is a number.
const ANSWER_BYTES_MAX: usize = 64;
/// The time limit for asking one peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for the content hashes of all members is this,
const HASH_TIMEOUT: Duration = Duration::from_secs(30);
/// and a second for every so many bytes of the database.
const HASHED_BYTES_PER_SECOND: u64 = 16 << 20;

/// What a member says when it is asked for a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashAnswer {
    Hash(u64),
    /// It has none at this index, at least not yet.
    Pending,
    Unreachable,
}

impl HashAnswer {
    pub(crate) fn hash(self) -> Option<u64> {
        if let Self::Hash(hash) = self { Some(hash) } else { None }
    }
}

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HashVerdict {
    /// There is no known difference.
    Agreed,
    /// These members differ from the majority.
    Diverged(Vec<MemberId>),
    /// All voters have answered, and there is no majority.
    Split,
}

/// Compares the answers of some members. Those of learners are compared with the majority, but do not count in it.
pub(crate) fn majority_verdict(answers: &[(MemberId, u64)], voters: &[MemberId]) -> HashVerdict {
    if answers.windows(2).all(|pair| pair[0].1 == pair[1].1) {
        return HashVerdict::Agreed;
    }
    let mut tally: BTreeMap<u64, usize> = BTreeMap::new();
    for (_, fingerprint) in answers.iter().filter(|(member, _)| voters.contains(member)) {
        *tally.entry(*fingerprint).or_default() += 1;
    }
    let answered: usize = tally.values().sum();
    match tally.into_iter().find(|(_, votes)| *votes > voters.len() / 2) {
        Some((right, _)) => {
            let is_wrong = |answer: &&(MemberId, u64)| answer.1 != right;
            HashVerdict::Diverged(answers.iter().filter(is_wrong).map(|(member, _)| *member).collect())
        }
        None if answered == voters.len() => HashVerdict::Split,
        None => HashVerdict::Agreed,
    }
}

/// The initial check: returns when this member's content was compared, and a resulting alarm is in force.
pub(crate) async fn initial_check(node: &Node, me: MemberId) {
    let (before, hashes) = (node.shared.applied_index(), &node.content_hashes);
    let mut proposed: Option<Instant> = None;
    // On an almost full disk, no hash is finished.
    while !node.disk.is_low() {
        if let Some(index) = hashes.newest_hash_index().filter(|index| *index > before) {
            compare_content_hashes(node, me, index).await;
            break;
        }
        if proposed.is_none_or(|at| at.elapsed() > node.transport.with_round_trips(PEER_TIMEOUT))
            && hashes.is_check_due(Duration::ZERO, Revision(0))
        {
            node.propose_without_reply(&Command::CheckHash);
            proposed = Some(Instant::now());
        }
        tokio::time::sleep(RETRY_PAUSE / 10).await;
    }
    compare_fingerprints(node, me, Some(me)).await;
}

/// Compares the fingerprints at this member's newest index, and raises alarms for those that differ. With `only`, an
/// alarm is raised for that member alone.
pub(crate) async fn compare_fingerprints(node: &Node, me: MemberId, only: Option<MemberId>) {
    let Some((index, own)) = node.state.load().fingerprints.newest() else { return };
    let verdict =
        compare_with_peers(node, (me, own.0), &format!("/kvorum/fingerprint?index={}", index.0)).await;
    raise_corrupt_alarms(node, index, verdict, only).await;
}

/// Compares the content hashes after entry `index`, and raises alarms for the members that differ.
pub(crate) async fn compare_content_hashes(node: &Node, me: MemberId, index: Index) {
    let Some(own) = node.content_hashes.hash_at_index(index) else { return };
    let verdict = compare_with_peers(node, (me, own.into()), &content_hash_path(index)).await;
    raise_corrupt_alarms(node, index, verdict, None).await;
}

async fn raise_corrupt_alarms(node: &Node, index: Index, verdict: HashVerdict, only: Option<MemberId>) {
    let diverged = match verdict {
        HashVerdict::Agreed => return,
        HashVerdict::Diverged(members) => members,
        // No member has this id: the alarm informs operators, and takes no member out of service.
        HashVerdict::Split => vec![MemberId(0)],
    };
    for member in diverged.into_iter().filter(|member| only.is_none_or(|only| only == *member)) {
        let alarm = Alarm { member, kind: AlarmKind::Corrupt };
        if node.state.load().alarms.contains(alarm) {
            continue;
        }
        tracing::error!(
            { "member-id" } = %member, index = index.0,
            "the data of a member differs from the majority; raising the alarm CORRUPT"
        );
        let command = Command::Alarm { raise: true, member, kind: AlarmKind::Corrupt };
        let (reply, outcome) = oneshot::channel();
        node.propose_background(&command, ProposalKind::Normal, WriteTicket::with_reply(reply));
        // If it is not raised, the next comparison tries again.
        drop(tokio::time::timeout(node.transport.with_round_trips(PEER_TIMEOUT), outcome).await);
    }
}

async fn compare_with_peers(node: &Node, own: (MemberId, u64), path: &str) -> HashVerdict {
    let voters = node.state.load().members.voters();
    let peers = query_peer_hashes(node, path).await.filter_map(|(peer, answer)| Some((peer, answer.hash()?)));
    let answers: Vec<_> = peers.chain([own]).collect();
    majority_verdict(&answers, &voters)
}

/// The content hashes after entry `index`, of the members that have finished theirs.
pub(crate) async fn collect_content_hashes(node: &Node, index: Index) -> BTreeMap<MemberId, u64> {
    let answers = query_content_hashes(node, index).await;
    answers.into_iter().filter_map(|(member, answer)| Some((member, answer.hash()?))).collect()
}

/// Asks every member for its content hash after entry `index`.
pub(crate) async fn query_content_hashes(node: &Node, index: Index) -> BTreeMap<MemberId, HashAnswer> {
    let peers = query_peer_hashes(node, &content_hash_path(index)).await;
    let own = node.content_hashes.hash_at_index(index);
    let own = own.map_or(HashAnswer::Pending, |own| HashAnswer::Hash(own.into()));
    peers.chain([(node.peers.identity.member, own)]).collect()
}

/// How long the members may take for their content hashes.
pub(crate) fn content_hash_timeout(node: &Node) -> Duration {
    HASH_TIMEOUT + Duration::from_secs(node.state.load().store.db_size_bytes() / HASHED_BYTES_PER_SECOND)
}

fn content_hash_path(index: Index) -> String {
    format!("/kvorum/hash?index={}", index.0)
}

async fn query_peer_hashes(node: &Node, path: &str) -> impl Iterator<Item = (MemberId, HashAnswer)> + use<> {
    let (members, mut queries) = (node.state.load().members.list(), JoinSet::new());
    for peer in members.iter().map(|member| member.id).filter(|peer| *peer != node.peers.identity.member) {
        let query = query_hash(Arc::clone(&node.transport), peer, path.to_owned());
        let time_max = node.transport.with_round_trips(PEER_TIMEOUT);
        queries.spawn(async move {
            (peer, tokio::time::timeout(time_max, query).await.unwrap_or(HashAnswer::Unreachable))
        });
    }
    queries.join_all().await.into_iter()
}

async fn query_hash(transport: Arc<Transport>, peer: MemberId, path: String) -> HashAnswer {
    for _ in 0..TRIES_MAX {
        match transport.get(peer, &path).await {
            Ok(answer) => {
                let text = answer.read_to_end(ANSWER_BYTES_MAX).await.ok();
                let hash = text.and_then(|text| std::str::from_utf8(&text).ok()?.trim().parse().ok());
                return hash.map_or(HashAnswer::Unreachable, HashAnswer::Hash);
            }
            // It has not applied the index yet, or has already evicted its fingerprint.
            Err(transport::FetchError::Refused { status: 404, .. }) => tokio::time::sleep(RETRY_PAUSE).await,
            Err(_) => return HashAnswer::Unreachable,
        }
    }
    HashAnswer::Pending
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_blames_members_that_differ_from_majority() {
        let check = |answers: &[(u64, u64)], count: u64, expect: &HashVerdict| {
            let answers: Vec<_> = answers.iter().map(|(member, print)| (MemberId(*member), *print)).collect();
            let voters: Vec<_> = (1..=count).map(MemberId).collect();
            assert_eq!(majority_verdict(&answers, &voters), *expect, "{answers:?} of {count}");
        };
        let wrong = |members: &[u64]| HashVerdict::Diverged(members.iter().copied().map(MemberId).collect());
        check(&[(1, 7), (2, 7), (3, 7)], 3, &HashVerdict::Agreed);
        check(&[(1, 7), (2, 7), (3, 8)], 3, &wrong(&[3]));
        check(&[(1, 8), (2, 7), (3, 7)], 3, &wrong(&[1]));
        check(&[(1, 8), (2, 7)], 3, &HashVerdict::Agreed);
        check(&[(1, 8), (2, 7), (3, 9)], 3, &HashVerdict::Split);
        check(&[(1, 8), (2, 7)], 2, &HashVerdict::Split);
        check(&[(1, 8), (2, 7), (3, 7), (4, 8), (5, 7)], 5, &wrong(&[1, 4]));
        check(&[(1, 8), (2, 7), (3, 7)], 5, &HashVerdict::Agreed);
        check(&[(1, 8)], 1, &HashVerdict::Agreed);
        // The members above the count are learners.
        check(&[(1, 7), (2, 7), (3, 7), (4, 8), (5, 8), (6, 8), (7, 8)], 3, &wrong(&[4, 5, 6, 7]));
        check(&[(1, 7), (2, 8), (4, 8), (5, 8)], 3, &HashVerdict::Agreed);
        check(&[(1, 7), (2, 8), (3, 8)], 1, &wrong(&[2, 3]));
        check(&[(1, 7), (2, 8), (3, 8)], 2, &HashVerdict::Split);
    }
}

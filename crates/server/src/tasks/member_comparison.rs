//! The comparison of all members that an operator asks for: waits for their content hashes, and says what is wrong with whom.
//!
//! INVARIANT: unless all members have reported the same hash at the same index, at least one has a problem.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::{ApiError, MemberComparison, MemberHash};
use types::{Index, MemberId};

use crate::node::Node;
use crate::tasks::corrupt_check::{
    HashAnswer, HashVerdict, content_hash_timeout, majority_verdict, query_content_hashes,
};

/// The pause before the members are asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A member that does not answer is asked for at least this long.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);

const DIFFERS: &str = "differs from the majority of the voters";
const NO_MAJORITY: &str = "differs from another member, and no majority is known to be right";
const UNREACHABLE: &str = "was not compared, because it does not answer its peers";
const PENDING: &str =
    "was not compared, because it has no hash: it lags, has just restarted, or its disk is almost full";

/// Waits for the hashes that an entry after `before` has asked for, and compares them.
pub(crate) async fn wait_for_comparison(node: &Node, before: Index) -> Result<MemberComparison, ApiError> {
    let (began, timeout) = (Instant::now(), content_hash_timeout(node));
    loop {
        // A later request makes the members give up their hashes, so this follows the newest one.
        let index = node.content_hashes.wanted_index();
        if index > before {
            let answers = query_content_hashes(node, index).await;
            let is_awaited = |answer: &HashAnswer| match answer {
                HashAnswer::Hash(_) => false,
                HashAnswer::Pending => began.elapsed() < timeout,
                HashAnswer::Unreachable => began.elapsed() < UNREACHABLE_TIMEOUT,
            };
            if !answers.values().any(is_awaited) {
                return Ok(MemberComparison { index, members: describe_members(node, &answers) });
            }
        } else if began.elapsed() >= timeout {
            return Err(ApiError::TimedOut);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn describe_members(node: &Node, answers: &BTreeMap<MemberId, HashAnswer>) -> Vec<MemberHash> {
    let replicated = node.state.load();
    let voters = replicated.members.voters();
    let members = replicated.members.list().into_iter().map(|member| MemberHash {
        id: member.id,
        name: member.name,
        hash: answers.get(&member.id).and_then(|answer| answer.hash()),
        problem: problem_of(member.id, answers, &voters),
    });
    members.collect()
}

fn problem_of(
    member: MemberId,
    answers: &BTreeMap<MemberId, HashAnswer>,
    voters: &[MemberId],
) -> Option<&'static str> {
    let own = match answers.get(&member) {
        Some(HashAnswer::Hash(own)) => *own,
        Some(HashAnswer::Unreachable) => return Some(UNREACHABLE),
        Some(HashAnswer::Pending) | None => return Some(PENDING),
    };
    let hashes: Vec<_> =
        answers.iter().filter_map(|(member, answer)| Some((*member, answer.hash()?))).collect();
    match majority_verdict(&hashes, voters) {
        HashVerdict::Diverged(members) => members.contains(&member).then_some(DIFFERS),
        // The verdict overlooks a difference while too few voters have answered.
        HashVerdict::Agreed | HashVerdict::Split => {
            hashes.iter().any(|(_, hash)| *hash != own).then_some(NO_MAJORITY)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::HashAnswer::{Hash, Pending, Unreachable};
    use super::*;

    #[test]
    fn only_equal_hashes_of_all_members_leave_no_problem() {
        let members = [1, 2, 3].map(MemberId);
        for (answers, expected) in [
            ([Hash(7), Hash(7), Hash(7)], [None; 3]),
            ([Hash(7), Hash(8), Hash(7)], [None, Some(DIFFERS), None]),
            ([Hash(7), Hash(8), Hash(9)], [Some(NO_MAJORITY); 3]),
            ([Hash(7), Hash(7), Pending], [None, None, Some(PENDING)]),
            ([Hash(7), Hash(8), Unreachable], [Some(NO_MAJORITY), Some(NO_MAJORITY), Some(UNREACHABLE)]),
        ] {
            let answers: BTreeMap<_, _> = members.into_iter().zip(answers).collect();
            assert_eq!(members.map(|member| problem_of(member, &answers, &members)), expected, "{answers:?}");
        }
    }
}

//! The active alarms, and what ends them. An alarm stays after its cause is gone, so the advice follows the members' present state.
//!
//! INVARIANT: a compaction is advised only if a voter is known to need it, because it deletes history.

use proto::etcdserverpb::Member;

use super::facts::ClusterFacts;
use super::{Finding, Severity};

const ROOM_RATIO: f64 = types::QUOTA_ROOM_PERCENT as f64 / 100.0;
const FULL_RATIO: f64 = types::QUOTA_FULL_PERCENT as f64 / 100.0;

/// The sizes of a voter, in bytes.
struct VoterSpace<'a> {
    name: &'a str,
    size: f64,
    in_use: f64,
    quota: f64,
}

/// One finding for each kind of alarm.
pub(super) fn check_alarms(facts: &ClusterFacts) -> Vec<Finding> {
    let finding =
        |level, text: &str, hint: Option<&str>| Finding::of_cluster(level, "alarms", text.to_owned(), hint);
    let Some(alarms) = &facts.alarms else {
        return vec![finding(Severity::Note, "unknown: no member with a leader has listed them", None)];
    };
    if alarms.is_empty() {
        return vec![finding(Severity::Fine, "none", None)];
    }
    // Through a gRPC proxy, the members are not known.
    let may_be_member =
        |id: u64| facts.members.is_empty() || facts.members.iter().any(|member| member.id == id);
    let has_corrupt_member = alarms.iter().any(|(id, kind)| kind == "CORRUPT" && may_be_member(*id));
    let hint = |kind: &str| match kind {
        "NOSPACE" if has_corrupt_member => {
            format!("resolve CORRUPT first, because `alarm disarm` ends both alarms; {}", nospace_hint(facts))
        }
        "NOSPACE" => nospace_hint(facts),
        "CORRUPT" if has_corrupt_member => {
            "`endpoint hashkv --compare` shows which member differs; replacing it ends its alarm".to_owned()
        }
        _ => {
            "no present member has this id, so replacing one does not end the alarm: run `alarm disarm` once \
              `endpoint hashkv --compare` succeeds"
                .to_owned()
        }
    };
    let mut alarms: Vec<_> = alarms.iter().collect();
    alarms.sort_by_key(|(_, kind)| kind);
    let describe = |group: &[&(u64, String)]| {
        let names: Vec<_> = group.iter().map(|(id, kind)| format!("{kind} on member {id:x}")).collect();
        finding(Severity::Bad, &names.join(", "), Some(&hint(&group[0].1)))
    };
    alarms.chunk_by(|one, next| one.1 == next.1).map(describe).collect()
}

/// Each voter can raise the alarm again, whichever has raised it now. A learner raises none.
fn nospace_hint(facts: &ClusterFacts) -> String {
    let space = |member: &Member| {
        let probed = facts.probed.iter().find(|probed| probed.id == member.id)?;
        let status = probed.status.as_ref()?;
        let (size, in_use) = (status.db_size as f64, status.db_size_in_use as f64);
        Some(VoterSpace { name: &probed.name, size, in_use, quota: probed.quota_bytes()? })
    };
    let voters: Vec<_> = facts.members.iter().filter(|member| !member.is_learner).map(space).collect();
    let is_complete = voters.iter().all(Option::is_some);
    advise(&voters.into_iter().flatten().collect::<Vec<_>>(), is_complete)
}

fn advise(voters: &[VoterSpace<'_>], is_complete: bool) -> String {
    let fits = |bytes: f64, quota: f64| bytes < ROOM_RATIO * quota;
    let full: Vec<_> = voters.iter().filter(|voter| !fits(voter.size, voter.quota)).collect();
    let names = full.iter().map(|voter| voter.name).collect::<Vec<_>>().join(", ");
    let largest_quota = voters.iter().map(|voter| voter.quota).fold(0.0, f64::max);
    if voters.is_empty() {
        "the sizes of the members are not known: see Leave NOSPACE in docs/operations/failures.md".to_owned()
    } else if full.is_empty() && is_complete {
        "all voters are below their quota, so only `alarm disarm` is needed to accept writes again".to_owned()
    } else if full.is_empty() {
        "the voters that were checked are below their quota, but the others may be full; `alarm disarm` accepts writes \
         again, unless one of those raises the alarm anew"
            .to_owned()
    } else if full.iter().all(|voter| fits(voter.size, largest_quota)) {
        format!(
            "the quota is still too small on {names}: restart with the --quota-backend-bytes of the other members, and \
             then run `alarm disarm`"
        )
    } else if full.iter().all(|voter| fits(voter.in_use, voter.quota)) {
        format!(
            "freed space still counts towards the quota on {names}: run `defrag --cluster`, and then `alarm disarm`"
        )
    } else if full.iter().all(|voter| voter.size < FULL_RATIO * voter.quota) {
        format!(
            "little of the quota is left on {names}: `alarm disarm` alone accepts writes again; for more room, \
             raise --quota-backend-bytes, or run `compaction`, which deletes the history"
        )
    } else {
        format!(
            "the database is full on {names}: raise --quota-backend-bytes, or run `compaction`, which deletes the \
             history, and `defrag --cluster`; then run `alarm disarm`"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_is_advised_only_if_nothing_else_frees_a_voter() {
        let voter = |name, size, in_use, quota| VoterSpace { name, size, in_use, quota };
        let (raised, full) = (|| voter("a", 100.0, 100.0, 1000.0), || voter("b", 100.0, 100.0, 100.0));
        for (voters, is_complete, advice) in [
            (vec![raised(), voter("b", 100.0, 100.0, f64::INFINITY)], true, "only `alarm disarm`"),
            (vec![raised()], false, "the others may be full"),
            (vec![], false, "not known"),
            (vec![raised(), full()], true, "too small on b:"),
            (vec![voter("a", 100.0, 10.0, 100.0)], true, "on a: run `defrag"),
            (vec![voter("a", 95.0, 95.0, 100.0)], true, "left on a: `alarm disarm` alone"),
            (vec![voter("a", 90.0, 90.0, 100.0), full()], false, "full on a, b:"),
        ] {
            let hint = advise(&voters, is_complete);
            assert!(hint.contains(advice), "{hint}");
            assert_eq!(
                hint.contains("compaction"),
                advice.starts_with("full") || advice.starts_with("left"),
                "{hint}"
            );
        }
    }

    #[test]
    fn corrupt_alarm_is_disarmed_only_if_its_member_is_gone() {
        let hints = |corrupt: u64| {
            let facts = ClusterFacts {
                members: vec![Member { id: 1, ..Member::default() }],
                alarms: Some(vec![(1, "NOSPACE".to_owned()), (corrupt, "CORRUPT".to_owned())]),
                ..ClusterFacts::default()
            };
            check_alarms(&facts).into_iter().filter_map(|finding| finding.hint).collect::<Vec<_>>()
        };
        let (present, gone) = (hints(1), hints(2));
        assert!(!present[0].contains("disarm") && present[1].starts_with("resolve CORRUPT"), "{present:?}");
        assert!(gone[0].contains("run `alarm disarm`") && !gone[1].contains("CORRUPT"), "{gone:?}");
        assert!([&present[0], &gone[0]].iter().all(|hint| hint.contains("`endpoint hashkv --compare`")));
    }
}

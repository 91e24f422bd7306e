//! The active alarms, and what ends them.

use super::facts::ClusterFacts;
use super::{Finding, Severity};

const NOSPACE_HINT: &str =
    "`alarm resolve` frees space and disarms it. It deletes history only if that is needed, and asks first";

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
        "NOSPACE" => NOSPACE_HINT.to_owned(),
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

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::Member;

    use super::*;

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
        assert!(!present[0].contains("disarm") && present[1] == NOSPACE_HINT, "{present:?}");
        assert!(gone[0].contains("run `alarm disarm`"), "{gone:?}");
        assert!([&present[0], &gone[0]].iter().all(|hint| hint.contains("`endpoint hashkv --compare`")));
    }
}

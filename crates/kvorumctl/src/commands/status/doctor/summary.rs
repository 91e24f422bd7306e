//! Shortens the text report: what is fine on several members becomes one line for each check.
//!
//! INVARIANT: notes, warnings and bad findings are never merged.

use super::{ClusterFacts, Finding, Severity};

/// Merges the fine findings of members by area. `findings` are sorted by level and area.
pub(super) fn merge_fine_findings(findings: &[Finding], facts: &ClusterFacts) -> Vec<Finding> {
    let can_merge = |finding: &Finding| finding.level == Severity::Fine && !finding.member.is_empty();
    let groups = findings.chunk_by(|one, next| can_merge(one) && can_merge(next) && one.area == next.area);
    let merge = |group: &[Finding]| {
        let mut merged = merge_group(group)?;
        if group.iter().all(can_merge) {
            merged.note_unchecked(facts);
        }
        Some(merged)
    };
    let mut lines: Vec<_> = groups.filter_map(merge).collect();
    lines.sort_by_key(|line| std::cmp::Reverse(line.level));
    lines
}

/// The finding that is closest to a warning stands for its group.
fn merge_group(group: &[Finding]) -> Option<Finding> {
    let worst = group.iter().max_by(|one, next| one.measure.total_cmp(&next.measure))?.clone();
    // A member has one finding for each of its certificates.
    let is_one_each = group.windows(2).all(|pair| pair[0].member != pair[1].member);
    let count = format!("{} {}", group.len(), if is_one_each { "members" } else { "findings" });
    Some(if group.len() == 1 {
        worst
    } else if group.iter().all(|finding| finding.text == worst.text) {
        Finding { member: String::new(), text: format!("{} ({count})", worst.text), ..worst }
    } else {
        Finding { text: format!("{} (the worst of {count})", worst.text), ..worst }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fine_findings_of_members_are_merged() {
        use Severity::{Fine, Warning};
        let findings = [
            (Warning, "disk", "a", "40 ms", 40.0),
            (Warning, "disk", "b", "40 ms", 40.0),
            (Fine, "disk", "c", "1 ms", 1.0),
            (Fine, "quota", "a", "2 %", 2.0),
            (Fine, "quota", "b", "7 %", 7.0),
            (Fine, "quota", "c", "3 %", 3.0),
            (Fine, "tls", "", "--cert: 90 days", 0.0),
            (Fine, "tls", "a", "client: 50 days", -50.0),
            (Fine, "tls", "a", "peer: 60 days", -60.0),
            (Fine, "version", "a", "level 4", 0.0),
            (Fine, "version", "b", "level 4", 0.0),
        ]
        .map(|(level, area, member, text, measure)| Finding {
            member: member.to_owned(),
            measure,
            ..Finding::of_cluster(level, area, text.to_owned(), None)
        });
        let line = |finding: &Finding| format!("{}|{}", finding.member, finding.text);
        assert_eq!(
            merge_fine_findings(&findings, &ClusterFacts::default()).iter().map(line).collect::<Vec<_>>(),
            [
                "a|40 ms",
                "b|40 ms",
                "c|1 ms",
                "b|7 % (the worst of 3 members)",
                "|--cert: 90 days",
                "a|client: 50 days (the worst of 2 findings)",
                "|level 4 (2 members)",
            ]
        );
    }
}

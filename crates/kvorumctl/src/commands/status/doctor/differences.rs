//! Finds the members whose version or settings differ from those of the others.
//!
//! INVARIANT: a value is compared only among the members that report it. etcd and Kvorum 0.9.0 report no setting but the quota.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::MemberFacts;
use super::{Finding, Severity};
use crate::commands::status::labels::{label, label_values};

const SETTING_METRIC: &str = "kvorum_setting_info";
const VERSION_HINT: &str = "finish the upgrade: new features are off until all members have the same version";
const SETTINGS_HINT: &str =
    "give all members the same settings, and restart those that you have changed, one at a time";

/// The names of the members that have each value.
#[derive(Default)]
struct MembersByValue<'a>(BTreeMap<String, Vec<&'a str>>);

impl<'a> MembersByValue<'a> {
    fn of(members: &'a [MemberFacts], value: impl Fn(&MemberFacts) -> Option<String>) -> Self {
        let mut all = Self::default();
        for member in members {
            if let Some(value) = value(member) {
                all.0.entry(value).or_default().push(&member.name);
            }
        }
        all
    }

    /// Such as `A on m3, but B on m1, m2`, with the rarest value first. `None` if all are equal.
    fn describe_difference(&self) -> Option<String> {
        let mut groups: Vec<_> = self.0.iter().collect();
        groups.sort_by_key(|(_, names)| names.len());
        let mut clauses: Vec<_> =
            groups.iter().map(|(value, names)| format!("{value} on {}", names.join(", "))).collect();
        let usual = clauses.pop().filter(|_| !clauses.is_empty())?;
        Some(format!("{}, but {usual}", clauses.join(" and ")))
    }
}

/// Kvorum's own version. The status has the version of etcd that it is compatible with.
pub(super) fn kvorum_version(member: &MemberFacts) -> Option<String> {
    label_values(member.metrics.as_ref()?, "kvorum_version", "version").pop()
}

pub(super) fn check_versions(members: &[MemberFacts]) -> Option<Finding> {
    let own = MembersByValue::of(members, |member| Some(format!("Kvorum {}", kvorum_version(member)?)));
    let api = MembersByValue::of(members, |member| Some(member.status.as_ref()?.version.clone()));
    if let Some(difference) = own.describe_difference().or_else(|| api.describe_difference()) {
        let text = format!("members run different versions: {difference}");
        return Some(Finding::of_cluster(Severity::Warning, "version", text, Some(VERSION_HINT)));
    }
    let version = own.0.keys().chain(api.0.keys()).next()?;
    Some(Finding::of_cluster(
        Severity::Fine,
        "version",
        format!("all members that answer run {version}"),
        None,
    ))
}

pub(super) fn check_settings(members: &[MemberFacts]) -> Option<Finding> {
    let flags: BTreeSet<String> = members.iter().flat_map(|member| settings_of(member).into_keys()).collect();
    let describe = |flag: &String| {
        let values = MembersByValue::of(members, |member| settings_of(member).remove(flag));
        Some(format!("--{flag} is {}", values.describe_difference()?))
    };
    let differences: Vec<String> = flags.iter().filter_map(describe).collect();
    if !differences.is_empty() {
        let text = format!("members have different settings: {}", differences.join("; "));
        return Some(Finding::of_cluster(Severity::Warning, "settings", text, Some(SETTINGS_HINT)));
    }
    let (reporting, silent): (Vec<_>, Vec<_>) = members
        .iter()
        .filter_map(|member| {
            Some((member.name.as_str(), member.metrics.as_ref()?.sum(SETTING_METRIC).is_some()))
        })
        .partition(|(_, reports)| *reports);
    let silent: Vec<&str> = silent.iter().map(|(name, _)| *name).collect();
    let (level, text) = match (reporting.len(), silent.len()) {
        (0, _) | (1, 0) => return None,
        (_, 0) => (Severity::Fine, "the settings that members should share are equal".to_owned()),
        _ => (
            Severity::Note,
            format!("no difference was found, but only the quota is known of {}", silent.join(", ")),
        ),
    };
    Some(Finding::of_cluster(level, "settings", text, None))
}

/// The values by the names of their flags.
fn settings_of(member: &MemberFacts) -> BTreeMap<String, String> {
    let series = member.metrics.iter().flat_map(|metrics| metrics.values_with_labels(SETTING_METRIC));
    let reported = series.filter_map(|(labels, _)| {
        Some((label(&labels, "flag")?.to_owned(), label(&labels, "value")?.to_owned()))
    });
    let quota = member.quota_bytes().map(|bytes| ("quota-backend-bytes".to_owned(), format_quota(bytes)));
    reported.chain(quota).collect()
}

/// As the flag takes it, and never rounded.
fn format_quota(bytes: f64) -> String {
    match bytes as u64 {
        u64::MAX => "-1".to_owned(),
        bytes if bytes.is_multiple_of(1 << 30) => format!("{}GiB", bytes >> 30),
        bytes if bytes.is_multiple_of(1 << 20) => format!("{}MiB", bytes >> 20),
        bytes => bytes.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::support::metrics::Metrics;

    fn members(pages: [&str; 3]) -> Vec<MemberFacts> {
        let member = |(number, page): (u32, &str)| MemberFacts {
            name: format!("m{number}"),
            metrics: Some(Metrics::parse(page)),
            ..MemberFacts::default()
        };
        (1..).zip(pages).map(member).collect()
    }

    #[test]
    fn member_of_another_version_is_named_in_every_position() {
        for (at, others) in ["m2, m3", "m1, m3", "m1, m2"].into_iter().enumerate() {
            let mut pages = ["kvorum_version{version=\"0.10.0\"} 1"; 3];
            pages[at] = "kvorum_version{version=\"0.9.0\"} 1";
            let finding = check_versions(&members(pages)).expect("the versions are known");
            assert_eq!(finding.level, Severity::Warning);
            let difference = format!("Kvorum 0.9.0 on m{}, but Kvorum 0.10.0 on {others}", at + 1);
            assert!(finding.text.ends_with(&difference), "{finding:?}");
        }
    }

    #[test]
    fn member_that_reports_no_settings_differs_only_by_its_quota() {
        let old = "etcd_server_quota_backend_bytes 2.147483648e+09";
        let new = "etcd_server_quota_backend_bytes 2147483648\nkvorum_setting_info{flag=\"max-level\",value=\"7\"} 1";
        let check = |pages: [&str; 3]| check_settings(&members(pages));
        assert_eq!(check([old; 3]), None);
        assert_eq!(check([new; 3]).map(|finding| finding.level), Some(Severity::Fine));
        assert_eq!(check([new, old, new]).map(|finding| finding.level), Some(Severity::Note));
        let finding = check([new, "etcd_server_quota_backend_bytes -1", new]).expect("the quota differs");
        assert!(
            finding.text.ends_with(": --quota-backend-bytes is -1 on m2, but 2GiB on m1, m3"),
            "{finding:?}"
        );
    }
}

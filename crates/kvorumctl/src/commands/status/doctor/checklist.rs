//! The rules of docs/operations/checklist.md that depend on how a cluster is used: compaction, authentication, backups.
//!
//! INVARIANT: no finding here is `Bad`, so these rules never change the exit status.
//! INVARIANT: a warning needs evidence. What may be intended, or what a member does not report, is a note.

use super::facts::{ClusterFacts, MemberFacts};
use super::{Finding, Severity};
use crate::commands::support::metrics::Metrics;
use crate::commands::support::v2_auth::V2Auth;
use crate::output::pluralize;

const DAY: f64 = 24.0 * 3600.0;
/// The time without a compaction after which no client is assumed to compact, in seconds. A daily job stays below it.
const COMPACTION_AGE_WARNING: f64 = 2.0 * DAY;
/// The size from which an uncompacted history matters, in revisions or as a part of the quota. A new Kubernetes cluster
/// stays below both until its first compaction.
const HISTORY_REVISIONS_WARNING: f64 = 10_000.0;
const HISTORY_QUOTA_WARNING: f64 = 0.1;

const COMPACTION_HINT: &str = "set --auto-compaction-retention, for example to 8h, on all members; this deletes \
                               older revisions. See docs/operations/checklist.md";

/// Evaluates the checklist. `now` is in seconds since 1970.
pub(super) fn run_checks(facts: &ClusterFacts, now: f64) -> Vec<Finding> {
    let authentication = check_authentication(facts.v3_auth_enabled, &facts.probed);
    // The metrics of a gRPC proxy say nothing about the settings of the members.
    let members = if facts.members.is_empty() { &[] } else { facts.probed.as_slice() };
    let (compaction, history) = (check_compaction(members, now), check_history(members));
    [authentication, check_peer_port(facts, members), compaction, history, check_backups(members)]
        .into_iter()
        .flatten()
        .collect()
}

fn all_metrics(members: &[MemberFacts]) -> impl Iterator<Item = &Metrics> {
    members.iter().filter_map(|member| member.metrics.as_ref())
}

/// The highest value that any member has for a metric.
fn highest(members: &[MemberFacts], name: &str) -> Option<f64> {
    all_metrics(members).filter_map(|metrics| metrics.sum(name)).reduce(f64::max)
}

fn check_compaction(members: &[MemberFacts], now: f64) -> Option<Finding> {
    // etcd does not report the setting, so it is in neither list.
    let names_with = |is_on: bool| -> Vec<&str> {
        let setting = |member: &MemberFacts| member.metrics.as_ref()?.sum("kvorum_auto_compaction_enabled");
        let matching = members.iter().filter(|member| setting(member).is_some_and(|on| (on > 0.0) == is_on));
        matching.map(|member| member.name.as_str()).collect()
    };
    let (on, off) = (names_with(true), names_with(false));
    let at_quota = voters_with(members, "kvorum_auto_compaction_at_quota_enabled");
    let (level, text) = if on.is_empty() && !at_quota.is_empty() {
        let voters = pluralize(at_quota.len() as u64, "voter");
        (Severity::Fine, format!("the history is compacted at two thirds of the quota ({voters})"))
    } else if on.is_empty() {
        History::of(members, now)?.evaluate(off.len() == all_metrics(members).count())
    } else if off.is_empty() {
        (Severity::Fine, format!("automatic compaction is on ({})", pluralize(on.len() as u64, "member")))
    } else {
        let (on, off) = (on.join(", "), off.join(", "));
        let text = format!(
            "automatic compaction is on for {on}, but off for {off}; only the leader's setting applies"
        );
        (Severity::Warning, text)
    };
    let hint = (level > Severity::Fine).then_some(COMPACTION_HINT);
    Some(Finding::of_cluster(level, "compaction", text, hint))
}

/// The names of the voters at which a metric is not zero.
fn voters_with<'a>(members: &'a [MemberFacts], name: &str) -> Vec<&'a str> {
    let has = |member: &MemberFacts, name: &str| {
        member.metrics.as_ref().and_then(|metrics| metrics.sum(name)) > Some(0.0)
    };
    let matching =
        members.iter().filter(|member| has(member, name) && !has(member, "etcd_server_is_learner"));
    matching.map(|member| member.name.as_str()).collect()
}

/// Only the member that has compacted knows that its quota was the reason.
fn check_history(members: &[MemberFacts]) -> Option<Finding> {
    let names = voters_with(members, "kvorum_history_cut_short");
    // Each member reports a lower bound, and the one that has run longest has the best.
    let left = highest(members, "kvorum_history_seconds").filter(|_| !names.is_empty())?;
    let text = format!(
        "the history was cut short within the last hour, because {} passed two thirds of the quota; it reaches back at least {}",
        names.join(", "),
        format_age(left)
    );
    let hint = "if clients need more history, raise --quota-backend-bytes, delete keys, or write less; see \
                docs/operations/storage.md";
    Some(Finding::of_cluster(Severity::Warning, "compaction", text, Some(hint)))
}

/// What the metrics say about the history of v3.
struct History {
    /// The number of revisions since the last compaction.
    revisions: f64,
    /// The used part of the quota.
    quota_part: f64,
    was_compacted: bool,
    /// The seconds since the last compaction, if a member has run since then and reports it.
    compaction_age: Option<f64>,
    /// The seconds for which the members have seen no compaction, as far as that is known.
    time_without_compaction: f64,
}

impl History {
    /// `None` if no member has metrics.
    fn of(members: &[MemberFacts], now: f64) -> Option<Self> {
        let revision = highest(members, "etcd_debugging_mvcc_current_revision")?;
        let compacted = highest(members, "etcd_debugging_mvcc_compact_revision")?;
        let quota = highest(members, "etcd_server_quota_backend_bytes").filter(|quota| *quota > 0.0);
        let size = highest(members, "etcd_mvcc_db_total_size_in_bytes").unwrap_or(0.0);
        // Each member reports times by its own clock.
        let ages = |name: &'static str| {
            members.iter().filter_map(move |member| {
                let time = member.metrics.as_ref()?.sum(name).filter(|time| *time > 0.0)?;
                Some((now + member.clock_offset.unwrap_or(0.0) - time).max(0.0))
            })
        };
        let last = "etcd_debugging_mvcc_db_compaction_last";
        let was_compacted = compacted > 0.0;
        let compaction_age = ages(last).reduce(f64::min).filter(|_| was_compacted);
        // etcd 3.4 does not report when it has compacted, so its uptime proves nothing.
        let uptime = ages("process_start_time_seconds")
            .reduce(f64::max)
            .filter(|_| !was_compacted || highest(members, last).is_some());
        Some(Self {
            // An empty keyspace is at revision 1.
            revisions: revision - compacted.max(1.0),
            quota_part: quota.map_or(0.0, |quota| size / quota),
            was_compacted,
            compaction_age,
            time_without_compaction: compaction_age.or(uptime).unwrap_or(0.0),
        })
    }

    /// `is_known_off` says that all members report that they do not compact automatically.
    fn evaluate(&self, is_known_off: bool) -> (Severity, String) {
        let setting = if is_known_off {
            "automatic compaction is off"
        } else {
            "not all members report whether automatic compaction is on"
        };
        if let Some(age) = self.compaction_age.filter(|age| *age < COMPACTION_AGE_WARNING) {
            let who =
                if is_known_off { "a client compacted the history" } else { "the history was compacted" };
            return (Severity::Fine, format!("{who} {} ago", format_age(age)));
        }
        let is_large = self.revisions >= HISTORY_REVISIONS_WARNING
            || self.revisions > 0.0 && self.quota_part >= HISTORY_QUOTA_WARNING;
        let is_neglected =
            is_known_off && !self.was_compacted || self.time_without_compaction >= COMPACTION_AGE_WARNING;
        let history = if !self.was_compacted {
            "the history has never been compacted".to_owned()
        } else if self.time_without_compaction >= COMPACTION_AGE_WARNING {
            format!("the history has not been compacted for {}", format_age(self.time_without_compaction))
        } else {
            "the time of the last compaction is unknown".to_owned()
        };
        if is_large && is_neglected {
            let revisions = pluralize(self.revisions as u64, "revision");
            let text = format!(
                "{setting}, and {history}. It has {revisions}; without compaction, it grows until the NOSPACE alarm \
                 stops writes"
            );
            (Severity::Warning, text)
        } else if self.revisions > 0.0 || self.was_compacted {
            let text = format!(
                "{setting}, and {history}. Unless a client such as Kubernetes compacts, v3 needs \
                 --auto-compaction-retention"
            );
            (Severity::Note, text)
        } else {
            let text = format!(
                "{setting}. v3 has no keys yet, and v2 needs no compaction; see docs/operations/checklist.md before \
                 you use v3"
            );
            (Severity::Note, text)
        }
    }
}

fn format_age(seconds: f64) -> String {
    match seconds {
        seconds if seconds >= 2.0 * DAY => pluralize((seconds / DAY) as u64, "day"),
        seconds if seconds >= 7200.0 => pluralize((seconds / 3600.0) as u64, "hour"),
        seconds if seconds >= 120.0 => pluralize((seconds / 60.0) as u64, "minute"),
        seconds => pluralize(seconds as u64, "second"),
    }
}

/// Whether a member serves v2, and only one of the two APIs requires authentication. `None` if that is unknown.
fn has_one_open_api(member: &MemberFacts, v3_auth_enabled: Option<bool>) -> Option<bool> {
    if let Some(reported) = member.metrics.as_ref().and_then(|metrics| metrics.sum("kvorum_api_without_auth"))
    {
        return Some(reported > 0.0);
    }
    match member.v2_auth? {
        V2Auth::Unserved | V2Auth::FollowsV3 => Some(false),
        V2Auth::Off => v3_auth_enabled,
        V2Auth::Own => v3_auth_enabled.map(|is_enabled| !is_enabled),
    }
}

fn check_authentication(v3_auth_enabled: Option<bool>, members: &[MemberFacts]) -> Option<Finding> {
    const V2_HINT: &str = "in etcd and before Kvorum 0.10.0, the users of v3 do not protect v2: upgrade all members, or start \
                           them with --enable-v2=false; see docs/operations/users.md";
    let is_one_open = members.iter().filter_map(|member| has_one_open_api(member, v3_auth_enabled)).max();
    let (level, text, hint) = match (v3_auth_enabled, is_one_open) {
        (Some(true), Some(true)) => {
            (Severity::Warning, "v3 requires authentication, but v2 is open to every client", Some(V2_HINT))
        }
        (Some(false), Some(true)) => (
            Severity::Warning,
            "v2 requires authentication, but v3 is open to every client",
            Some(
                "create the user root in v3 too, and run `auth enable`. Name a root of v2 with --user for that; see docs/operations/users.md",
            ),
        ),
        (None, Some(true)) => (
            Severity::Warning,
            "only one of v2 and v3 requires authentication: the other is open to every client",
            Some("enable authentication for both; see docs/operations/users.md"),
        ),
        (Some(true), Some(false)) => (
            Severity::Fine,
            "authentication is on for every API that is served; roles, such as v2-anonymous and v2's guest, are not checked",
            None,
        ),
        (Some(true), None) => {
            (Severity::Note, "v3 requires authentication; whether v2 is open is unknown", Some(V2_HINT))
        }
        (Some(false), _) => (
            Severity::Note,
            "authentication is off: every client that can connect may read and change all keys",
            Some("create users if several clients share the cluster; see docs/operations/users.md"),
        ),
        // etcd 3.4 does not say whether v3 requires authentication.
        (None, _) if members.iter().any(|member| member.v2_auth == Some(V2Auth::Off)) => (
            Severity::Note,
            "v2 is open to every client; whether v3 requires authentication is unknown",
            Some(V2_HINT),
        ),
        (None, _) => return None,
    };
    Some(Finding::of_cluster(level, "config", text.to_owned(), hint))
}

/// A port without TLS has a finding of its own.
fn check_peer_port(facts: &ClusterFacts, members: &[MemberFacts]) -> Option<Finding> {
    let mut urls = facts.members.iter().flat_map(|member| &member.peer_ur_ls);
    urls.find(|url| url.starts_with("https://") && !super::checks::is_local_endpoint(url))?;
    highest(members, "kvorum_peer_port_open").filter(|is_open| *is_open > 0.0)?;
    let text = "the peer port may accept clients, who can then occupy its connections";
    let hint = "use only https there, with --peer-trusted-ca-file and --peer-cert-allowed-cn; see docs/operations/tls.md";
    Some(Finding::of_cluster(Severity::Warning, "config", text.to_owned(), Some(hint)))
}

/// Only a note, because a job may save snapshots without the members knowing its schedule.
fn check_backups(members: &[MemberFacts]) -> Option<Finding> {
    all_metrics(members).next()?;
    let names = ["kvorum_snapshot_last_timestamp_seconds", "kvorum_archive_last_timestamp_seconds"];
    names.iter().all(|name| highest(members, name).is_none()).then(|| {
        let text = "no member that answers writes automatic backups. Unless a job runs `snapshot save`, set Kvorum's \
                    --snapshot-dir or --archive-dir";
        Finding::of_cluster(Severity::Note, "backup", text.to_owned(), Some("see docs/operations/backup.md"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: f64 = 1e9;
    const OFF: &str = "kvorum_auto_compaction_enabled 0";
    const ON: &str = "kvorum_auto_compaction_enabled 1";

    fn member(name: &str, page: &str) -> MemberFacts {
        MemberFacts { name: name.to_owned(), metrics: Some(Metrics::parse(page)), ..MemberFacts::default() }
    }

    /// The metrics of a history. A member without a compaction since its start has the age `Some(NOW)`; etcd 3.4 `None`.
    fn history(revision: u32, compacted: i32, uptime: f64, compaction_age: Option<f64>) -> String {
        let last =
            compaction_age.map(|age| format!("etcd_debugging_mvcc_db_compaction_last {}\n", NOW - age));
        format!(
            "etcd_debugging_mvcc_current_revision {revision}\netcd_debugging_mvcc_compact_revision {compacted}\n\
             process_start_time_seconds {}\netcd_server_quota_backend_bytes 1000\n{}",
            NOW - uptime,
            last.unwrap_or_default()
        )
    }

    #[test]
    fn compaction_is_a_warning_only_if_a_large_history_is_not_compacted() {
        use Severity::{Fine, Note, Warning};
        let (never, week) = (Some(NOW), 7.0 * DAY);
        let full = format!("{OFF}\netcd_mvcc_db_total_size_in_bytes 100");
        for (case, setting, page, level, words) in [
            ("long retention", ON, history(900_000, 0, week, never), Fine, "is on"),
            ("only v2", OFF, history(1, 0, week, never), Note, "v2 needs no compaction"),
            ("only v2, small quota", &full, history(1, 0, week, never), Note, "v2 needs no compaction"),
            ("new Kubernetes", OFF, history(2000, 0, 300.0, never), Note, "Unless a client"),
            ("many revisions", OFF, history(10_001, 0, 300.0, never), Warning, "10000 revisions"),
            ("large values", &full, history(5, 0, 300.0, never), Warning, "NOSPACE"),
            ("Kubernetes", &full, history(900_000, 800_000, week, Some(200.0)), Fine, "3 minutes ago"),
            ("Kubernetes, restarted", &full, history(900_000, 800_000, 60.0, never), Note, "is unknown"),
            ("daily job", OFF, history(900_000, 800_000, week, Some(DAY)), Fine, "24 hours ago"),
            ("once by hand", OFF, history(900_000, 100, week, Some(3.0 * DAY)), Warning, "for 3 days"),
            ("before the start", OFF, history(900_000, 100, week, never), Warning, "for 7 days"),
            ("idle since then", OFF, history(100, 100, week, Some(3.0 * DAY)), Note, "for 3 days"),
            (
                "etcd, retention not over",
                "",
                history(900_000, -1, DAY, never),
                Note,
                "not all members report",
            ),
            ("etcd, never", "", history(900_000, -1, week, None), Warning, "never been compacted"),
            ("etcd 3.4, compacted", "", history(900_000, 800_000, week, None), Note, "is unknown"),
            ("etcd 3.5, compacted", "", history(900_000, 800_000, week, Some(9.0)), Fine, "9 seconds ago"),
        ] {
            let finding = check_compaction(&[member("a", &format!("{page}{setting}"))], NOW).expect(case);
            assert!(finding.level == level && finding.text.contains(words), "{case}: {finding:?}");
        }
    }

    #[test]
    fn compaction_compares_the_settings_of_the_members() {
        let page = history(900_000, 0, 300.0, Some(NOW));
        let check = |one: &str, other: &str| {
            let members = [member("a", &format!("{page}{one}")), member("b", &format!("{page}{other}"))];
            check_compaction(&members, NOW).expect("a finding")
        };
        let differing = check(ON, OFF);
        assert!(differing.level == Severity::Warning && differing.text.contains("on for a, but off for b"));
        // During an upgrade, the older member may be the one that compacts.
        assert_eq!([check(ON, "").level, check(OFF, "").level], [Severity::Fine, Severity::Note]);
        assert_eq!(check_compaction(&[MemberFacts::default()], NOW), None);
    }

    #[test]
    fn compaction_at_the_quota_counts_only_on_a_voter() {
        let page =
            history(900_000, 0, 300.0, Some(NOW)) + OFF + "\nkvorum_auto_compaction_at_quota_enabled 1";
        let levels = [0, 1].map(|is_learner| {
            let members = [member("a", &format!("{page}\netcd_server_is_learner {is_learner}"))];
            check_compaction(&members, NOW).expect("a finding").level
        });
        assert_eq!(levels, [Severity::Fine, Severity::Warning]);
    }

    #[test]
    fn history_that_was_cut_short_is_a_warning_with_the_time_that_is_left() {
        let with = |name, is_cut: u8, seconds: u32| {
            member(name, &format!("kvorum_history_cut_short {is_cut}\nkvorum_history_seconds {seconds}"))
        };
        assert_eq!(check_history(&[with("a", 0, 600), member("etcd", "")]), None);
        let finding = check_history(&[with("a", 0, 600), with("b", 1, 10)]).expect("a finding");
        assert_eq!(finding.level, Severity::Warning);
        assert!(
            finding.text.contains("because b passed") && finding.text.ends_with("10 minutes"),
            "{finding:?}"
        );
    }

    #[test]
    fn authentication_names_the_open_api() {
        use Severity::{Fine, Note, Warning};
        let kvorum = |is_open: u8| member("a", &format!("kvorum_api_without_auth {is_open}"));
        let etcd = |v2_auth| MemberFacts { v2_auth, ..member("b", "") };
        for (v3, members, level, words) in [
            (Some(true), vec![kvorum(0), kvorum(1)], Warning, "v2 is open"),
            (Some(false), vec![kvorum(1)], Warning, "v3 is open"),
            (None, vec![kvorum(1)], Warning, "the other is open"),
            (Some(true), vec![kvorum(0), MemberFacts::default()], Fine, "every API"),
            (Some(false), vec![kvorum(0)], Note, "is off"),
            (Some(true), vec![etcd(Some(V2Auth::Off))], Warning, "v2 is open"),
            (Some(false), vec![etcd(Some(V2Auth::Own))], Warning, "v3 is open"),
            (Some(true), vec![etcd(Some(V2Auth::Own))], Fine, "every API"),
            (Some(true), vec![etcd(Some(V2Auth::Unserved))], Fine, "every API"),
            (Some(true), vec![etcd(Some(V2Auth::FollowsV3))], Fine, "every API"),
            (Some(true), vec![etcd(None)], Note, "unknown"),
            (None, vec![etcd(Some(V2Auth::Off))], Note, "v2 is open"),
        ] {
            let finding = check_authentication(v3, &members).expect(words);
            assert!(finding.level == level && finding.text.contains(words), "{words}: {finding:?}");
        }
        assert_eq!(check_authentication(None, &[kvorum(0), etcd(Some(V2Auth::Unserved))]), None);
    }

    #[test]
    fn backups_are_missed_only_if_no_member_writes_them() {
        let writer = member("a", "kvorum_snapshot_last_timestamp_seconds 0");
        assert_eq!(check_backups(&[member("b", ""), writer]), None);
        assert_eq!(check_backups(&[MemberFacts::default()]), None);
        assert_eq!(check_backups(&[member("b", "")]).map(|finding| finding.level), Some(Severity::Note));
    }
}

//! Evaluation of the collected facts, with the limits for notes, warnings and errors.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::facts::{ClusterFacts, MemberFacts, NO_USER};
use super::{Finding, Severity, alarms, checklist, differences, memory, sites};
use crate::commands::status::condition::split_condition;
use crate::commands::status::limits;
use crate::commands::status::public_status::{NO_LOGIN, is_public};
use crate::commands::status::topology::PeerState;
use crate::commands::support::metrics::{Metrics, format_seconds};
use crate::go;
use crate::output::pluralize;
use crate::session::Session;

/// The 99th percentile of WAL syncs, in seconds.
const SYNC_WARNING: f64 = 0.03;
const SYNC_BAD: f64 = 0.128;
/// The round trip between members, in seconds: half of a heartbeat interval, and twice the interval.
const PEER_WARNING: f64 = 0.05;
const PEER_BAD: f64 = 0.2;
/// The difference of clocks, in seconds. Smaller differences cannot be measured.
const CLOCK_WARNING: f64 = 2.0;
const CLOCK_BAD: f64 = 30.0;
/// The used part of the quota.
const QUOTA_WARNING: f64 = 0.8;
const QUOTA_BAD: f64 = 0.95;
/// The amount of free space for which a defragmentation is recommended, in bytes and as a part of the database.
const FREE_BYTES_MIN: i64 = 100 * 1024 * 1024;
const FREE_RATIO_MIN: f64 = 0.5;
/// The number of committed entries that a member has not applied yet.
const APPLY_LAG_WARNING: u64 = 1000;
/// The time since a learner was current, in seconds.
const LEARNER_LAG_WARNING: f64 = 30.0;
/// The remaining validity of a certificate, in seconds.
const DAY: i64 = 24 * 3600;
const CERTIFICATE_WARNING: i64 = 30 * DAY;
const CERTIFICATE_BAD: i64 = 3 * DAY;
/// The part of the allowed open files that is in use.
const FILES_WARNING: f64 = 0.8;
/// The duration of a linearizable read.
const READ_WARNING: Duration = Duration::from_millis(100);
/// Leader changes per hour.
const ELECTIONS_WARNING: f64 = 3.0;

/// The age of the archive's end, in seconds.
const ARCHIVE_AGE_WARNING: f64 = 30.0;
const ARCHIVE_AGE_BAD: f64 = 300.0;

/// For connections between members that TLS rejects.
const TLS_HINT: &str =
    "correct the certificate, the trusted CAs, the clock or the scheme; files are loaded without a restart";

/// The findings collected so far.
struct Findings<'a> {
    facts: &'a ClusterFacts,
    all: Vec<Finding>,
}

/// Evaluates all facts.
pub(super) fn run_checks(facts: &ClusterFacts, session: &Session) -> Vec<Finding> {
    let mut findings = Findings { facts, all: checklist::run_checks(facts, unix_now_seconds() as f64) };
    findings.check_members();
    // Through a gRPC proxy, there are no members to compare.
    if !facts.members.is_empty() || facts.lacks_login() {
        findings.all.extend(differences::check_versions(&facts.probed));
        findings.all.extend(differences::check_settings(&facts.probed));
        findings.check_cluster_level();
        findings.check_leader();
    }
    findings.all.extend(sites::check_sites(&facts.sites));
    findings.check_split_brain();
    findings.check_clocks();
    // The checks so far speak for all members.
    findings
        .all
        .iter_mut()
        .filter(|finding| finding.member.is_empty())
        .for_each(|finding| finding.note_unchecked(facts));
    findings.all.extend(alarms::check_alarms(facts));
    findings.check_local_certs();
    findings.check_encryption(session);
    for member in &facts.probed {
        findings.check_reachability(member);
        findings.check_quota(member);
        if let Some(metrics) = &member.metrics {
            findings.check_limits(member, metrics);
            findings.check_disk(member, metrics);
            findings.check_data_dir(member, metrics);
            findings.check_peers(member, metrics);
            findings.check_process_limits(member, metrics);
            findings.all.extend(memory::check_live_keys(&member.name, metrics));
            findings.check_member_certs(member, metrics);
            findings.check_backups(member, metrics);
            findings.check_audit_log(member, metrics);
        }
    }
    findings.check_peer_failures();
    findings.all
}

pub(super) fn unix_now_seconds() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

/// `Fine` below `warning`, `Bad` from `bad` on.
fn severity_by_thresholds(value: f64, warning: f64, bad: f64) -> Severity {
    match value {
        value if value >= bad => Severity::Bad,
        value if value >= warning => Severity::Warning,
        _ => Severity::Fine,
    }
}

impl Findings<'_> {
    fn add(
        &mut self,
        level: Severity,
        area: &'static str,
        probed: Option<&MemberFacts>,
        text: String,
        hint: &'static str,
    ) {
        let member = probed.map_or_default(|probed| probed.name.clone());
        let hint = Some(hint).filter(|hint| !hint.is_empty());
        self.all.push(Finding { member, ..Finding::of_cluster(level, area, text, hint) });
    }

    /// Adds a finding with the value by which it is compared with those of the other members.
    fn add_measured(
        &mut self,
        level: Severity,
        area: &'static str,
        (member, measure): (&MemberFacts, f64),
        text: String,
        hint: &'static str,
    ) {
        let member = member.name.clone();
        let hint = Some(hint).filter(|hint| !hint.is_empty());
        self.all.push(Finding { member, measure, ..Finding::of_cluster(level, area, text, hint) });
    }

    fn check_members(&mut self) {
        let (all, learners) =
            (self.facts.members.len(), self.facts.members.iter().filter(|member| member.is_learner).count());
        let voters = all - learners;
        if self.facts.lacks_login() {
            let hint = "start the missing members; if they are lost, see A majority fails in docs/operations/failures.md";
            self.add(Severity::Bad, "members", None, NO_LOGIN.to_owned(), hint);
        }
        if all == 0 {
            return;
        }
        let down = self.facts.voters_down();
        let is_rejected = self.facts.peer_failures.iter().any(|failure| tls::is_rejection(failure));
        let tls = if down > 0 && is_rejected {
            "; TLS rejects some connections, so also see the findings for tls"
        } else {
            ""
        };
        let spare = voters.saturating_sub(1) / 2;
        let (level, hint) = match voters {
            1 => (
                Severity::Warning,
                "a single member is a single point of failure; three members survive the loss of one",
            ),
            voters if voters % 2 == 0 => (
                Severity::Warning,
                "an even number of members survives no more failures than one member fewer: add or remove one",
            ),
            _ if down > 0 => (Severity::Warning, "start the members that are down, or replace them"),
            _ => (Severity::Fine, ""),
        };
        let text = format!(
            "{}, {}; {down} down; {} more can fail{tls}",
            pluralize(voters as u64, "voter"),
            pluralize(learners as u64, "learner"),
            spare.saturating_sub(down)
        );
        self.add(level, "members", None, text, hint);
        // A linearizable read that has succeeded proves a majority.
        if down > spare && self.facts.probed.iter().all(|probed| probed.read_latency.is_none()) {
            let text = format!(
                "the members that answer have no quorum, because they have no connection to {down} of {voters} voters; \
                 writes through them fail{tls}"
            );
            let hint = if self.facts.has_standby() {
                "start the missing members; to fail over instead, keep clients away from their site, and run `kvorum recover \
                 --lost=SITE` at the standby (docs/operations/standby.md)"
            } else {
                "start the missing members; only if their data is lost for good, run `kvorum recover` beside a survivor \
                 (docs/operations/failures.md)"
            };
            self.add(Severity::Bad, "members", None, text, hint);
        }
        let unstarted: Vec<String> = self
            .facts
            .members
            .iter()
            .filter(|member| member.name.is_empty())
            .map(|member| format!("{:x}", member.id))
            .collect();
        if !unstarted.is_empty() {
            let text = format!("added but never started: {}", unstarted.join(", "));
            self.add(
                Severity::Warning,
                "members",
                None,
                text,
                "start it, or remove it with `member remove`: unless it is a learner, it counts towards the quorum. Without a \
                 quorum, use `kvorum recover --lost=ID`",
            );
        }
    }

    fn check_leader(&mut self) {
        let statuses = || {
            self.facts
                .probed
                .iter()
                .filter(|probed| !probed.is_fenced())
                .filter_map(|probed| probed.status.as_ref())
        };
        let leaders: BTreeSet<u64> = statuses().map(|status| status.leader).collect();
        let terms: BTreeSet<u64> =
            statuses().filter(|status| !is_public(status)).map(|status| status.raft_term).collect();
        match (leaders.len(), leaders.first()) {
            (0, _) => {}
            (1, Some(0)) => {
                self.add(
                    Severity::Bad,
                    "leader",
                    None,
                    "there is no leader".to_owned(),
                    "a leader needs a quorum: more than half of the voters must run and reach each other",
                );
            }
            (1, Some(leader)) => {
                let named = self.facts.members.iter().find(|member| member.id == *leader);
                let name = named.map_or_else(|| format!("{leader:x}"), |member| member.name.clone());
                self.add(
                    Severity::Fine,
                    "leader",
                    None,
                    format!("{name} is the leader; all members that answer agree"),
                    "",
                );
            }
            _ => {
                let text = format!(
                    "members disagree about the leader ({} different answers, {})",
                    leaders.len(),
                    pluralize(terms.len() as u64, "term")
                );
                self.add(
                    Severity::Bad,
                    "leader",
                    None,
                    text,
                    "an election is in progress, or the network is partitioned",
                );
            }
        }
    }

    fn check_clocks(&mut self) {
        let ahead: Vec<f64> = self.facts.probed.iter().filter_map(|member| member.clock_offset).collect();
        let (Some(least), Some(most)) =
            (ahead.iter().copied().reduce(f64::min), ahead.iter().copied().reduce(f64::max))
        else {
            return;
        };
        let apart = most - least;
        let text = if apart < 1.0 {
            "the clocks of the members differ by less than 1 s".to_owned()
        } else {
            format!("the clocks of the members differ by about {apart:.0} s")
        };
        self.add(
            severity_by_thresholds(apart, CLOCK_WARNING, CLOCK_BAD),
            "clock",
            None,
            text,
            "leases, tokens and certificates depend on the clock: run NTP on all machines",
        );
        let here = if least.abs() > most.abs() { least } else { most };
        if here.abs() >= CLOCK_WARNING {
            let text = format!("the clock of this machine differs from theirs by {:.0} s", here.abs());
            self.add(Severity::Note, "clock", None, text, "");
        }
    }

    fn check_local_certs(&mut self) {
        let files = &self.facts.files;
        let found: Vec<(Severity, String)> = files
            .iter()
            .map(|(flag, path, end)| match end {
                Ok(end) => {
                    let (level, words) = evaluate_cert_expiry(*end);
                    (level, format!("{flag} {}: {words}", path.display()))
                }
                Err(reason) => (Severity::Bad, format!("{flag} {}: {reason}", path.display())),
            })
            .collect();
        for (level, text) in found {
            self.add(
                level,
                "tls",
                None,
                text,
                "replace it in time; `kvorumctl tls init` creates certificates",
            );
        }
    }

    /// Kvorum's own version and level. etcd reports neither.
    fn check_cluster_level(&mut self) {
        for member in &self.facts.probed {
            let Some(metrics) = &member.metrics else { continue };
            let (Some(cluster), Some(supported)) =
                (metrics.sum("kvorum_cluster_level"), metrics.sum("kvorum_supported_level"))
            else {
                continue;
            };
            let version = differences::kvorum_version(member).unwrap_or_default();
            let mut text =
                format!("Kvorum {version} supports level {supported}; the cluster is at level {cluster}");
            let announced = metrics.sum("kvorum_announced_level").unwrap_or(supported);
            if announced < cluster {
                text += ". --max-level cannot lower it, so a rollback needs a snapshot";
            } else if announced < supported && announced <= cluster {
                text += ". --max-level holds it";
            } else if cluster < supported {
                text += ". When you no longer need a rollback, run `kvorumctl raise-level`";
            }
            let (level, hint) = if cluster < supported {
                (
                    Severity::Note,
                    "`kvorumctl raise-level` raises the level, or names the members that hold it back",
                )
            } else {
                (Severity::Fine, "")
            };
            // The oldest version is the worst.
            let parts = version.split('.').map(|part| part.parse::<f64>().unwrap_or(0.0));
            let measure = -parts.take(3).fold(0.0, |number, part| number * 1000.0 + part);
            self.add_measured(level, "version", (member, measure), text, hint);
        }
    }

    fn check_peer_failures(&mut self) {
        for failure in &self.facts.peer_failures {
            let (level, area, hint) = if tls::is_rejection(failure) {
                (Severity::Bad, "tls", TLS_HINT)
            } else {
                (
                    Severity::Warning,
                    "network",
                    "check that the member runs, and that its peer URL leads to it",
                )
            };
            // An expiry date or a round trip does not show that connections work.
            self.all.retain(|other| {
                other.level != Severity::Fine || other.area != area || other.member.is_empty()
            });
            self.add(level, area, None, failure.clone(), hint);
        }
    }

    fn check_split_brain(&mut self) {
        for member in &self.facts.probed {
            if member.metrics.as_ref().and_then(|metrics| metrics.sum("kvorum_split_brain")) > Some(0.0) {
                let text = "split brain: two histories of this cluster accept writes".to_owned();
                let hint = "choose one history; the log of this member names the cause, and Two histories in docs/operations/failures.md has the steps";
                self.add(Severity::Bad, "members", Some(member), text, hint);
            }
        }
    }

    fn check_encryption(&mut self, session: &Session) {
        let open = self.facts.probed.iter().filter(|probed| !probed.secure).count();
        let remote = self
            .facts
            .probed
            .iter()
            .filter(|probed| !probed.secure && !is_local_endpoint(&probed.endpoint))
            .count();
        if remote > 0 {
            let text = format!("client connections to {remote} members are not encrypted");
            self.add(
                Severity::Warning,
                "config",
                None,
                text,
                "`kvorumctl tls init` creates certificates and prints the flags to use",
            );
        } else if open > 0 {
            self.add(
                Severity::Note,
                "config",
                None,
                "client connections are not encrypted; all are local".to_owned(),
                "",
            );
        }
        let peers = self.facts.members.iter().flat_map(|member| &member.peer_ur_ls);
        let open_peers = peers.filter(|url| url.starts_with("http://") && !is_local_endpoint(url)).count();
        if open_peers > 0 {
            let text = format!("connections between members are not encrypted ({open_peers} peer URLs)");
            self.add(
                Severity::Warning,
                "config",
                None,
                text,
                "set --peer-cert-file, --peer-key-file and --peer-trusted-ca-file; see docs/operations/tls.md",
            );
        }
        if session.globals.insecure_skip_tls_verify {
            let text = "--insecure-skip-tls-verify: the identity of servers is not checked".to_owned();
            self.add(Severity::Warning, "config", None, text, "use --cacert instead");
        }
    }

    fn check_reachability(&mut self, member: &MemberFacts) {
        if let Some((state, why)) =
            member.condition.as_deref().or(member.error.as_deref()).and_then(split_condition)
        {
            let hint = "docs/operations/startup.md explains the states and the next steps";
            self.add(Severity::Bad, "state", Some(member), format!("runs, and is {state}: {why}"), hint);
            return;
        }
        if let Some(reason) = &member.error {
            let (level, known, hint) = match self.facts.peer_state(member.id) {
                PeerState::Down => (
                    Severity::Bad,
                    "is down or cut off: no other member is connected to it, and it does not answer",
                    "check that it is running, and that the other members can reach its peer URL",
                ),
                PeerState::Unreachable => (
                    Severity::Warning,
                    "is connected to the cluster, but not reachable from here, so it was not checked",
                    "add an address that works from here to --endpoints, or correct its --advertise-client-urls",
                ),
                PeerState::Unknown => {
                    (Severity::Warning, "may be down, or not reachable from here", "check that it is running")
                }
            };
            self.add(level, "reach", Some(member), format!("{known} ({}: {reason})", member.endpoint), hint);
            return;
        }
        let Some(status) = &member.status else { return };
        let round_trip = member.round_trip.unwrap_or_default().as_secs_f64();
        match (member.read_latency, &member.read_error) {
            (_, Some(reason)) => {
                let text = format!(
                    "answers in {}, but linearizable reads fail: {reason}",
                    format_seconds(round_trip)
                );
                let hint = if reason.contains(NO_USER) {
                    "authentication is on: use --user NAME[:PASSWORD]"
                } else {
                    "the member has no contact with the leader"
                };
                self.add(Severity::Bad, "reach", Some(member), text, hint);
            }
            (Some(read), None) => {
                let is_slow = read >= READ_WARNING && !(status.is_learner && self.facts.has_standby());
                let level = if is_slow { Severity::Warning } else { Severity::Fine };
                let text = format!(
                    "round trip {}, linearizable read {}",
                    format_seconds(round_trip),
                    format_seconds(read.as_secs_f64())
                );
                self.add_measured(
                    level,
                    "reach",
                    (member, read.as_secs_f64()),
                    text,
                    "slow disk, or slow network between the members",
                );
            }
            (None, None) => {}
        }
        let behind = status.raft_index.saturating_sub(status.raft_applied_index);
        if behind >= APPLY_LAG_WARNING {
            let text = format!("{behind} committed log entries are not applied yet");
            self.add(
                Severity::Warning,
                "raft",
                Some(member),
                text,
                "the disk or CPU of this member is too slow",
            );
        }
        if status.is_learner && !self.facts.has_standby() {
            self.add(Severity::Note, "raft", Some(member), "learner: does not vote".to_owned(), "");
            let lag = member.metrics.as_ref().and_then(|metrics| metrics.sum("kvorum_learner_lag_seconds"));
            if let Some(lag) = lag.filter(|lag| *lag >= LEARNER_LAG_WARNING) {
                let text = format!("this learner was last current {lag:.0} s ago");
                self.add(
                    Severity::Warning,
                    "raft",
                    Some(member),
                    text,
                    "check its disk, and its network to the leader",
                );
            }
        }
        // Every member repeats all alarms here, which have their own finding.
        let is_listed = |error: &str| {
            self.facts
                .alarms
                .iter()
                .flatten()
                .any(|(id, kind)| error.trim() == format!("memberID:{id} alarm:{kind}"))
        };
        let errors: Vec<_> = status.errors.iter().filter(|error| !is_listed(error)).collect();
        for error in errors {
            self.add(Severity::Bad, "raft", Some(member), error.clone(), "");
        }
    }

    fn check_data_dir(&mut self, member: &MemberFacts, metrics: &Metrics) {
        if metrics.sum("kvorum_data_in_etcd_package_dir").is_some_and(|value| value > 0.0) {
            let text = "its data is in /var/lib/etcd, which a purge of the package etcd-server deletes";
            let hint = "see Move the data out of etcd's directory in docs/operations/install.md";
            self.add(Severity::Warning, "disk", Some(member), text.to_owned(), hint);
        }
    }

    fn check_quota(&mut self, member: &MemberFacts) {
        let Some(status) = &member.status else { return };
        let (size, used) = (status.db_size, status.db_size_in_use);
        let free = size - used;
        if let Some(quota) = member.quota_bytes().filter(|quota| quota.is_finite()) {
            let part = size as f64 / quota;
            let text = format!(
                "v3 uses {} of {} ({:.0} %)",
                go::format_size(size.unsigned_abs()),
                go::format_size(quota as u64),
                part * 100.0
            );
            let hint = if free as f64 > size as f64 * FREE_RATIO_MIN {
                "more than half is free space: `defrag` returns it to the disk"
            } else {
                "compact old revisions, delete keys, or raise --quota-backend-bytes; `keys stat` shows what is large, and \
                 --auto-compaction-at-quota compacts in time"
            };
            self.add_measured(
                severity_by_thresholds(part, QUOTA_WARNING, QUOTA_BAD),
                "quota",
                (member, part),
                text,
                hint,
            );
        }
        if used > 0 && free > FREE_BYTES_MIN && free as f64 > size as f64 * FREE_RATIO_MIN {
            let text = format!(
                "{} of {} are free space",
                go::format_size(free.unsigned_abs()),
                go::format_size(size.unsigned_abs())
            );
            self.add(Severity::Note, "quota", Some(member), text + "; `defrag` returns it to the disk", "");
        }
    }

    fn check_limits(&mut self, member: &MemberFacts, metrics: &Metrics) {
        for near in limits::near_limits(metrics) {
            let hint = match near.label {
                // It has its own check, which also works with etcd.
                "quota" => continue,
                "v2-budget" => {
                    "delete v2 keys, or raise --quota-backend-bytes; `keys stat` shows the largest directories"
                }
                "disk" => "free some space on it",
                _ => "see Which limit is near in docs/operations/limits.md",
            };
            let level = if near.is_reached { Severity::Bad } else { Severity::Warning };
            self.add(level, "limits", Some(member), near.text, hint);
        }
        if let Some(counts) = limits::describe_refusals(metrics) {
            self.add(Severity::Note, "limits", Some(member), format!("refused since start: {counts}"), "");
        }
    }

    fn check_disk(&mut self, member: &MemberFacts, metrics: &Metrics) {
        if metrics.sum("kvorum_write_stall") > Some(0.0) {
            let text = "it has a write stall, because its disk cannot keep up with the writes".to_owned();
            let hint = "write more slowly, or give it a faster disk or more memory; kvorumctl top shows who writes most";
            self.add(Severity::Warning, "disk", Some(member), text, hint);
        }
        let Some(sync) = metrics.quantile("etcd_disk_wal_fsync_duration_seconds", 0.99) else { return };
        let commit = metrics.quantile("etcd_disk_backend_commit_duration_seconds", 0.99);
        let commit = commit.map_or_default(|commit| format!(", database commits {}", format_seconds(commit)));
        let text = format!("99th percentile since start: log syncs {}{commit}", format_seconds(sync));
        let hint =
            "use a fast SSD, with no other programs writing to it; --wal-dir puts the log on its own disk";
        self.add_measured(
            severity_by_thresholds(sync, SYNC_WARNING, SYNC_BAD),
            "disk",
            (member, sync),
            text,
            hint,
        );
    }

    fn check_peers(&mut self, member: &MemberFacts, metrics: &Metrics) {
        if let Some(round_trip) = metrics.quantile("etcd_network_peer_round_trip_time_seconds", 0.99) {
            let text =
                format!("99th percentile of round trips to other members: {}", format_seconds(round_trip));
            let hint =
                "set --heartbeat-interval to about the round trip, and --election-timeout to ten times that";
            let level = severity_by_thresholds(round_trip, PEER_WARNING, PEER_BAD);
            self.add_measured(
                if self.facts.has_standby() { level.min(Severity::Note) } else { level },
                "network",
                (member, round_trip),
                text,
                hint,
            );
        }
        let uptime =
            metrics.sum("process_start_time_seconds").map_or(0.0, |start| unix_now_seconds() as f64 - start);
        let hours = (uptime / 3600.0).max(1.0);
        let changes = metrics.sum("etcd_server_leader_changes_seen_total").unwrap_or(0.0);
        if changes / hours > ELECTIONS_WARNING {
            let text = format!("{changes:.0} leader changes in {hours:.1} hours");
            self.add(
                Severity::Warning,
                "leader",
                Some(member),
                text,
                "usually caused by slow disks or a slow network",
            );
        }
        let failed = metrics.sum("etcd_server_proposals_failed_total").unwrap_or(0.0);
        if failed > 0.0 {
            self.add(
                Severity::Note,
                "raft",
                Some(member),
                format!("{failed:.0} proposals failed since start"),
                "",
            );
        }
    }

    fn check_process_limits(&mut self, member: &MemberFacts, metrics: &Metrics) {
        let either = |one: &str, other: &str| metrics.sum(one).or_else(|| metrics.sum(other));
        let used = either("process_open_fds", "os_fd_used");
        let limit = either("process_max_fds", "os_fd_limit").filter(|limit| *limit > 0.0);
        if let Some((used, limit)) = used.zip(limit) {
            let level = if used / limit >= FILES_WARNING { Severity::Warning } else { Severity::Fine };
            let memory = metrics.sum("process_resident_memory_bytes").unwrap_or(0.0);
            let text = format!(
                "{used:.0} of {limit:.0} files open, {} of memory used",
                go::format_size(memory as u64)
            );
            self.add_measured(
                level,
                "process",
                (member, used / limit),
                text,
                "raise LimitNOFILE in its systemd unit",
            );
        }
    }

    fn check_audit_log(&mut self, member: &MemberFacts, metrics: &Metrics) {
        if let Some(lost) = metrics.sum("kvorum_audit_lines_lost_total").filter(|lost| *lost > 0.0) {
            let text = format!("the audit log has lost {lost:.0} lines since the start");
            self.add(
                Severity::Warning,
                "audit",
                Some(member),
                text,
                "the output of the audit log was blocked or full; see the member's log",
            );
        }
    }

    fn check_backups(&mut self, member: &MemberFacts, metrics: &Metrics) {
        const HINT: &str = "a backup counts only while the member has a leader; its log has any other reason, and it catches up by itself when the cause is removed";
        for (labels, failing) in metrics.values_with_labels("kvorum_backup_failing") {
            let what = if labels.contains("archive") {
                "write the archive"
            } else {
                "write or delete automatic snapshots"
            };
            if failing > 0.0 {
                self.add(Severity::Bad, "backup", Some(member), format!("cannot {what}"), HINT);
            }
        }
        for (labels, _) in
            metrics.values_with_labels("kvorum_backup_thread_up").iter().filter(|(_, is_up)| *is_up == 0.0)
        {
            let what = if labels.contains("archive") { "the archive" } else { "automatic snapshots" };
            let text = format!("the thread that writes {what} has ended");
            self.add(
                Severity::Bad,
                "backup",
                Some(member),
                text,
                "the member's log has the reason; restart the member",
            );
        }
        let age_of =
            |time: f64| (unix_now_seconds() as f64 + member.clock_offset.unwrap_or(0.0) - time).max(0.0);
        let started = metrics.sum("process_start_time_seconds").unwrap_or(0.0);
        let archived = metrics.sum("kvorum_archive_last_timestamp_seconds");
        let Some(until) = metrics.sum("kvorum_backup_restorable_timestamp_seconds") else {
            return;
        };
        let interval = metrics.sum("kvorum_snapshot_interval_seconds").filter(|_| archived.is_none());
        let overdue = age_of(if until > 0.0 { until } else { started })
            - interval.filter(|_| until > 0.0).map_or(0.0, |every| 2.0 * every);
        let level = severity_by_thresholds(overdue, ARCHIVE_AGE_WARNING, ARCHIVE_AGE_BAD);
        if until > 0.0 {
            let text = format!("its backups can restore the state of {:.0} s ago", age_of(until));
            self.add_measured(level, "backup", (member, overdue), text, HINT);
        } else {
            let text = "its backups cannot be restored yet".to_owned();
            self.add(level.max(Severity::Warning), "backup", Some(member), text, HINT);
        }
    }

    fn check_member_certs(&mut self, member: &MemberFacts, metrics: &Metrics) {
        for (labels, end) in metrics.values_with_labels("kvorum_tls_certificate_not_after_seconds") {
            let (level, words) = evaluate_cert_expiry(end as i64);
            let what = labels.replace('"', "").replace(',', " ");
            self.add_measured(
                level,
                "tls",
                (member, -end),
                format!("{what}: {words}"),
                if what.contains("listener=backup") {
                    "replace the file, and restart the member"
                } else {
                    "replace the file: it is loaded without a restart"
                },
            );
        }
    }
}

/// Whether an endpoint or URL is on the local machine.
pub(super) fn is_local_endpoint(endpoint: &str) -> bool {
    let host = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    endpoint.starts_with("unix") || ["127.", "localhost", "[::1]"].iter().any(|begin| host.starts_with(begin))
}

/// Evaluates the end of the validity of a certificate.
fn evaluate_cert_expiry(end: i64) -> (Severity, String) {
    let left = end - unix_now_seconds();
    let level = match left {
        left if left < CERTIFICATE_BAD => Severity::Bad,
        left if left < CERTIFICATE_WARNING => Severity::Warning,
        _ => Severity::Fine,
    };
    let days = left / DAY;
    let words = if left < 0 { "expired".to_owned() } else { format!("valid for {days} days") };
    (level, words)
}

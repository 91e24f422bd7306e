//! Monitors the size of the database. Warns before the quota is reached, and says what uses the space and what to do.
//! Raises this member's alarm when the quota is reached, and disarms it again if that is enabled. A learner raises none, so
//! that it cannot stop the voters. An alarm that stays although there is room is reported once. It is not ended, because an
//! operator may have raised it, and other members may be full.
//!
//! This runs on the thread `gc`.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use command::Command;
use consensus::ProposalKind;
use mvcc::PrefixSample;
use quota::{QuotaMonitor, Threshold};
use space::limits::BLOATED_DIVISOR;
use stdx::{ProposalStatus, ProposalTracker, error_chain};
use types::{Alarm, AlarmKind, MemberId};

use crate::node::Node;
use crate::state::replicated::ReplicatedState;
use crate::state::ticket::WriteTicket;

/// How many rows are sampled to find out what uses the space.
const SAMPLE_ROWS: usize = 50_000;
/// The smallest share of a prefix, in percent, that is worth mentioning.
const SHARE_PERCENT: u64 = 10;
/// How many prefixes are listed.
const PREFIXES_NAMED: usize = 3;
/// If the history uses more than this, in percent, a compaction is recommended.
const HISTORY_PERCENT: u64 = 20;
/// How long an alarm must be active beside enough room until that is reported. A replay of the log passes through old alarms.
const LEFTOVER_DELAY: Duration = Duration::from_secs(2);

/// The configuration of the monitor.
pub(crate) struct SpaceMonitorOptions {
    pub(crate) member: MemberId,
    /// Whether the alarm is disarmed automatically when there is space again.
    pub(crate) auto_disarm: bool,
}

/// Monitors the size of the database.
pub(crate) struct SpaceMonitor {
    options: SpaceMonitorOptions,
    level: QuotaMonitor,
    // The quota was reached, and the alarm has to be raised.
    alarm_wanted: bool,
    /// Whether the alarm was active at the last check. One that is found at the start was not raised under this quota.
    was_raised: bool,
    proposal: ProposalTracker,
    leftover: Leftover,
}

/// The state of a NOSPACE alarm that is active although this member has room.
#[derive(Clone, Copy)]
enum Leftover {
    Absent,
    /// Since this uptime.
    Since(Duration),
    Reported,
}

impl SpaceMonitor {
    /// Compares the size of the database with `quota_bytes`.
    pub(crate) fn new(options: SpaceMonitorOptions, quota_bytes: Option<u64>) -> Self {
        let (level, proposal) =
            (QuotaMonitor::new(quota_bytes.unwrap_or(u64::MAX)), ProposalTracker::default());
        Self { options, level, alarm_wanted: false, was_raised: true, proposal, leftover: Leftover::Absent }
    }

    /// Checks the size. Call it after each reading.
    pub(crate) fn check(&mut self, node: &Node, replicated: &Arc<ReplicatedState>) {
        // An alarm can be left from a time when there was a quota.
        let quota = node.quota.bytes().unwrap_or(u64::MAX);
        let alarm = Alarm { member: self.options.member, kind: AlarmKind::NoSpace };
        let is_raised = replicated.alarms.contains(alarm);
        // A running merge can prevent the alarm, but may still fail, so it does not end one.
        let size = if is_raised {
            replicated.store.db_size_bytes()
        } else {
            match node.quota.measure_v3_size(&replicated.store) {
                size if size >= quota && node.quota.is_about_to_shrink(replicated, &node.shared) => {
                    self.was_raised = false;
                    return;
                }
                size => size,
            }
        };
        // A write raises the alarm by an estimate, which can be a little above the measured size.
        let was_refused = is_raised && !self.was_raised && size >= quota - quota / 10;
        self.was_raised = is_raised;
        let verdict = self.level.check_size(if was_refused { size.max(quota) } else { size });
        let is_learner = replicated.members.is_learner(self.options.member);
        if let Some(mark) = verdict.reached {
            self.alarm_wanted |= mark == Threshold::Full;
            if is_learner && mark == Threshold::Full {
                tracing::warn!(
                    { "current-db-size-bytes" } = size,
                    { "quota-size-bytes" } = quota,
                    "the database of this learner has exceeded its --quota-backend-bytes, so it cannot be promoted; restart it \
                     with the quota of the voters"
                );
            } else {
                log_quota_threshold(mark, size, quota, replicated);
            }
        }
        if is_raised || verdict.has_room {
            self.alarm_wanted = false;
        }
        let is_below_quota = verdict.has_room || !self.level.is_full() && size < quota - quota / 50;
        self.report_leftover_alarm(node, replicated, is_below_quota.then_some(size));
        // The list of alarms shows the outcome. Waiting for the timeout in any case keeps the alarm from flapping.
        self.proposal.finish(node.shared.uptime(), ProposalStatus::Pending);
        let is_free = self.proposal.is_idle();
        if self.alarm_wanted && is_free && !is_learner {
            self.propose_command(
                node,
                &Command::Alarm { raise: true, member: alarm.member, kind: alarm.kind },
            );
        } else if is_raised && verdict.has_room && self.options.auto_disarm && is_free {
            tracing::info!(
                { "current-db-size-bytes" } = size,
                "there is enough space again: disarming this member's NOSPACE alarm (--auto-disarm)"
            );
            self.propose_command(
                node,
                &Command::Alarm { raise: false, member: alarm.member, kind: alarm.kind },
            );
        }
    }

    /// `size` is given if the database has room. Each member speaks for its own alarm, and for those of ids that no member has.
    fn report_leftover_alarm(&mut self, node: &Node, replicated: &ReplicatedState, size: Option<u64>) {
        let SpaceMonitorOptions { member, auto_disarm } = self.options;
        let stays = |alarm: &Alarm| {
            alarm.kind == AlarmKind::NoSpace
                && if alarm.member == member {
                    !auto_disarm
                } else {
                    !replicated.members.contains(alarm.member)
                }
        };
        let now = node.shared.uptime();
        let alarms = replicated.alarms.list();
        self.leftover = match (self.leftover, size) {
            _ if !alarms.iter().any(stays) => Leftover::Absent,
            // `alarm disarm` would end that alarm too.
            _ if alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) => Leftover::Absent,
            (Leftover::Absent, Some(_)) => Leftover::Since(now),
            (Leftover::Since(_), None) => Leftover::Absent,
            (Leftover::Since(began), Some(size)) if now >= began + LEFTOVER_DELAY => {
                tracing::warn!(
                    { "current-db-size-bytes" } = size,
                    "the NOSPACE alarm still rejects writes, although this member's database is below its quota: if \
                     `kvorumctl doctor` finds no other member full, only `kvorumctl alarm disarm` is needed"
                );
                Leftover::Reported
            }
            (unchanged, _) => unchanged,
        };
    }

    fn propose_command(&mut self, node: &Node, command: &Command) {
        self.proposal.start(node.shared.uptime(), ());
        node.propose_background(command, ProposalKind::Normal, WriteTicket::without_reply());
    }
}

/// Logs that a mark was reached, what uses the space, and what to do.
fn log_quota_threshold(mark: Threshold, size: u64, quota: u64, replicated: &ReplicatedState) {
    let survey = replicated.mvcc.sample_prefixes(SAMPLE_ROWS).unwrap_or_else(|error| {
        tracing::warn!(error = error_chain(&error), "cannot find out what uses the space");
        PrefixSample::default()
    });
    let reclaimable = size.saturating_sub(replicated.store.db_size_in_use_bytes());
    let history = survey.history_percent();
    let (most, next) = (
        largest_prefixes(&survey),
        operator_advice(mark, history, reclaimable > size / BLOATED_DIVISOR, replicated),
    );
    macro_rules! say {
        ($say:ident, $text:literal) => {
            tracing::$say!(
                { "current-db-size-bytes" } = size,
                { "quota-size-bytes" } = quota,
                { "history-percent" } = history,
                { "live-percent" } = 100_u64.saturating_sub(history),
                { "removed-bytes" } = reclaimable,
                largest = most,
                next,
                $text
            )
        };
    }
    match mark {
        Threshold::Low => {}
        Threshold::Warning => say!(
            warn,
            "the database has reached 80 % of --quota-backend-bytes; when it is full, writes are refused"
        ),
        Threshold::Urgent => say!(
            warn,
            "the database has reached 95 % of --quota-backend-bytes; when it is full, writes are refused"
        ),
        Threshold::Full => say!(
            error,
            "the database has exceeded --quota-backend-bytes: raising the NOSPACE alarm; all members reject writes \
             that need space until some is freed and the alarm is disarmed"
        ),
    }
}

/// `/registry/events/ 61 %, /registry/pods/ 20 %`.
fn largest_prefixes(survey: &PrefixSample) -> String {
    let mut text = String::new();
    let mut prefixes = survey.prefixes.clone();
    if prefixes.first().is_some_and(|(_, shares)| survey.share_percent(shares) < SHARE_PERCENT) {
        prefixes = survey.usage_by_first_segment();
    }
    for (prefix, shares) in prefixes.iter().take(PREFIXES_NAMED) {
        let name =
            if prefix.is_empty() { "other keys".to_owned() } else { prefix.escape_ascii().to_string() };
        let comma = if text.is_empty() { "" } else { ", " };
        // Writing to a String cannot fail.
        let _ = write!(text, "{comma}{name} {} %", survey.share_percent(shares));
    }
    text
}

fn operator_advice(mark: Threshold, history: u64, reclaimable: bool, replicated: &ReplicatedState) -> String {
    let revision = replicated.mvcc.revision().0;
    let mut steps = Vec::new();
    if history > HISTORY_PERCENT && replicated.mvcc.compacted_revision().0 < revision {
        steps.push(format!("`etcdctl compact {revision}`"));
    }
    if reclaimable || !steps.is_empty() {
        steps.push("`etcdctl defrag` (or wait: the space is freed automatically)".to_owned());
    } else {
        steps.push(
            "delete unused keys, or restart the members with a larger --quota-backend-bytes".to_owned(),
        );
    }
    if mark == Threshold::Full {
        steps.push("`etcdctl alarm disarm`".to_owned());
    }
    steps.join(", then ")
}

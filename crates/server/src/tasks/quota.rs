//! Carries out what the [`QuotaMonitor`] decides. Its warnings say what uses the space, and what to do.
//!
//! This runs on the thread `gc`.

use std::fmt::Write as _;

use command::Command;
use mvcc::PrefixSample;
use quota::{AlarmChange, QuotaMonitor, Threshold};
use raft_node::ProposalKind;
use space::limits::BLOATED_DIVISOR;
use stdx::error_chain;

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

/// Checks the size of the database. Call it after each reading.
pub(crate) fn check_quota(monitor: &mut QuotaMonitor, node: &Node, replicated: &ReplicatedState) {
    let (alarm, quota) = (monitor.alarm(), node.quota.bytes().unwrap_or(u64::MAX));
    let is_raised = replicated.alarms.contains(alarm);
    // A running merge can prevent the alarm, but may still fail, so it does not end one.
    let size = if is_raised {
        replicated.store.db_size_bytes()
    } else {
        node.quota.measure_v3_size(&replicated.store)
    };
    let is_about_to_shrink = || node.quota.is_about_to_shrink(replicated, &node.shared);
    let Some(status) = monitor.check_size(size, is_raised, is_about_to_shrink) else { return };
    let is_learner = replicated.members.is_learner(alarm.member);
    match status.reached {
        Some(Threshold::Full) if is_learner => tracing::warn!(
            { "current-db-size-bytes" } = size,
            { "quota-size-bytes" } = quota,
            "the database of this learner has exceeded its --quota-backend-bytes, so it cannot be promoted; restart it \
             with the quota of the voters"
        ),
        Some(mark) => log_quota_threshold(mark, size, quota, replicated),
        None => {}
    }
    let is_member = |id| replicated.members.contains(id);
    if monitor.check_leftover_alarm(node.shared.uptime(), status, &replicated.alarms.list(), is_member) {
        tracing::warn!(
            { "current-db-size-bytes" } = size,
            "the NOSPACE alarm still rejects writes, although this member's database is below its quota: run \
             `kvorumctl alarm resolve`, which deletes no history unless a voter needs the room"
        );
    }
    let Some(change) = monitor.alarm_change(node.shared.uptime(), status, is_learner) else { return };
    if change == AlarmChange::Disarm {
        tracing::info!(
            { "current-db-size-bytes" } = size,
            "there is enough space again: disarming this member's NOSPACE alarm (--auto-disarm)"
        );
    }
    let command =
        Command::Alarm { raise: change == AlarmChange::Raise, member: alarm.member, kind: alarm.kind };
    node.propose_background(&command, ProposalKind::Normal, WriteTicket::without_reply());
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
    if mark == Threshold::Full {
        return "`kvorumctl alarm resolve`".to_owned();
    }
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
    steps.join(", then ")
}

//! The recent events of the cluster, for the console. They are the differences between two observations of this member's
//! state, and are kept only in memory.

use std::collections::{BTreeMap, VecDeque};

use api::{ClusterEvent, ClusterEventKind as Kind};
use types::{Alarm, MemberId, MemberRecord, Revision, Term};

/// Older events are dropped.
const EVENTS_MAX: usize = 200;

/// What a member knows at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observation {
    /// Zero if there is none.
    pub(crate) leader: MemberId,
    pub(crate) term: Term,
    pub(crate) members: Vec<MemberRecord>,
    /// For each peer, whether it is connected, and how often its connection broke.
    pub(crate) peers: BTreeMap<MemberId, (bool, u64)>,
    pub(crate) alarms: Vec<Alarm>,
    pub(crate) compacted: Revision,
}

#[derive(Debug, Default)]
pub(crate) struct EventLog {
    /// The oldest first.
    events: VecDeque<ClusterEvent>,
    last: Option<Observation>,
    /// The number of compactions that the newest event stands for. Regular ones would push out all other events.
    compactions: u64,
}

impl EventLog {
    /// The newest first.
    pub(crate) fn newest_first(&self) -> Vec<ClusterEvent> {
        self.events.iter().rev().cloned().collect()
    }

    /// Records what has changed since the last call.
    pub(crate) fn observe(&mut self, wall_ns: i64, now: Observation) {
        let mut changes = Vec::new();
        let before = self.last.take().unwrap_or_else(|| {
            changes.push((Kind::Member, false, "This member has started.".to_owned()));
            Observation { leader: MemberId(0), alarms: Vec::new(), ..now.clone() }
        });
        changes.extend(now.changes_since(&before));
        for (kind, is_problem, text) in changes {
            self.events.push_back(ClusterEvent::new(wall_ns, kind, is_problem, text));
            self.compactions = 0;
        }
        if now.compacted > before.compacted {
            self.compactions += 1;
            let text = if self.compactions == 1 {
                format!("The history was compacted to revision {}.", now.compacted.0)
            } else {
                self.events.pop_back();
                format!("{} compactions, the last to revision {}.", self.compactions, now.compacted.0)
            };
            self.events.push_back(ClusterEvent::new(wall_ns, Kind::Compaction, false, text));
        }
        self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX));
        self.last = Some(now);
    }
}

impl Observation {
    fn member(&self, id: MemberId) -> Option<&MemberRecord> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The kind and the text of each change except compactions, and whether it is a problem.
    fn changes_since(&self, before: &Self) -> Vec<(Kind, bool, String)> {
        let name = |id| {
            let known = self.member(id).or(before.member(id)).filter(|member| !member.name.is_empty());
            known.map_or_else(|| format!("member {id}"), |member| member.name.clone())
        };
        let mut changes = Vec::new();
        for member in &self.members {
            let what = match (before.member(member.id).map(|old| old.learner), member.learner) {
                (None, true) => "was added as a learner",
                (None, false) => "was added",
                (Some(true), false) => "was promoted to a voter",
                (Some(false), true) => "was demoted to a learner",
                (Some(_), _) => continue,
            };
            changes.push((Kind::Member, false, format!("{} {what}.", name(member.id))));
        }
        for gone in before.members.iter().filter(|member| self.member(member.id).is_none()) {
            changes.push((Kind::Member, false, format!("{} was removed.", name(gone.id))));
        }
        for (id, &(is_connected, losses)) in &self.peers {
            let (was_connected, old_losses) = before.peers.get(id).copied().unwrap_or((false, losses));
            let was_lost = was_connected && (!is_connected || losses > old_losses);
            if was_lost {
                changes.push((Kind::Member, true, format!("The connection to {} was lost.", name(*id))));
            }
            if is_connected && (was_lost || !was_connected) {
                let what = if losses > 0 { "is back" } else { "is connected" };
                changes.push((Kind::Member, false, format!("{} {what}.", name(*id))));
            }
        }
        if self.leader == MemberId(0) && before.leader != MemberId(0) {
            changes.push((Kind::Election, true, format!("No leader is known; {} led.", name(before.leader))));
        } else if self.leader != MemberId(0) && (self.leader, self.term) != (before.leader, before.term) {
            let text = format!("{} leads in term {}.", name(self.leader), self.term.0);
            changes.push((Kind::Election, false, text));
        }
        for (alarms, others, is_raised) in
            [(&self.alarms, &before.alarms, true), (&before.alarms, &self.alarms, false)]
        {
            for Alarm { member, kind } in alarms.iter().filter(|alarm| !others.contains(alarm)) {
                let what = if is_raised { "is raised" } else { "was disarmed" };
                changes.push((Kind::Alarm, is_raised, format!("{kind} {what} for {}.", name(*member))));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use types::AlarmKind;

    use super::*;

    fn record(id: u64, name: &str, learner: bool) -> MemberRecord {
        let (peer_urls, client_urls) = (Vec::new(), Vec::new());
        MemberRecord { id: MemberId(id), name: name.to_owned(), peer_urls, client_urls, learner }
    }

    #[test]
    fn each_change_becomes_an_event_once() {
        let mut log = EventLog::default();
        let mut now = Observation { members: vec![record(1, "a", false)], ..Observation::default() };
        let mut check = |change: fn(&mut Observation), expected: &[&str]| {
            let known = log.events.len();
            change(&mut now);
            log.observe(0, now.clone());
            log.observe(0, now.clone());
            assert_eq!(log.events.iter().skip(known).map(|event| &event.text).collect::<Vec<_>>(), expected);
        };
        check(|_| (), &["This member has started."]);
        check(|now| (now.leader, now.term) = (MemberId(1), Term(2)), &["a leads in term 2."]);
        check(|now| now.term = Term(3), &["a leads in term 3."]);
        check(|now| now.members.push(record(11, "", true)), &["member b was added as a learner."]);
        check(|now| now.members[1] = record(11, "b", false), &["b was promoted to a voter."]);
        check(|now| now.peers = [(MemberId(11), (true, 0))].into(), &["b is connected."]);
        let lost = "The connection to b was lost.";
        check(|now| now.peers = [(MemberId(11), (true, 1))].into(), &[lost, "b is back."]);
        check(|now| now.peers = [(MemberId(11), (false, 2))].into(), &[lost]);
        check(|now| now.leader = MemberId(0), &["No leader is known; a led."]);
        check(
            |now| now.alarms.push(Alarm { member: MemberId(1), kind: AlarmKind::NoSpace }),
            &["NOSPACE is raised for a."],
        );
        check(|now| now.alarms.clear(), &["NOSPACE was disarmed for a."]);
        check(|now| now.members.truncate(1), &["b was removed."]);
    }

    #[test]
    fn only_the_newest_events_stay_and_compactions_push_none_out() {
        let mut log = EventLog::default();
        for step in 1..=1_000 {
            let (term, compacted) = (Term(step.min(500)), Revision(step.max(500)));
            log.observe(0, Observation { leader: MemberId(1), term, compacted, ..Observation::default() });
        }
        let events = log.newest_first();
        assert_eq!(events.len(), EVENTS_MAX);
        assert_eq!(events[0].text, "500 compactions, the last to revision 1000.");
        assert_eq!(events[1].text, "member 1 leads in term 500.");
    }
}

//! The phase without faults: within a limited time there must be a leader, all members must catch up and serve
//! requests, and the recorded history must be consistent.

use std::sync::atomic::Ordering;

use crate::clients::unique_put_command;
use crate::disk::read_rows;
use crate::history::{Request, Response};
use crate::invariants::linearizable::{self, LinearizedWrites};
use crate::invariants::{
    CheckResult, Violation, ensure_invariant, event_history, lease_keys, reads, state, watches,
};
use crate::member::MemberState;
use crate::plan::{ELECTION_TICKS, NetworkQuality, TICK};
use crate::world::{SimEvent, World};
use stdx::error_chain;
use types::KeyRange;

const NAME: &str = "heal";

/// Maximum number of ticks until there is a leader and no member is behind.
const HEAL_TICKS_MAX: u64 = 40 * ELECTION_TICKS;
/// Ticks in which a member must serve requests. A member that installs a snapshot meanwhile cannot tell the result of
/// a write, so several attempts are allowed: a write to a slow disk that began before the faults ended takes two of
/// them, and the snapshot that is needed afterwards two more.
const SERVE_TICKS: u64 = 2 * ELECTION_TICKS;
/// Maximum number of attempts; see [`SERVE_TICKS`].
const SERVE_TRIES_MAX: u64 = 6;
/// Maximum number of ticks until all members are idle.
const IDLE_TICKS_MAX: u64 = 12 * ELECTION_TICKS;
/// Ticks between two checks.
const POLL_TICKS: u64 = 10;

impl World {
    /// Ends all faults and checks that the cluster recovers.
    pub(crate) fn heal(&mut self) -> CheckResult {
        self.trace.log(self.now, || "no more faults".to_owned());
        self.healing = true;
        self.network.heal();
        self.network.quality = NetworkQuality::PERFECT;
        for node in 0..self.members.len() {
            let now = self.now;
            let member = &mut self.members[node];
            member.clock.set_rates(now, 100, 100);
            (member.disk_time, member.apply_time, member.paused_until) = (500, 0, now);
            member.disk_faults.full.store(false, Ordering::Relaxed);
            member.wal_disk.cut_power_at(u64::MAX);
            if member.is_down() {
                self.schedule(5 * TICK, SimEvent::Start(node));
            }
        }
        self.wait_until("a leader that all members follow", HEAL_TICKS_MAX, Self::is_recovered)?;
        self.check_members_serve_requests()?;
        self.clients_stopped = true;
        self.wait_until("all members to be idle and equal", IDLE_TICKS_MAX, Self::is_idle)?;
        self.check_history()
    }

    fn wait_until(&mut self, what: &str, ticks_max: u64, holds: impl Fn(&Self) -> bool) -> CheckResult {
        let end = self.now + ticks_max * TICK;
        let began = self.now;
        while !holds(self) {
            ensure_invariant(NAME, self.now < end, || {
                let found: Vec<String> = self.members.iter().map(describe_member).collect();
                format!("waited {ticks_max} ticks without faults for {what}:\n  {}", found.join("\n  "))
            })?;
            self.run_until(self.now + POLL_TICKS * TICK)?;
        }
        self.stats.wait_ticks_max = self.stats.wait_ticks_max.max((self.now - began) / TICK);
        Ok(())
    }

    /// The members of the cluster at this time.
    fn current_members(&self) -> Vec<usize> {
        let set = self.checks.membership.latest_members();
        let ids = set.voters.iter().chain(&set.learners);
        ids.map(|id| crate::member::node_index(*id)).collect()
    }

    fn is_recovered(&self) -> bool {
        let current = self.current_members();
        let processes: Vec<_> =
            current.iter().filter_map(|node| self.members[*node].process.as_ref()).collect();
        let last = self.checks.committed.last_index();
        let leads = processes.iter().filter(|process| process.replica.raft_state().confirmed).count();
        let leaders = processes.iter().map(|process| process.replica.raft_state().leader);
        let follow = leaders.clone().all(|leader| leader.0 != 0 && Some(leader) == leaders.clone().next());
        let behind = processes.iter().any(|process| process.machine.position().index.0 + 20 < last);
        processes.len() == current.len() && leads == 1 && follow && !behind
    }

    fn is_idle(&self) -> bool {
        let last = self.checks.committed.last_index();
        self.current_members().into_iter().all(|node| {
            self.members[node].process.as_ref().is_some_and(|process| {
                process.machine.position().index.0 == last
                    && process.replica.raft_state().commit.0 == last
                    && process.writing.is_empty()
                    && process.applying.is_empty()
            })
        })
    }

    /// Every member must accept a write and a linearizable read.
    fn check_members_serve_requests(&mut self) -> CheckResult {
        let mut waiting = self.current_members();
        for _ in 0..SERVE_TRIES_MAX {
            let mut asked = Vec::new();
            for node in waiting {
                let write = Request::from_command(&unique_put_command("healed", self.history.next_id()));
                let write = self.submit_request(node, write)?;
                asked.push((node, [write, self.submit_request(node, Request::LinearRead(KeyRange::all()))?]));
                self.handle_ready(node)?;
            }
            self.run_until(self.now + SERVE_TICKS * TICK)?;
            let is_served = |operation: &u64| {
                let answer = &self.history.operations[*operation as usize].response;
                matches!(answer, Some(Response::Done(_) | Response::Read { .. }))
            };
            asked.retain(|(_, operations)| !operations.iter().all(is_served));
            // A removal that was requested earlier may be applied only now.
            let current = self.current_members();
            waiting = asked.into_iter().map(|(node, _)| node).filter(|node| current.contains(node)).collect();
            if waiting.is_empty() {
                return Ok(());
            }
        }
        let what = format!("members {waiting:?} do not serve requests although there are no faults");
        Err(Violation::new(NAME, what))
    }

    /// Checks the whole recorded history and the state of all members.
    fn check_history(&mut self) -> CheckResult {
        self.stats.terms = self.checks.leaders.term_count();
        self.stats.changes = self.checks.membership.change_count();
        let order = LinearizedWrites::new(&self.history, &self.checks.committed)?;
        linearizable::check_history(&self.history, &order)?;
        reads::check_serializable_reads(&self.history, &order)?;
        self.drain_watches(&self.current_members())?;
        for (range, prev_kv, received) in self.watchers.received_messages() {
            watches::check_watch_messages(range, prev_kv, received, &order)?;
        }
        for node in self.current_members() {
            let Some(process) = &self.members[node].process else { continue };
            event_history::check_event_history(node, &process.machine, &order)?;
            lease_keys::check_attached_keys(node, &process.machine, &order)?;
            let index = process.machine.position().index.0;
            let rows = read_rows(process.db.store())
                .map_err(|error| Violation::new("store", error_chain(&error)))?;
            self.checks.state.check_hash(
                node,
                index,
                state::hash_replicated_state(&process.machine, &rows)?,
            )?;
            self.checks.membership.check_replica_members(node, index, &process.replica.status())?;
        }
        Ok(())
    }
}

fn describe_member(member: &crate::member::Member) -> String {
    let node = member.node;
    let Some(process) = &member.process else {
        let why = if member.state == MemberState::Removed { "left" } else { "is down" };
        return format!("member {node} {why}");
    };
    let status = process.replica.status();
    format!(
        "member {node}: {:?} of term {}, leader {}, commit {}, log {}..={}, applied {}, writes {}, applies {}",
        status.role,
        status.term,
        status.leader,
        status.commit,
        process.wal.first_index(),
        process.wal.last_index(),
        process.machine.position().index,
        process.writing.len(),
        process.applying.len()
    )
}

//! Faults caused by operators, machines and networks.

use std::sync::atomic::Ordering;

use command::Command;
use raft_node::{MemberChange, Proposal, ProposalKind};
use rand::RngExt as _;
use types::{AlarmKind, Author, MemberId, MemberRecord};
use wal::sim::PowerLossPolicy;

use crate::history::Request;
use crate::invariants::CheckResult;
use crate::member::{MemberState, member_id, member_record, node_index};
use crate::plan::{Fault, NetworkQuality, TICK};
use crate::random::pick_one;
use crate::world::{SimEvent, World};

impl World {
    /// Causes one fault, and schedules the next.
    pub(crate) fn inject_fault(&mut self) -> CheckResult {
        if self.healing {
            return Ok(());
        }
        let gap = self.rng.random_range(1..=self.plan.fault_gap);
        self.schedule(gap, SimEvent::Fault);
        let fault = self.plan.random_fault(&mut self.rng);
        let node = self.random_member();
        self.trace.log(self.now, || format!("fault: {fault:?} ({node})"));
        match fault {
            Fault::Network => self.network.quality = NetworkQuality::random(&mut self.rng),
            Fault::Partition => self.partition(),
            Fault::OneWay => {
                let other = self.random_member();
                self.network.set_link(node, other, false);
            }
            Fault::Heal => self.network.heal(),
            Fault::PowerLoss => self.lose_power(node),
            Fault::PowerLossSoon => {
                let changes = self.members[node].wal_disk.change_count() + self.rng.random_range(0..12);
                self.members[node].wal_disk.cut_power_at(changes);
            }
            Fault::Kill => self.kill_member(node),
            Fault::Blackout => {
                for node in 0..self.members.len() {
                    self.lose_power(node);
                }
            }
            Fault::Pause => {
                let long = pick_one(&mut self.rng, &[5, 20, 60]);
                self.members[node].paused_until = self.now + self.rng.random_range(1..=long * TICK);
            }
            Fault::ClockRate => {
                let percent = pick_one(&mut self.rng, &[70, 85, 100, 100, 115, 140]);
                let wall_percent = pick_one(&mut self.rng, &[0, 50, 100, 100, percent, 200]);
                self.members[node].clock.set_rates(self.now, percent, wall_percent);
                self.checks.leases.record_clock_rate(percent);
            }
            Fault::ClockJump => {
                let by_ms = pick_one(&mut self.rng, &[-5000, -300, 300, 5000, 60_000]);
                self.members[node].clock.jump_wall_clock(by_ms);
            }
            Fault::SlowDisk => {
                self.members[node].disk_time =
                    pick_one(&mut self.rng, &[200, 500, TICK, 10 * TICK, 40 * TICK]);
            }
            Fault::SlowApply => {
                self.members[node].apply_time = pick_one(&mut self.rng, &[0, 0, TICK, 20 * TICK, 80 * TICK]);
            }
            Fault::FullDisk => {
                self.members[node].disk_faults.full.store(true, Ordering::Relaxed);
                let long = self.rng.random_range(5..=60) * TICK;
                self.schedule(long, SimEvent::FreeDisk(node));
            }
            Fault::FailedSync => {
                let sync = self.members[node].wal_disk.writes_and_syncs().1;
                self.members[node].wal_disk.fail_sync(sync);
            }
            Fault::Transfer => return self.transfer_leadership(),
            Fault::Membership => return self.change_membership(),
            Fault::Compaction => return self.propose_compaction(node),
            Fault::Flush => return self.flush_if_running(node),
        }
        Ok(())
    }

    fn random_member(&mut self) -> usize {
        let taken: Vec<usize> = self.active_members();
        pick_one(&mut self.rng, &taken)
    }

    /// The members that are running or should be.
    pub(crate) fn active_members(&self) -> Vec<usize> {
        let is_taken = |node: &usize| matches!(self.members[*node].state, MemberState::Active { .. });
        let taken: Vec<usize> = (0..self.members.len()).filter(is_taken).collect();
        if taken.is_empty() { vec![0] } else { taken }
    }

    /// Disconnects some members from the others, in one or both directions.
    fn partition(&mut self) {
        let side = self.rng.random::<u64>();
        let way = self.rng.random_range(0..4);
        for from in 0..self.members.len() {
            for to in 0..self.members.len() {
                let (here, there) = (side >> from & 1, side >> to & 1);
                let cut = match way {
                    0 => here > there,
                    1 => here < there,
                    _ => here != there,
                };
                if cut {
                    self.network.set_link(from, to, false);
                }
            }
        }
    }

    fn lose_power(&mut self, node: usize) {
        if self.members[node].process.is_none() {
            return;
        }
        let loss = match self.rng.random_range(0..4) {
            0 => PowerLossPolicy::All,
            1 => PowerLossPolicy::Nothing,
            _ => PowerLossPolicy::Seed(self.rng.random()),
        };
        self.crash_member(node, Some(loss));
    }

    fn kill_member(&mut self, node: usize) {
        if self.members[node].process.is_some() {
            self.crash_member(node, None);
        }
    }

    /// The leader transfers leadership to a random member.
    fn transfer_leadership(&mut self) -> CheckResult {
        let target = self.random_member();
        let id = self.members[target].id;
        for node in 0..self.members.len() {
            if let Some(process) = &mut self.members[node].process {
                process.replica.transfer_leadership(id);
            }
            self.handle_ready(node)?;
        }
        Ok(())
    }

    fn propose_compaction(&mut self, node: usize) -> CheckResult {
        let Some(process) = &self.members[node].process else { return Ok(()) };
        let revision = process.machine.mvcc().revision().0;
        let back = self.rng.random_range(0..20);
        let revision = revision.saturating_sub(back);
        // Each revision is requested only once, so that each command can be found in the log.
        if revision <= self.compacted {
            return Ok(());
        }
        self.compacted = revision;
        self.submit_request(node, Request::from_command(&Command::Compact(revision as i64)))?;
        self.handle_ready(node)
    }

    fn flush_if_running(&mut self, node: usize) -> CheckResult {
        if self.members[node].process.is_none() {
            return Ok(());
        }
        self.flush_and_release_wal(node)?;
        self.handle_ready(node)
    }

    /// Requests a membership change from a random member, usually a valid one.
    fn change_membership(&mut self) -> CheckResult {
        let node = self.random_member();
        if self.members[node].process.is_none() {
            return Ok(());
        }
        let (command, kind) = if self.rng.random_bool(0.25) {
            (self.random_member_update(), ProposalKind::Normal)
        } else {
            let Some((command, change)) = self.random_member_change() else { return Ok(()) };
            (command, ProposalKind::Change(change))
        };
        self.trace.log(self.now, || format!("{node}    is asked for {command:?}"));
        // These commands are not searched in the log, so they may repeat.
        let proposal = Proposal { data: command.encode(&Author::Nobody), ticket: u64::MAX, kind };
        if let Some(process) = &mut self.members[node].process {
            process.replica.propose(&mut vec![proposal]);
        }
        self.handle_ready(node)
    }

    /// A command that changes the member list, but not the votes.
    fn random_member_update(&mut self) -> Command {
        let node = self.rng.random_range(0..self.members.len());
        let id = member_id(node);
        match self.rng.random_range(0..3) {
            0 => Command::SetMember(MemberRecord { name: "said".to_owned(), ..member_record(node, false) }),
            1 => {
                let peer_urls = vec![format!("http://10.1.0.{node}:{}", self.rng.random_range(2380..=2382))];
                Command::UpdateMember { id, peer_urls }
            }
            _ => Command::Alarm { raise: self.rng.random_bool(0.5), member: id, kind: AlarmKind::Corrupt },
        }
    }

    fn random_member_change(&mut self) -> Option<(Command, MemberChange)> {
        let set = self.checks.membership.latest_members();
        let voters: Vec<MemberId> = set.voters.iter().copied().collect();
        let all: Vec<MemberId> = set.voters.iter().chain(&set.learners).copied().collect();
        let drawn = self.rng.random_range(0..10);
        if drawn < 4 {
            let learner = drawn < 3;
            // Sometimes choose a removed member, which must be rejected.
            let removed: Vec<usize> = set.removed.iter().map(|id| node_index(*id)).collect();
            let node = if !removed.is_empty() && self.rng.random_bool(0.2) {
                pick_one(&mut self.rng, &removed)
            } else {
                self.members.iter().position(|member| member.state == MemberState::Unused)?
            };
            let id = member_id(node);
            let change = if learner { MemberChange::AddLearner(id) } else { MemberChange::AddVoter(id) };
            return Some((Command::AddMember(member_record(node, learner)), change));
        }
        if drawn < 7 {
            let id = pick_one(&mut self.rng, if set.learners.is_empty() { &voters } else { &all });
            let id = set.learners.first().copied().unwrap_or(id);
            return Some((Command::PromoteMember(id), MemberChange::Promote(id)));
        }
        if voters.len() < 3 && !self.rng.random_bool(0.15) {
            return None;
        }
        let id = pick_one(&mut self.rng, &all);
        Some((Command::RemoveMember(id), MemberChange::Remove(id)))
    }

    /// A member was added: it can be started now, and gets the current member list.
    pub(crate) fn on_member_added(&mut self, change: MemberChange) {
        let (MemberChange::AddVoter(id) | MemberChange::AddLearner(id)) = change else { return };
        let node = node_index(id);
        if self.members[node].state != MemberState::Unused {
            return;
        }
        let peers =
            self.checks.membership.latest_members().voters.into_iter().filter(|voter| *voter != id).collect();
        self.members[node].state = MemberState::Active { peers };
        let delay = self.rng.random_range(1..=30 * TICK);
        self.schedule(delay, SimEvent::Start(node));
    }
}

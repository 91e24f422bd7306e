//! Processes the output of a member's replica.

use raft_node::{CommittedEntry, ConfirmedReads, ProposeError, Role, SnapshotOffer, WalAppend};
use rand::RngExt as _;
use types::Index;

use crate::history::Response;
use crate::invariants::{CheckResult, Violation};
use crate::leases::LEASE_TICKETS;
use crate::member::AsyncWalRead;
use crate::network::Micros;
use crate::plan::TICK;
use crate::planted_bugs::PlantedBug;
use crate::world::{SimEvent, World};

impl World {
    /// Processes the output of a replica until there is none left.
    pub(crate) fn handle_ready(&mut self, node: usize) -> CheckResult {
        loop {
            let Some(process) = &mut self.members[node].process else { return Ok(()) };
            process.replica.report_applied(process.machine.position().index);
            let Some(mut output) = process.replica.next_output() else { break };
            if let Some(broken) = process.replica.fatal_error() {
                return Err(Violation::new("start", format!("member {node} gives up: {broken}")));
            }
            if let Some(append) = &output.append {
                process.lessor_state.on_appended(append, process.machine.position().index);
            }
            // Renewals wait only for the confirmation of the leader.
            for read in &mut output.readable {
                let tickets: Vec<u64> =
                    read.tickets.extract_if(.., |ticket| *ticket >= LEASE_TICKETS).collect();
                if !tickets.is_empty() {
                    process.pending_reads.push(ConfirmedReads {
                        index: Index(0),
                        leader: read.leader,
                        tickets,
                    });
                }
            }
            process.pending_reads.extend(output.readable);
            // Messages are sent before the disk write, as in the real driver.
            for envelope in &output.messages {
                self.send_raft_message(node, envelope)?;
            }
            if let Some(append) = output.append {
                self.queue_append(node, append);
            }
            self.commit_entries(node, output.committed)?;
            for (operation, why) in output.refused {
                self.on_proposal_refused(node, operation, why);
            }
            for offer in output.offers {
                self.fetch_snapshot(node, offer);
            }
            self.start_log_reads(node);
        }
        self.check_member_invariants(node)?;
        self.answer_ready_reads(node)
    }

    /// Checks a member after each step.
    fn check_member_invariants(&mut self, node: usize) -> CheckResult {
        let Some(process) = &self.members[node].process else { return Ok(()) };
        let raft_state = process.replica.raft_state();
        self.checks.leaders.check_role(node, &raft_state)?;
        if raft_state.role == Role::Leader && raft_state.confirmed && process.writing.is_empty() {
            let reader = process.wal.reader();
            let (term, first) = (raft_state.term.0, reader.first_index());
            self.checks.committed.check_leader(node, term, first, |index| reader.term(index))?;
        }
        Ok(())
    }

    fn queue_append(&mut self, node: usize, append: WalAppend) {
        let planted = self.planted;
        let Some(process) = &mut self.members[node].process else { return };
        let only_vote = append.entries.is_empty() && append.snapshot.is_none();
        let early = (planted == Some(PlantedBug::AcknowledgeBeforeSync) && append.snapshot.is_none())
            || (planted == Some(PlantedBug::VoteBeforeDurable) && only_vote);
        if early {
            process.replica.report_persisted(append.number);
        }
        process.writing.push_back(append);
        self.begin_wal_write(node);
    }

    /// The disk starts to write everything that waits, unless it is busy.
    pub(crate) fn begin_wal_write(&mut self, node: usize) {
        let member = &mut self.members[node];
        let Some(process) = &mut member.process else { return };
        if process.writes_in_flight > 0 || process.writing.is_empty() {
            return;
        }
        process.writes_in_flight = process.writing.len();
        let (number, time) = (process.number, member.disk_time);
        let delay = self.rng.random_range(20..=time);
        self.schedule(delay, SimEvent::Written { node, process: number });
    }

    fn commit_entries(&mut self, node: usize, entries: Vec<CommittedEntry<u64>>) -> CheckResult {
        if entries.is_empty() {
            return Ok(());
        }
        for entry in &entries {
            self.checks.committed.check_commit(node, entry)?;
            self.trace.log(self.now, || {
                let (index, term, bytes) = (entry.index, entry.term, entry.data.len());
                format!("{node}    committed {index} of term {term}, {bytes} bytes, {:?}", entry.change)
            });
        }
        let apply_time = self.members[node].apply_time;
        let Some(process) = &mut self.members[node].process else { return Ok(()) };
        let number = process.number;
        process.applying.extend(entries);
        if !process.apply_scheduled {
            process.apply_scheduled = true;
            let delay: Micros = self.rng.random_range(0..=apply_time);
            self.schedule(delay, SimEvent::Apply { node, process: number });
        }
        Ok(())
    }

    fn on_proposal_refused(&mut self, node: usize, operation: u64, why: ProposeError) {
        self.trace.log(self.now, || format!("{node}    operation {operation} refused: {why:?}"));
        if operation >= LEASE_TICKETS {
            self.on_expiry_result(node, operation, false);
        }
        if operation >= self.history.next_id() {
            return;
        }
        if self.planted == Some(PlantedBug::AnswerRefused) {
            let revision =
                self.members[node].process.as_ref().map(|process| process.machine.mvcc().revision());
            let result = Ok(command::Effect::Put(types::PutReply::default()));
            let outcome =
                command::Outcome { revision: revision.unwrap_or_default(), result, lacks_rows: false };
            self.record_response(operation, Response::Done(Box::new(outcome)));
            return;
        }
        self.record_response(operation, Response::Refused);
    }

    /// Starts to read log entries for other members. The result may reflect the log at the start or at the end of the
    /// read.
    fn start_log_reads(&mut self, node: usize) {
        let member = &mut self.members[node];
        let time = member.disk_time;
        let Some(process) = &mut member.process else { return };
        let number = process.number;
        for fetch in process.replica.take_entry_fetches() {
            let reading = if self.rng.random_bool(0.5) {
                AsyncWalRead::Pending(fetch)
            } else {
                AsyncWalRead::Done(fetch.run())
            };
            if let Some(process) = &mut self.members[node].process {
                process.log_reads.push_back(reading);
            }
            let delay = self.rng.random_range(20..=time);
            self.schedule(delay, SimEvent::LogRead { node, process: number });
        }
    }

    /// A read of log entries has finished.
    pub(crate) fn finish_log_read(&mut self, node: usize) -> CheckResult {
        let Some(process) = &mut self.members[node].process else { return Ok(()) };
        match process.log_reads.pop_front() {
            Some(AsyncWalRead::Pending(fetch)) => process.replica.on_entries_fetched(fetch.run()),
            Some(AsyncWalRead::Done(fetched)) => process.replica.on_entries_fetched(fetched),
            None => {}
        }
        self.handle_ready(node)
    }

    fn fetch_snapshot(&mut self, node: usize, offer: SnapshotOffer) {
        let Some(process) = &self.members[node].process else { return };
        let number = process.number;
        self.trace.log(self.now, || {
            format!("{node}    fetches the snapshot of {} from {:?}", offer.mark.index, offer.from)
        });
        let delay = self.rng.random_range(1..=20 * TICK);
        self.schedule(delay, SimEvent::Fetched { node, process: number, offer });
    }
}

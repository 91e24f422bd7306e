//! Processes the output of a member's replica.

use consensus::{Append, CommittedEntry, ProposeError, Role, SnapshotOffer};
use rand::RngExt as _;

use crate::history::Response;
use crate::invariants::{CheckResult, Violation};
use crate::leasing::LEASE_TICKETS;
use crate::member::LogRead;
use crate::network::Micros;
use crate::plan::TICK;
use crate::planted::PlantedBug;
use crate::world::{Event, World};

impl World {
    /// Processes the output of a replica until there is none left.
    pub(crate) fn handle_ready(&mut self, place: usize) -> CheckResult {
        loop {
            let Some(life) = &mut self.members[place].process else { return Ok(()) };
            life.replica.applied(life.machine.position().index);
            let Some(output) = life.replica.output() else { break };
            if let Some(broken) = life.replica.fatal_error() {
                return Err(Violation::new("start", format!("member {place} gives up: {broken}")));
            }
            life.pending_reads.extend(output.readable);
            // Messages are sent before the disk write, as in the real driver.
            for envelope in &output.messages {
                self.send(place, envelope)?;
            }
            if let Some(append) = output.append {
                self.queue_append(place, append);
            }
            self.commit(place, output.committed)?;
            for (operation, why) in output.refused {
                self.refuse(place, operation, why);
            }
            for offer in output.offers {
                self.fetch_snapshot(place, offer);
            }
            self.start_log_reads(place);
        }
        self.check_member(place)?;
        self.release_reads(place)
    }

    /// Checks a member after each step.
    fn check_member(&mut self, place: usize) -> CheckResult {
        let Some(life) = &self.members[place].process else { return Ok(()) };
        let standing = life.replica.raft_state();
        self.checks.leaders.check_role(place, &standing)?;
        if standing.role == Role::Leader && standing.confirmed && life.writing.is_empty() {
            let reader = life.wal.reader();
            let (term, first) = (standing.term.0, reader.first_index());
            self.checks.committed.check_leader(place, term, first, |index| reader.term(index))?;
        }
        Ok(())
    }

    fn queue_append(&mut self, place: usize, append: Append) {
        let planted = self.planted;
        let Some(life) = &mut self.members[place].process else { return };
        let only_vote = append.entries.is_empty() && append.snapshot.is_none();
        let early = (planted == Some(PlantedBug::AcknowledgeBeforeSync) && append.snapshot.is_none())
            || (planted == Some(PlantedBug::VoteBeforeDurable) && only_vote);
        if early {
            life.replica.persisted(append.number);
        }
        life.writing.push_back(append);
        self.begin_write(place);
    }

    /// The disk starts to write everything that waits, unless it is busy.
    pub(crate) fn begin_write(&mut self, node: usize) {
        let member = &mut self.members[node];
        let Some(life) = &mut member.process else { return };
        if life.writes_in_flight > 0 || life.writing.is_empty() {
            return;
        }
        life.writes_in_flight = life.writing.len();
        let (number, time) = (life.number, member.disk_time);
        let delay = self.rng.random_range(20..=time);
        self.schedule(delay, Event::Written { node, process: number });
    }

    fn commit(&mut self, node: usize, entries: Vec<CommittedEntry<u64>>) -> CheckResult {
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
        let Some(life) = &mut self.members[node].process else { return Ok(()) };
        let number = life.number;
        life.applying.extend(entries);
        if !life.apply_scheduled {
            life.apply_scheduled = true;
            let delay: Micros = self.rng.random_range(0..=apply_time);
            self.schedule(delay, Event::Apply { node, process: number });
        }
        Ok(())
    }

    fn refuse(&mut self, place: usize, operation: u64, why: ProposeError) {
        self.trace.log(self.now, || format!("{place}    operation {operation} refused: {why:?}"));
        if operation >= LEASE_TICKETS {
            self.on_expiry_result(place, operation, false);
        }
        if operation >= self.history.next_id() {
            return;
        }
        if self.planted == Some(PlantedBug::AnswerRefused) {
            let revision = self.members[place].process.as_ref().map(|life| life.machine.mvcc().revision());
            let result = Ok(command::Effect::Put(types::PutReply::default()));
            let outcome =
                command::Outcome { revision: revision.unwrap_or_default(), result, lacks_rows: false };
            self.respond(operation, Response::Done(Box::new(outcome)));
            return;
        }
        self.respond(operation, Response::Refused);
    }

    /// Starts to read log entries for other members. The result may reflect the log at the start or at the end of the
    /// read.
    fn start_log_reads(&mut self, node: usize) {
        let member = &mut self.members[node];
        let time = member.disk_time;
        let Some(life) = &mut member.process else { return };
        let number = life.number;
        for fetch in life.replica.fetches() {
            let reading =
                if self.rng.random_bool(0.5) { LogRead::Pending(fetch) } else { LogRead::Done(fetch.run()) };
            if let Some(life) = &mut self.members[node].process {
                life.log_reads.push_back(reading);
            }
            let delay = self.rng.random_range(20..=time);
            self.schedule(delay, Event::LogRead { node, process: number });
        }
    }

    /// A read of log entries has finished.
    pub(crate) fn finish_log_read(&mut self, place: usize) -> CheckResult {
        let Some(life) = &mut self.members[place].process else { return Ok(()) };
        match life.log_reads.pop_front() {
            Some(LogRead::Pending(fetch)) => life.replica.fetched(fetch.run()),
            Some(LogRead::Done(fetched)) => life.replica.fetched(fetched),
            None => {}
        }
        self.handle_ready(place)
    }

    fn fetch_snapshot(&mut self, node: usize, offer: SnapshotOffer) {
        let Some(life) = &self.members[node].process else { return };
        let number = life.number;
        self.trace.log(self.now, || {
            format!("{node}    fetches the snapshot of {} from {:?}", offer.mark.index, offer.from)
        });
        let delay = self.rng.random_range(1..=20 * TICK);
        self.schedule(delay, Event::Fetched { node, process: number, offer });
    }
}

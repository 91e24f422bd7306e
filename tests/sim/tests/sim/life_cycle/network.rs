//! What passes between hosts: requests for a status, the handshakes of streams, and Raft messages.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use lifecycle::decision::{Reply, Verdict};
use lifecycle::state_machine::{RunEvent, StartEvent};
use lifecycle::{MemberStatus, Phase};
use raft_node::{LogError, Proposal, ProposalKind};
use rand::RngExt as _;
use types::{HistoryState, MemberId};

use super::PlantedFault;
use super::host::{Process, host_at, host_of};
use super::member::Stream;
use super::world::{Round, SECOND, World};

const FIRST_ANSWER_TIMEOUT: Round = SECOND;
const ANSWER_TIMEOUT: Round = 3 * SECOND;
const STREAM_TIMEOUT: Round = 2 * SECOND;
/// How often messages go back and forth in one delivery, at most.
const HOPS_MAX: u32 = 12;

fn have_conflict(one: Option<HistoryState>, other: Option<HistoryState>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one.conflicts_with(other))
}

impl World {
    /// Since when the two have reached each other, which may be in the future.
    pub(super) fn reaches_since(&self, one: usize, other: usize) -> Round {
        self.cut_until[one][other].max(self.hosts[one].paused_until).max(self.hosts[other].paused_until)
    }

    pub(super) fn reaches(&self, one: usize, other: usize) -> bool {
        self.now >= self.reaches_since(one, other)
    }

    pub(super) fn fetch_status(&self, from: usize, to: usize) -> Option<MemberStatus> {
        let target = &self.hosts[to];
        let mut status = match &target.process {
            Process::Starting(starting, _) if self.reaches(from, to) => starting.status(),
            Process::Running(member) if self.reaches(from, to) => member.status(self.instant()),
            _ => return None,
        };
        match self.planted {
            Some(PlantedFault::WallClockForkAge) => {
                let steps = target.clock_steps_ms - target.member().map_or(0, |member| member.clock_steps_ms);
                status.fork_age =
                    status.fork_age.map(|age| age + Duration::from_millis(steps.max(0).unsigned_abs()));
            }
            Some(PlantedFault::ForgetsRefusedForce) => status.handshake.records.refused_forces.clear(),
            Some(PlantedFault::SecondForce) if self.hosts[from].member().is_none() => {
                (status.forces, status.parent) = (false, None);
            }
            _ => {}
        }
        Some(status)
    }

    /// Does what a `StatusPoller` does.
    pub(super) fn poll_statuses(&mut self, host: usize) {
        let (mut polls, now) = (std::mem::take(&mut self.hosts[host].polls), self.now);
        let emptied = self.hosts[host].emptied().map(|emptied| emptied.lost.own.cluster);
        let cluster = self.hosts[host].member().map(|member| member.stored.cluster).or(emptied);
        for poll in polls.iter_mut().filter(|poll| now >= poll.sent_at) {
            let (to, instant) = (host_at(&poll.answer.url), self.instant());
            let timeout = if matches!(poll.answer.reply, Reply::Pending) {
                FIRST_ANSWER_TIMEOUT
            } else {
                ANSWER_TIMEOUT
            };
            let is_late = self.has_delays && now == poll.sent_at && self.rng.random_bool(0.3);
            if is_late || !self.reaches(host, to) && now < poll.sent_at + timeout {
                continue;
            }
            poll.sent_at = now + 1;
            let was_opening = poll.answer.status().is_some_and(|status| status.phase == Phase::Opening);
            if let Some(status) = self.fetch_status(host, to) {
                (poll.answer.reply, poll.answered_at) = (Reply::Status(Box::new(status)), now);
                poll.sent_at += Round::from(cluster.is_some());
                if let Process::Starting(starting, planned) = &mut self.hosts[to].process
                    && cluster == Some(*planned)
                {
                    starting.step(instant, StartEvent::Called);
                }
            } else if !was_opening || now >= poll.answered_at + ANSWER_TIMEOUT {
                poll.answer.reply = Reply::Silent("no answer".to_owned());
            }
        }
        self.hosts[host].polls = polls;
    }

    /// Closes the streams that have broken, and tries to open the missing ones.
    pub(super) fn maintain_streams(&mut self, host: usize) {
        let (member, _) = self.hosts[host].parts();
        let (me, mut streams) = (member.stored.member, std::mem::take(&mut member.streams));
        let mut peers = std::mem::take(&mut member.unlisted);
        peers.retain(|id, _| !member.is_removed(*id));
        let listed: BTreeMap<_, _> =
            member.stored.members.iter().map(|peer| (peer.id, host_of(peer))).collect();
        peers.retain(|id, at| {
            self.hosts[*at]
                .member()
                .is_some_and(|peer| peer.stored.member == *id && peer.streams.contains_key(&me))
        });
        self.hosts[host].parts().0.unlisted.clone_from(&peers);
        peers.extend(listed);
        streams.retain(|id, stream| {
            let is_reached = self.reaches(host, stream.host);
            stream.heard_at = if is_reached { self.now } else { stream.heard_at };
            let is_open = peers.contains_key(id)
                && self.now < stream.heard_at + STREAM_TIMEOUT
                && (!is_reached || self.is_accepted(host, stream));
            let is_refused =
                is_reached && matches!(self.hosts[stream.host].process, Process::Down | Process::Emptied(_));
            let replica = &mut self.hosts[host].parts().0.replica;
            if !is_open {
                replica.report_unreachable(*id);
            }
            if is_refused {
                replica.report_peer_down(*id);
            }
            is_open
        });
        peers.retain(|id, to| *id != me && *to != host && !streams.contains_key(id));
        self.hosts[host].parts().0.streams = streams;
        for (id, to) in peers {
            if self.reaches(host, to) && !(self.has_delays && self.rng.random()) {
                self.open_stream(host, to, id);
            }
        }
    }

    /// Whether both ends still have the stream.
    fn is_accepted(&self, host: usize, stream: &Stream) -> bool {
        let Some((sender, receiver)) = self.hosts[host].member().zip(self.hosts[stream.host].member()) else {
            return false;
        };
        let [sender_had, receiver_had] =
            stream.histories.map(|had| had.filter(|had| matches!(had, HistoryState::Named(..))));
        receiver.stored.process == stream.process
            && !receiver.is_removed(sender.stored.member)
            && !have_conflict(sender_had, receiver.stored.history)
            && !have_conflict(receiver_had, sender.stored.history)
    }

    /// Makes the checks of the transport, in its order.
    fn open_stream(&mut self, host: usize, to: usize, id: MemberId) {
        let Some((sender, receiver)) = self.hosts[host].member().zip(self.hosts[to].member()) else { return };
        let (own, theirs) = (&sender.stored, &receiver.stored);
        let (me, process, histories) = (own.member, theirs.process, [own.history, theirs.history]);
        let key = own.key;
        if own.cluster == theirs.cluster && receiver.is_removed(me) {
            let handshake = sender.status(self.instant()).handshake;
            if self.authenticate(to, me, key) {
                self.tell(to, RunEvent::RemovedPeerConnected(me, handshake));
            }
            return self.tell(host, RunEvent::RemovalReported(id));
        }
        let home = own.members.iter().find(|member| member.id == me).map(host_of);
        let fits = own.cluster == theirs.cluster
            && theirs.member == id
            && own.restore_hash.zip(theirs.restore_hash).is_none_or(|(own, theirs)| own == theirs)
            && !have_conflict(own.history, theirs.history);
        if fits && self.authenticate(to, me, key) && self.admit(to, host) && self.admit(host, to) {
            self.check_stream(host, to);
            self.hosts[to].parts().0.unlisted.extend(home.map(|home| (me, home)));
            let (member, now) = (self.hosts[host].parts().0, self.now);
            member.streams.insert(
                id,
                Stream {
                    host: to,
                    process,
                    histories,
                    opened_at: now,
                    heard_at: now,
                    queue: VecDeque::new(),
                },
            );
            member.replica.report_reached(id);
        }
    }

    fn admit(&mut self, host: usize, other: usize) -> bool {
        let (now, mut peer) = (self.instant(), MemberStatus::default());
        let status = self.hosts[other].parts().0.status(now);
        (peer.member, peer.history, peer.handshake) = (status.member, status.history, status.handshake);
        let member = self.hosts[host].parts().0;
        let own = member.status(now);
        let is_admitted = member.life_cycle.admit(now, own, &peer).is_ok()
            || self.planted == Some(PlantedFault::IgnoresDirectories);
        if is_admitted {
            member.replica.report_peer_log(peer.member, peer.handshake.last_entry);
            self.save_records(host);
        }
        is_admitted
    }

    /// Delivers messages and their answers. Late ones stay in their streams.
    pub(super) fn deliver_messages(&mut self) {
        let hops = if self.has_delays { self.rng.random_range(1..=HOPS_MAX) } else { HOPS_MAX };
        for _ in 0..hops {
            let mut due = Vec::new();
            for (host, member) in self.members() {
                let waiting = member
                    .streams
                    .iter()
                    .filter(|(_, stream)| !stream.queue.is_empty() && self.reaches(host, stream.host));
                due.extend(waiting.map(|(id, stream)| (host, *id, stream.host)));
            }
            if due.is_empty() {
                return;
            }
            for (host, id, to) in due {
                while self.truth.result().is_ok()
                    && self.hosts[host]
                        .member()
                        .is_some_and(|member| self.is_accepted(host, &member.streams[&id]))
                    && let Some(envelope) = self.hosts[host]
                        .parts()
                        .0
                        .streams
                        .get_mut(&id)
                        .and_then(|stream| stream.queue.pop_front())
                {
                    let is_from_leader = envelope.is_append() || envelope.is_heartbeat();
                    self.hosts[to].parts().0.replica.receive(envelope);
                    if is_from_leader {
                        self.check_follower(to, host);
                    }
                    self.handle_output(to);
                }
            }
        }
    }

    pub(super) fn handle_output(&mut self, host: usize) {
        self.check_leader(host);
        let (member, dir) = self.hosts[host].parts();
        let (committed, offers) = member.handle_output(dir);
        if member.is_removed(dir.member()) {
            dir.fence.get_or_insert(Verdict::Removed);
            member.removed_at.get_or_insert(self.now);
        }
        let failure = member.replica.fatal_error();
        self.check_leader(host);
        self.check_commits(host, &committed);
        for offer in offers {
            let rows = self
                .members()
                .filter(|(from, _)| self.reaches(host, *from))
                .find_map(|(_, sender)| sender.snapshots.get(&offer.mark.id).cloned());
            let member = self.hosts[host].parts().0;
            if let Some(rows) = rows {
                member.snapshots.insert(offer.mark.id.clone(), rows);
                member.replica.snapshot_fetched(offer);
            } else {
                member.replica.snapshot_failed(offer);
            }
        }
        match failure {
            Some(LogError::Forgotten { .. }) => self.fence(host, Verdict::RolledBack),
            Some(error) => panic!("m{host} gives up: {error}"),
            None => {}
        }
    }

    /// Returns whether the entry was accepted in time. Otherwise it may still be.
    pub(super) fn propose(&mut self, host: usize, data: Bytes, kind: ProposalKind) -> bool {
        self.request(host, |replica, ticket| replica.propose(&mut vec![Proposal { data, ticket, kind }]))
    }

    pub(super) fn read_index(&mut self, host: usize) -> bool {
        self.request(host, |replica, ticket| replica.read(&mut vec![ticket]))
    }

    fn request(&mut self, host: usize, send: impl FnOnce(&mut raft_node::Replica<u64, u64>, u64)) -> bool {
        if !self.members().any(|(at, member)| at == host && member.has_leader()) {
            return false;
        }
        self.last_ticket += 1;
        send(&mut self.hosts[host].parts().0.replica, self.last_ticket);
        self.handle_output(host);
        self.deliver_messages();
        self.hosts[host].member().is_some_and(|member| member.succeeded == self.last_ticket)
    }
}

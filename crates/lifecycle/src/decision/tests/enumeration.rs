//! Every directory on each of three members, in every start order, with and without rejoining.
//!
//! The model has a supervisor, which repeats every refused start. It uses the real decision and the real admission of streams.
//! Of Raft it keeps only this: a majority of connected voters elects the best log among them, and copies it.

use super::*;
use crate::decision::{BackupState, Decision, DirectoryState, RefuseReason, decide};

/// The rounds after each start. The longest chain is fence, move aside, rejoin, catch up.
const ROUNDS: usize = 8;
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
const DISKS: [Disk; 6] =
    [Disk::Current, Disk::Lagging, Disk::Empty, Disk::OldCopy, Disk::Damaged, Disk::Restored];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disk {
    Current,
    /// It was down during the last write.
    Lagging,
    Empty,
    /// It had the last write.
    OldCopy,
    Damaged,
    Restored,
}

struct Process {
    flags: StartFlags,
    directory: DirectoryState,
    backups: BackupState,
    is_supervised: bool,
    /// Whether the process exists, waiting or running.
    is_up: bool,
}

struct Model {
    processes: Vec<Process>,
    /// The last entry of every leader that has served.
    served: Vec<(Term, Index)>,
}

impl Process {
    fn new(number: u64, disk: Disk, rejoins: bool) -> Self {
        let intact = |status| DirectoryState::Intact(Box::new(status));
        let directory = match disk {
            Disk::Current => intact(running(number, LAST_WRITE.1.0)),
            Disk::Lagging => intact(running(number, 20)),
            Disk::OldCopy => intact(running(number, 10)),
            Disk::Restored => intact(restored(number)),
            Disk::Empty => DirectoryState::Empty,
            Disk::Damaged => DirectoryState::Damaged("a checksum".to_owned()),
        };
        Self {
            flags: flags(number, rejoins),
            directory,
            backups: BackupState::None,
            is_supervised: false,
            is_up: false,
        }
    }

    fn number(&self) -> u64 {
        self.flags.process
    }

    fn member(&self) -> Option<&MemberStatus> {
        match &self.directory {
            DirectoryState::Intact(status) if self.is_up => Some(status),
            _ => None,
        }
    }

    fn answer(&self) -> Answer {
        let status = match &self.directory {
            DirectoryState::Intact(status) => MemberStatus::clone(status),
            DirectoryState::Empty => empty_with(self.number(), self.backups.check()),
            _ => MemberStatus { phase: Phase::Fenced, ..empty(self.number()) },
        };
        answer(self.number(), self.is_up.then_some(status))
    }
}

fn are_connected(one: &MemberStatus, other: &MemberStatus) -> bool {
    let histories_fit = one.history.zip(other.history).is_none_or(|(one, other)| !one.conflicts_with(other));
    histories_fit
        && !one.has_other_restore_than(other)
        && one.check_directories(other).and(other.check_directories(one)).is_ok()
}

/// A member that waits for its first snapshot.
fn joined(number: u64, id: MemberId) -> MemberStatus {
    let mut status = MemberStatus { phase: Phase::Running, member: id, ..bootstrapped(number) };
    (status.applied, status.history) = (Index(0), Some(HistoryState::Unnamed(Index(0))));
    status.handshake.last_entry = (Term(0), Index(0));
    status.handshake.records.directories = [(id, 200 + number)].into();
    status.members[number as usize - 1].id = id;
    status
}

impl Model {
    fn run(disks: [Disk; 3], order: [usize; 3], rejoins: bool) -> Self {
        let processes = (1..).zip(disks).map(|(number, disk)| Process::new(number, disk, rejoins)).collect();
        Self::start(processes, order)
    }

    fn start(processes: Vec<Process>, order: [usize; 3]) -> Self {
        let mut model = Self { processes, served: Vec::new() };
        for started in order {
            model.processes[started].is_supervised = true;
            for at in order.repeat(ROUNDS) {
                if model.processes[at].is_supervised {
                    model.step(at);
                    // An election may come before any other member has looked at this one.
                    model.elect();
                }
            }
        }
        model
    }

    fn step(&mut self, at: usize) {
        let answers: Vec<_> =
            (0..3).filter(|other| *other != at).map(|other| self.processes[other].answer()).collect();
        let process = &mut self.processes[at];
        let (number, mut seen) = (process.number(), process.directory.clone());
        if let (DirectoryState::Intact(status), false) = (&mut seen, process.is_up) {
            (status.phase, status.history, status.restore_hash) = (Phase::Opening, None, None);
        }
        let decision = decide(&process.flags, &seen, &answers, &process.backups);
        process.is_up = !matches!(decision, Decision::Refuse(_));
        process.directory = match decision {
            Decision::Bootstrap(_) => DirectoryState::Intact(Box::new(bootstrapped(number))),
            Decision::Join(initial) => DirectoryState::Intact(Box::new(joined(number, initial.member))),
            Decision::Rejoin(_) => DirectoryState::Intact(Box::new(joined(number, MemberId(10 + number)))),
            Decision::Refuse(RefuseReason::Fenced(verdict)) => DirectoryState::Fenced(verdict, CLUSTER),
            Decision::MoveAside => DirectoryState::Empty,
            Decision::Restart | Decision::Wait(_) | Decision::Refuse(_) => return,
            Decision::Convert | Decision::Supersede(..) | Decision::Resume(_) => {
                unreachable!("there is no etcd, and no recovery")
            }
        };
    }

    fn elect(&mut self) {
        let members: Vec<MemberStatus> = self.processes.iter().filter_map(Process::member).cloned().collect();
        let wins = |candidate: &&MemberStatus| {
            let connected = members.iter().filter(|other| are_connected(candidate, other));
            candidate.applied > Index(0)
                && connected.clone().all(|other| other.handshake.last_entry <= candidate.handshake.last_entry)
                && connected.filter(|other| candidate.member_with_id(other.member).is_some()).count() >= 2
        };
        let Some(leader) = members.iter().find(wins) else { return };
        self.served.push(leader.handshake.last_entry);
        for process in &mut self.processes {
            let Some(own) = process.member().filter(|own| are_connected(leader, own)) else { continue };
            let mut copy = MemberStatus { name: own.name.clone(), member: own.member, ..leader.clone() };
            (copy.phase, copy.has_had_leader, copy.leader_urls) =
                (Phase::Running, true, vec!["leader".to_owned()]);
            for other in members.iter().filter(|other| are_connected(leader, other)) {
                copy.handshake.records.merge(other.records());
            }
            process.directory = DirectoryState::Intact(Box::new(copy));
        }
    }

    fn serves(&self, at: usize) -> bool {
        self.processes[at].member().is_some_and(MemberStatus::has_leader)
    }
}

fn is_bad(disk: Disk) -> bool {
    !matches!(disk, Disk::Current | Disk::Lagging)
}

/// All cases in which a majority had the last write.
fn cases() -> impl Iterator<Item = ([Disk; 3], [usize; 3], bool)> {
    let disks = DISKS.into_iter().flat_map(|a| DISKS.into_iter().flat_map(move |b| DISKS.map(|c| [a, b, c])));
    let possible = disks.filter(|disks| disks.iter().filter(|disk| **disk == Disk::Lagging).count() < 2);
    possible.flat_map(|disks| {
        ORDERS.into_iter().flat_map(move |order| [false, true].map(|rejoins| (disks, order, rejoins)))
    })
}

/// The cases that docs/operations/startup.md lists: a majority agrees, and no member that runs can know better.
fn is_undetectable(disks: [Disk; 3], order: [usize; 3], rejoins: bool) -> bool {
    use Disk::{Current, Damaged, Empty, Lagging, OldCopy, Restored};
    (2..=3).any(|started| {
        let count =
            |kinds: &[Disk]| order[..started].iter().filter(|at| kinds.contains(&disks[**at])).count();
        count(&[OldCopy, Lagging]) >= 2 && count(&[Current]) == 0
            || count(&[Restored]) >= 2
            || count(&[Empty]) == 3
            || !rejoins
                && count(&[Empty]) >= 1
                && count(&[Restored]) >= 1
                && count(&[Empty, Restored, Damaged]) == started
    })
}

#[test]
fn write_is_lost_in_exactly_the_cases_that_no_member_can_detect() {
    assert_eq!(cases().count(), 2400);
    for case @ (disks, order, rejoins) in cases() {
        let has_lost_write = Model::run(disks, order, rejoins).served.iter().any(|last| *last != LAST_WRITE);
        assert_eq!(has_lost_write, is_undetectable(disks, order, rejoins), "{case:?}");
    }
}

#[test]
fn one_bad_directory_leaves_the_others_serving() {
    for case @ (disks, order, rejoins) in
        cases().filter(|(disks, ..)| disks.iter().filter(|disk| is_bad(**disk)).count() < 2)
    {
        let first_two = [disks[order[0]], disks[order[1]]];
        if first_two.contains(&Disk::OldCopy) && first_two.contains(&Disk::Lagging) {
            continue;
        }
        let model = Model::run(disks, order, rejoins);
        assert!(model.served.iter().all(|last| *last == LAST_WRITE), "{case:?}");
        for (at, disk) in disks.into_iter().enumerate() {
            let heals = disk == Disk::OldCopy || disk == Disk::Empty && rejoins;
            assert_eq!(model.serves(at), !is_bad(disk) || heals, "member {at} of {case:?}");
            let has_old_id =
                model.processes[at].member().is_some_and(|own| own.member == MemberId(at as u64 + 1));
            assert!(disk != Disk::Empty || !has_old_id, "member {at} of {case:?}");
        }
    }
}

#[test]
fn good_directory_is_never_fenced() {
    for case @ (disks, order, rejoins) in cases() {
        for (process, disk) in Model::run(disks, order, rejoins).processes.iter().zip(disks) {
            assert!(is_bad(disk) || matches!(process.directory, DirectoryState::Intact(_)), "{case:?}");
        }
    }
}

#[test]
fn backups_of_one_member_prevent_an_empty_cluster() {
    for case @ (order, rejoins) in ORDERS.into_iter().flat_map(|order| [(order, false), (order, true)]) {
        let mut processes: Vec<_> =
            (1..=3).map(|number| Process::new(number, Disk::Empty, rejoins)).collect();
        processes[0].backups = found_backups();
        let model = Model::start(processes, order);
        assert!(model.served.is_empty(), "{case:?}");
        assert!(matches!(model.processes[0].directory, DirectoryState::Empty), "{case:?}");
    }
}

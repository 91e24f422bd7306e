//! Builds archives from a model of what has happened, with faults, and compares each plan with the model.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use backup_store::Location;
use proptest::prelude::*;
use types::{ClusterHistory, ClusterId, MemberId, Term};

use super::*;
use crate::format::encode;
use crate::{Entry, EntryCursor, FileHeader, LogEnd, SnapshotSummary};

const CLUSTER: ClusterId = ClusterId(7);
const SECOND_NS: i64 = 1_000_000_000;
/// The model's seconds count from here.
const EPOCH: i64 = 1_000;
/// How long a history lives, and after how many seconds a member ends a file and takes a snapshot.
const LIFE: i64 = 60;
const FILE_SECONDS: i64 = 5;
const SNAPSHOT_SECONDS: i64 = 20;

/// What goes wrong with the first member. A restore tolerates one wrong clock or absent member.
#[derive(Clone, Debug)]
enum Fault {
    None,
    Away(Range<i64>),
    /// From this second on, its clock is ahead by so much.
    ClockStep(i64, i64),
}

/// What is lost of the files.
#[derive(Clone, Debug)]
enum Loss {
    None,
    /// The first member's file with this number is deleted, or damaged.
    OneCopy(usize, bool),
    /// All members lose their files with this number.
    AllCopies(usize, bool),
    NewestSnapshots,
    Retention(usize),
}

/// A second history in the same place, with one member.
#[derive(Clone, Debug)]
enum Second {
    None,
    /// `--force-new-cluster` on a copy, for ten seconds from this one on, while the cluster goes on.
    Drill(i64),
    /// `--force-new-cluster` after the end of the cluster.
    Forced,
    /// A restore after the end of the cluster, and perhaps one more.
    Restored(u64),
}

#[derive(Clone, Debug)]
struct Case {
    members: u64,
    is_whole: bool,
    /// The number of entries in each second.
    writes: Vec<u64>,
    fault: Fault,
    loss: Loss,
    second: Second,
}

fn cases() -> impl Strategy<Value = Case> {
    let fault = prop_oneof![
        Just(Fault::None),
        (2..40_i64, 3..18_i64).prop_map(|(start, length)| Fault::Away(start..start + length)),
        (-20..50_i64, -30..30_i64).prop_map(|(start, offset)| Fault::ClockStep(start, offset)),
    ];
    let loss = prop_oneof![
        2 => Just(Loss::None),
        1 => (0..10_usize, any::<bool>()).prop_map(|(number, is_damaged)| Loss::OneCopy(number, is_damaged)),
        1 => (0..10_usize, any::<bool>()).prop_map(|(number, is_damaged)| Loss::AllCopies(number, is_damaged)),
        1 => Just(Loss::NewestSnapshots),
        1 => (1..3_usize).prop_map(Loss::Retention),
    ];
    let second = prop_oneof![
        3 => Just(Second::None),
        1 => (5..40_i64).prop_map(Second::Drill),
        1 => Just(Second::Forced),
        1 => (1..3_u64).prop_map(Second::Restored),
    ];
    let writes = prop::collection::vec(prop_oneof![Just(0), 1..4_u64], LIFE as usize);
    (1..4_u64, any::<bool>(), writes, fault, loss, second).prop_map(
        |(members, is_whole, writes, fault, loss, second)| {
            // The only copy of an entry is believed, so a fault needs another member whose files are complete.
            let has_witness = members > 1 && !matches!(loss, Loss::AllCopies(..) | Loss::Retention(_));
            Case {
                members,
                is_whole,
                writes,
                fault: if has_witness { fault } else { Fault::None },
                loss,
                second,
            }
        },
    )
}

/// A history of the model.
struct Timeline {
    history: ClusterHistory,
    /// The second in which each entry after `since` was applied.
    applied: Vec<i64>,
    life: Range<i64>,
}

impl Timeline {
    fn new(history: ClusterHistory, start: i64, writes: &[u64]) -> Self {
        let applied =
            (start..).zip(writes).flat_map(|(second, count)| (0..*count).map(move |_| second)).collect();
        Self { history, applied, life: start..start + writes.len() as i64 }
    }

    /// The last entry at the end of a second.
    fn last_at(&self, second: i64) -> u64 {
        self.history.since.0 + self.applied.partition_point(|applied| *applied <= second) as u64
    }
}

/// A file with its entries, and whether they can still be read.
struct WrittenLog {
    history: HistoryId,
    member: u64,
    number: usize,
    path: PathBuf,
    entries: Range<u64>,
    is_intact: bool,
}

struct Archive {
    dir: tempfile::TempDir,
    location: Location,
    logs: Vec<WrittenLog>,
    snapshots: Vec<ListedSnapshot>,
}

fn entry(history: HistoryId, index: u64) -> Entry {
    Entry { index: Index(index), term: Term(2), data: format!("{history} {index}").into_bytes().into() }
}

impl Archive {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        Self { location: Location::directory(dir.path()), dir, logs: Vec::new(), snapshots: Vec::new() }
    }

    /// Writes the files of one member, which archives in the middle of each second.
    fn write_member(&mut self, line: &Timeline, member: u64, is_whole: bool, fault: &Fault) {
        let (id, mut next, mut chunks) = (line.history.id, line.history.since.0 + 1, Vec::new());
        for second in line.life.start - 1..line.life.end {
            let age = second - (line.life.start - 1);
            let clock = match fault {
                Fault::Away(away) if away.contains(&second) => continue,
                Fault::ClockStep(start, offset) if second >= *start => EPOCH + second + offset,
                _ => EPOCH + second,
            };
            let last = line.last_at(second);
            if last >= next {
                chunks.push((clock * SECOND_NS + SECOND_NS / 2, next..last + 1));
                next = last + 1;
            }
            if age % FILE_SECONDS == 0 || second == line.life.end - 1 {
                self.write_log(
                    id,
                    member,
                    (age / FILE_SECONDS) as usize,
                    is_whole,
                    &std::mem::take(&mut chunks),
                );
            }
            if age % SNAPSHOT_SECONDS == 0 && age < LIFE {
                let (member, index, seconds) = (MemberId(member), Index(last), clock as u64 + 1);
                let path = SnapshotFile::path_in_history(self.dir.path(), id, member, index, seconds);
                let summary = SnapshotSummary::new(CLUSTER, Term(2), Revision(last), Some(line.history));
                self.snapshots
                    .push(ListedSnapshot::new(SnapshotFile { index, seconds, member, path }, Some(summary)));
            }
        }
    }

    fn write_log(
        &mut self,
        history: HistoryId,
        member: u64,
        number: usize,
        is_whole: bool,
        chunks: &[(i64, Range<u64>)],
    ) {
        let Some(((_, first), (wall_ns, last))) = chunks.first().zip(chunks.last()) else { return };
        let (entries, first) = (first.start..last.end, Index(first.start));
        let (mut bytes, mut crc) = FileHeader { cluster: CLUSTER, member: MemberId(member), first }.encode();
        for (wall_ns, indexes) in chunks {
            let (chunk, next) = encode(
                crc,
                *wall_ns,
                &indexes.clone().map(|index| entry(history, index)).collect::<Vec<_>>(),
            );
            bytes.extend(chunk);
            crc = next;
        }
        let end =
            LogEnd { index: Index(entries.end - 1), term: Term(2), seconds: (wall_ns / SECOND_NS) as u64 };
        let path = if is_whole {
            LogFile::whole_path(&self.location, history, MemberId(member), first, end)
        } else {
            LogFile::path(self.dir.path(), history, MemberId(member), first)
        };
        fs::write(&path, bytes).expect("written");
        self.logs.push(WrittenLog { history, member, number, path, entries, is_intact: true });
    }

    /// The loss of a history's last file cannot be noticed, so it is only damaged.
    fn lose(&mut self, is_hit: impl Fn(&WrittenLog) -> bool, is_damaged: bool) {
        let end = self.logs.iter().map(|log| log.entries.end).max();
        for log in self.logs.iter_mut().filter(|log| is_hit(log)) {
            log.is_intact = false;
            if is_damaged || Some(log.entries.end) == end {
                let mut bytes = fs::read(&log.path).expect("read");
                // A byte of the first entry.
                bytes[48 + 16 + 20] ^= 1;
                fs::write(&log.path, bytes).expect("written");
            } else {
                fs::remove_file(&log.path).expect("removed");
            }
        }
    }

    fn apply_retention(&mut self, member: u64, keep: usize) {
        let snapshots = self.snapshots.iter().map(|snapshot| snapshot.file.clone());
        let own: Vec<_> = snapshots.filter(|file| file.member.0 == member).collect();
        let logs = LogFile::list(&self.location, Some(MemberId(member))).expect("listed");
        let (old_snapshots, old_logs) =
            expired_files(&own, &logs, keep, self.plan(&self.catalog(), Target::End, None).ok().as_ref());
        assert_eq!(own.len() - old_snapshots.len(), keep);
        self.snapshots.retain(|snapshot| !old_snapshots.contains(&snapshot.file.path));
        self.logs.retain(|log| !old_logs.contains(&log.path));
        self.location.remove(&old_logs).expect("removed");
    }

    fn catalog(&self) -> Catalog {
        let mut catalog = Catalog::new(self.dir.path());
        catalog.snapshots.clone_from(&self.snapshots);
        for file in LogFile::list(&self.location, None).expect("listed") {
            let _damage = catalog.add_log(&self.location, file);
        }
        catalog
    }

    fn plan(&self, catalog: &Catalog, target: Target, named: Option<&Path>) -> Result<Plan, Refusal> {
        let named = named
            .map(|path| self.snapshots.iter().find(|found| found.file.path == path).expect("a snapshot"));
        catalog.plan(target, named, &mut |files| read_rounds(&self.location, files).0)
    }

    /// Plans and replays as a restore does: again, if a file turns out to be damaged.
    fn restore(&self, catalog: &Catalog, target: Target) -> Result<(HistoryId, u64), Refusal> {
        let mut catalog = catalog.clone();
        loop {
            let plan = self.plan(&catalog, target, None)?;
            match self.replay(&plan) {
                Ok(reached) => return Ok(reached),
                Err(entry) if catalog.mark_unreadable(plan.history, entry) => {}
                Err(entry) => return Err(PlanError::Gap { from: entry, until: entry }.into()),
            }
        }
    }

    /// The history and the last entry that a plan leads to, or the first entry that cannot be read.
    fn replay(&self, plan: &Plan) -> Result<(HistoryId, u64), Index> {
        let history = plan.history.expect("all have an id");
        let (Target::Index(Index(last)) | Target::Revision(Revision(last))) = plan.until else {
            panic!("{plan:?}")
        };
        assert!(self.snapshots.iter().any(|found| found.file == plan.snapshot && !found.is_damaged));
        let after = (plan.snapshot.index, Term(2));
        let mut cursor =
            EntryCursor::new(self.location.clone(), plan.logs.clone(), CLUSTER, Some(history), after);
        let mut reached = plan.snapshot.index.0;
        assert!(reached <= last, "the snapshot is after the target");
        while reached < last {
            for found in cursor.next_chunk().ok().flatten().ok_or(Index(reached + 1))?.entries {
                reached += 1;
                assert_eq!(found, entry(history, reached));
            }
        }
        Ok((history, last))
    }

    fn has_entry(&self, history: HistoryId, index: u64) -> bool {
        self.logs.iter().any(|log| log.history == history && log.is_intact && log.entries.contains(&index))
    }

    /// Whether a snapshot and intact files lead to this entry.
    fn covers(&self, history: HistoryId, last: u64) -> bool {
        let bases =
            self.snapshots.iter().filter(|found| found.history_id() == Some(history) && !found.is_damaged);
        let base = bases.map(|found| found.file.index.0).filter(|index| *index <= last).max();
        base.is_some_and(|base| (base + 1..=last).all(|index| self.has_entry(history, index)))
    }
}

/// The archive, and its histories in the order of their ids.
fn build(case: &Case) -> (Archive, Vec<Timeline>) {
    let mut archive = Archive::new();
    let first = Timeline::new(ClusterHistory::new(HistoryId(1), Index(4), None), 0, &case.writes);
    for member in 0..case.members {
        archive.write_member(
            &first,
            member,
            case.is_whole,
            if member == 0 { &case.fault } else { &Fault::None },
        );
    }
    match case.loss {
        Loss::None => {}
        Loss::OneCopy(number, is_damaged) => {
            archive.lose(|log| log.member == 0 && log.number == number, is_damaged);
        }
        Loss::AllCopies(number, is_damaged) => archive.lose(|log| log.number == number, is_damaged),
        Loss::NewestSnapshots => {
            let newest = archive.snapshots.iter().map(|found| found.file.index).max();
            for snapshot in &mut archive.snapshots {
                snapshot.is_damaged = Some(snapshot.file.index) == newest;
            }
        }
        Loss::Retention(keep) => (0..case.members).for_each(|member| archive.apply_retention(member, keep)),
    }
    let forced = |start: i64| {
        let history = ClusterHistory::new(HistoryId(2), Index(first.last_at(start)), Some(HistoryId(1)));
        Timeline::new(history, start + 1, &[1; 10])
    };
    let restored = |number: u64| {
        Timeline::new(
            ClusterHistory::new(HistoryId(2 + number), Index(4), None),
            100 + 20 * number as i64,
            &[1; 10],
        )
    };
    let later: Vec<_> = match case.second {
        Second::None => Vec::new(),
        Second::Drill(start) => vec![forced(start)],
        Second::Forced => vec![forced(100)],
        Second::Restored(count) => (0..count).map(restored).collect(),
    };
    for line in &later {
        archive.write_member(line, 0, case.is_whole, &Fault::None);
    }
    (archive, [first].into_iter().chain(later).collect())
}

/// The one history that can be meant at this second, if there is only one.
fn meant<'a>(case: &Case, lines: &'a [Timeline], second: i64) -> Option<&'a Timeline> {
    // The first snapshot of a history is taken in the second before its first entry.
    let begun: Vec<_> = lines.iter().skip(1).filter(|line| line.life.start - 1 <= second).collect();
    match (&case.second, &begun[..]) {
        (_, []) => Some(&lines[0]),
        (Second::Forced, [forced]) => Some(forced),
        _ => None,
    }
}

/// Counts how the targets have ended in `outcomes`.
fn check(case: &Case, outcomes: &mut BTreeMap<&'static str, usize>) {
    let (archive, lines) = build(case);
    let catalog = archive.catalog();
    let times = (-3..LIFE + 3).step_by(2).chain([90, 105, 115, 200]);
    let targets = times.map(|second| (Target::Time((EPOCH + second) * SECOND_NS + SECOND_NS - 1), second));
    for (target, second) in targets.chain([(Target::End, 1000)]) {
        let line = meant(case, &lines, second);
        let is_clock_wrong = matches!(case.fault, Fault::ClockStep(..));
        let plan = archive.restore(&catalog, target);
        let outcome = match (plan.clone(), line) {
            (Ok((history, last)), Some(line)) => {
                assert_eq!(history, line.history.id, "{target:?}");
                let least = line.last_at(second - CLOCK_SKEW_MAX.as_secs() as i64 - 1);
                assert!((least..=line.last_at(second)).contains(&last), "{target:?} ends at {last}");
                "restored"
            }
            // A drill that is the last sign of life cannot be told from a recovery.
            (Ok((history, _)), None) => {
                let is_idle = lines[0].last_at(LIFE) == lines[0].last_at(lines[1].life.start - 1);
                assert!(matches!(case.second, Second::Drill(_)) && is_idle, "{target:?} chose {history}");
                "drill"
            }
            (Err(_), None) => "ambiguous",
            (Err(_), Some(line)) => {
                let (id, last) = (line.history.id, line.last_at(second));
                let is_known = last == line.last_at(1000) || archive.has_entry(id, last + 1);
                let is_covered = second >= -1
                    && archive.covers(id, last)
                    && archive.covers(id, line.last_at(second - 3).max(line.history.since.0));
                let is_dated = archive.has_entry(id, last)
                    || archive.snapshots.iter().any(|found| {
                        (found.history_id(), found.file.index.0) == (Some(id), last)
                            && found.file.seconds as i64 <= EPOCH + second
                    });
                // Two members can disagree, but three have a majority.
                let is_agreed = matches!(case.fault, Fault::None)
                    || case.members == 3 && !is_clock_wrong
                    || case.members == 3 && matches!(case.second, Second::None) && second > 0;
                assert!(
                    !(is_known && is_covered && is_dated && is_agreed),
                    "{target:?} is refused: {plan:?}"
                );
                "not covered"
            }
        };
        *outcomes.entry(outcome).or_default() += 1;
        for choice in plan.err().into_iter().flat_map(|refusal| refusal.choices) {
            let plan = archive.plan(&catalog, choice.target, Some(&choice.snapshot));
            assert!(
                plan.is_ok_and(|plan| plan.history == choice.history),
                "{target:?}: {choice:?} is refused too"
            );
        }
    }
    if matches!(case.second, Second::None) {
        for revision in (4..=lines[0].last_at(LIFE)).step_by(5) {
            let restored = archive.restore(&catalog, Target::Revision(Revision(revision)));
            assert_eq!(restored.is_ok(), archive.covers(HistoryId(1), revision), "revision {revision}");
        }
    }
}

#[test]
fn each_target_is_restored_as_in_the_model_or_refused_with_a_cause() {
    let outcomes = std::cell::RefCell::new(BTreeMap::new());
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(case in cases())| check(&case, &mut outcomes.borrow_mut()));
    let outcomes = outcomes.into_inner();
    assert!(
        ["restored", "ambiguous", "not covered"].iter().all(|name| outcomes.get(name) > Some(&100)),
        "{outcomes:?}"
    );
}

/// Two members, one entry in each second, and the last entry that a restore to second 30 reaches.
fn restore_with_two_members(fault: Fault) -> Result<Target, PlanError> {
    let case = Case {
        members: 2,
        is_whole: true,
        writes: vec![1; 60],
        fault,
        loss: Loss::None,
        second: Second::None,
    };
    let (archive, _) = build(&case);
    let plan = archive.plan(&archive.catalog(), Target::Time((EPOCH + 31) * SECOND_NS), None);
    plan.map(|plan| plan.until).map_err(|refusal| refusal.error)
}

#[test]
fn of_two_members_an_absent_one_is_overruled_and_a_slow_clock_is_refused() {
    assert_eq!(restore_with_two_members(Fault::Away(22..38)), Ok(Target::Index(Index(35))));
    assert_eq!(restore_with_two_members(Fault::ClockStep(0, -2)), Ok(Target::Index(Index(35))));
    assert_eq!(restore_with_two_members(Fault::ClockStep(0, -10)), Err(PlanError::DisputedTime(Index(45))));
}

#[test]
fn forced_history_replaces_one_whose_only_snapshot_has_a_provisional_id() {
    let case = Case {
        members: 1,
        is_whole: true,
        writes: vec![1; 60],
        fault: Fault::None,
        loss: Loss::None,
        second: Second::Forced,
    };
    let (mut archive, _) = build(&case);
    archive.snapshots.retain(|snapshot| snapshot.history_id() != Some(HistoryId(1)));
    let first_entries = Timeline::new(ClusterHistory::new(HistoryId(9), Index(0), None), -2, &[4]);
    archive.write_member(&first_entries, 0, true, &Fault::None);
    assert!(first_entries.history.is_provisional());
    assert_eq!(archive.restore(&archive.catalog(), Target::End), Ok((HistoryId(2), 74)));
}

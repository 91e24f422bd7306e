//! Checks that a history is linearizable, as if a single machine had executed one operation at a time.
//!
//! Every write creates a revision, and every read reports the revision at which it saw the store. So the order of all
//! operations is known for all keys together, and no search is needed: the order only has to match the values that
//! clients read, and the times at which operations began and ended. A write with an unknown outcome is placed by a
//! read that returned its value. If no client read it, it can account for one missing revision.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::history::{Act, Operation, Outcome};

/// Statistics of a valid history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) writes: usize,
    pub(crate) reads: usize,
    pub(crate) unknown: usize,
    /// The number of writes with an unknown outcome whose value was read.
    pub(crate) turned_up: usize,
}

/// A state of one key: the value (`None` after a delete), and the operation that created it.
#[derive(Clone, Debug)]
struct State<'a> {
    value: Option<&'a str>,
    by: usize,
}

/// The states of one key by revision.
type Line<'a> = BTreeMap<i64, State<'a>>;

struct Check<'a> {
    operations: &'a [Operation],
    lines: BTreeMap<usize, Line<'a>>,
    /// The operation that created each revision.
    revisions: BTreeMap<i64, usize>,
    /// The operation that writes each value.
    writers: BTreeMap<&'a str, usize>,
    /// Values, by key and revision, that were missing at a later revision without an acknowledged delete.
    gone: BTreeMap<(usize, i64), i64>,
    turned_up: BTreeSet<usize>,
}

/// Fails if the history is not linearizable.
pub(crate) fn check(operations: &[Operation]) -> anyhow::Result<Tally> {
    check_beside(operations, 0)
}

/// Like [`check`], if other clients have used up to `other_revisions` revisions.
pub(crate) fn check_beside(operations: &[Operation], other_revisions: usize) -> anyhow::Result<Tally> {
    let mut check = Check {
        operations,
        lines: BTreeMap::new(),
        revisions: BTreeMap::new(),
        writers: BTreeMap::new(),
        gone: BTreeMap::new(),
        turned_up: BTreeSet::new(),
    };
    check.place_acknowledged()?;
    check.place_what_was_read()?;
    check.reads_agree()?;
    check.swaps_agree()?;
    check.removals_suffice()?;
    check.times_agree()?;
    check.revisions_suffice(other_revisions)?;
    Ok(check.tally())
}

impl<'a> Check<'a> {
    fn place_acknowledged(&mut self) -> anyhow::Result<()> {
        for (number, operation) in self.operations.iter().enumerate() {
            let value = match &operation.act {
                Act::Put(value) | Act::Swap(_, value) => Some(value.as_str()),
                Act::Get | Act::Delete => None,
            };
            if let Some(value) = value {
                ensure!(self.writers.insert(value, number).is_none(), "the test writes {value} twice");
            }
            if let Outcome::Written(revision) = operation.outcome {
                self.place(operation.key, revision, State { value, by: number })?;
            }
        }
        Ok(())
    }

    fn place(&mut self, key: usize, revision: i64, state: State<'a>) -> anyhow::Result<()> {
        let by = state.by;
        if let Some(other) = self.revisions.insert(revision, by) {
            bail!("revision {revision} was used twice:\n  {:?}\n  {:?}", self.at(other)?, self.at(by)?);
        }
        self.lines.entry(key).or_default().insert(revision, state);
        Ok(())
    }

    /// Places the values that were read. Each must be known, or come from a write with an unknown outcome.
    fn place_what_was_read(&mut self) -> anyhow::Result<()> {
        for operation in self.operations {
            let Outcome::Read(at, Some((value, written))) = &operation.outcome else { continue };
            ensure!(written <= at, "the value has a later revision than the read: {operation:?}");
            let by = self.writers.get(value.as_str()).copied();
            let by = by.with_context(|| format!("the value was never written: {operation:?}"))?;
            let writer = self.at(by)?;
            ensure!(writer.key == operation.key, "a value of another key: {operation:?}, {writer:?}");
            ensure!(writer.began <= operation.ended, "read before it was written: {operation:?}, {writer:?}");
            let known = self.lines.get(&operation.key).and_then(|line| line.get(written));
            match (&writer.outcome, known) {
                (_, Some(state)) => {
                    ensure!(state.by == by, "another value has that revision: {operation:?}, {writer:?}");
                }
                (Outcome::Unknown, None) => {
                    ensure!(self.turned_up.insert(by), "written twice: {operation:?}, {writer:?}");
                    let writer_value = match &writer.act {
                        Act::Put(value) | Act::Swap(_, value) => value.as_str(),
                        Act::Get | Act::Delete => bail!("this operation writes nothing: {writer:?}"),
                    };
                    self.place(operation.key, *written, State { value: Some(writer_value), by })?;
                }
                _ => bail!("written at another revision: {operation:?}, {writer:?}"),
            }
        }
        Ok(())
    }

    /// Every read must return the latest state at its revision.
    fn reads_agree(&mut self) -> anyhow::Result<()> {
        let mut reads: Vec<(i64, &Operation)> = Vec::new();
        for operation in self.operations {
            if let Outcome::Read(at, _) = operation.outcome {
                reads.push((at, operation));
            }
        }
        reads.sort_by_key(|(at, _)| *at);
        for (at, operation) in reads {
            let Outcome::Read(_, seen) = &operation.outcome else { continue };
            self.sees(operation, at, seen.as_ref().map(|(_, written)| *written))?;
        }
        Ok(())
    }

    /// Checks that at revision `at`, the operation could see a value written at `seen`, or no value.
    fn sees(&mut self, operation: &Operation, at: i64, seen: Option<i64>) -> anyhow::Result<()> {
        let line = self.lines.get(&operation.key);
        let newest = line.and_then(|line| line.range(..=at).next_back());
        let newest = newest.map(|(written, state)| (*written, state.value.is_some(), state.by));
        match (seen, newest) {
            (Some(seen), Some((written, true, _))) if seen == written => {
                let gone = self.gone.get(&(operation.key, written));
                ensure!(gone.is_none(), "the key was missing at {gone:?} and exists again: {operation:?}");
            }
            (None, None | Some((_, false, _))) => {}
            (None, Some((written, true, _))) => {
                self.gone.entry((operation.key, written)).or_insert(at);
            }
            (_, newest) => {
                let by = newest.and_then(|(_, _, by)| self.operations.get(by));
                bail!("a stale or impossible read: {operation:?}; latest at that revision: {by:?}");
            }
        }
        Ok(())
    }

    /// A swap must succeed if it finds the expected revision, and only then.
    fn swaps_agree(&mut self) -> anyhow::Result<()> {
        for operation in self.operations {
            let (Act::Swap(expected, _), Outcome::Read(_, seen)) = (&operation.act, &operation.outcome)
            else {
                continue;
            };
            let found = seen.as_ref().map_or(0, |(_, written)| *written);
            ensure!(found != *expected, "a swap failed although it found what it expected: {operation:?}");
        }
        let happened: Vec<(i64, usize)> = self.revisions.iter().map(|(at, by)| (*at, *by)).collect();
        for (revision, by) in happened {
            let operation = self.operations.get(by).context("an operation that was placed")?;
            let Act::Swap(expected, _) = operation.act else { continue };
            self.sees(operation, revision - 1, (expected != 0).then_some(expected))?;
        }
        Ok(())
    }

    /// Missing values without an acknowledged delete need a delete with an unknown outcome.
    fn removals_suffice(&self) -> anyhow::Result<()> {
        for key in self.lines.keys() {
            let gone = self.gone.keys().filter(|(of, _)| of == key).count();
            let unknown = self
                .operations
                .iter()
                .filter(|one| one.key == *key && one.act == Act::Delete && one.outcome == Outcome::Unknown);
            let unknown = unknown.count();
            ensure!(gone <= unknown, "key {key} lost {gone} values, but only {unknown} deletes are unknown");
        }
        Ok(())
    }

    /// An operation that began after another had ended must not precede it.
    fn times_agree(&self) -> anyhow::Result<()> {
        let mut begins: Vec<(Duration, i64, bool, usize)> = Vec::new();
        let mut ends: Vec<(Duration, i64, usize)> = Vec::new();
        for (number, operation) in self.operations.iter().enumerate() {
            match operation.outcome {
                Outcome::Written(at) => {
                    begins.push((operation.began, at, true, number));
                    ends.push((operation.ended, at, number));
                }
                Outcome::Read(at, _) => {
                    begins.push((operation.began, at, false, number));
                    ends.push((operation.ended, at, number));
                }
                Outcome::Unknown => {}
            }
        }
        for (revision, by) in &self.revisions {
            if self.turned_up.contains(by) {
                begins.push((self.at(*by)?.began, *revision, true, *by));
            }
        }
        begins.sort_unstable();
        ends.sort_unstable();
        let mut ended = ends.into_iter().peekable();
        let mut newest: Option<(i64, usize)> = None;
        for (began, at, is_write, number) in begins {
            while let Some((_, at, by)) = ended.next_if(|(end, _, _)| *end < began) {
                newest = newest.max(Some((at, by)));
            }
            let Some((before, by)) = newest else { continue };
            let in_order = if is_write { before < at } else { before <= at };
            ensure!(in_order, "out of order:\n  {:?}\n  and later\n  {:?}", self.at(by)?, self.at(number)?);
        }
        Ok(())
    }

    /// There must not be more missing revisions than writes with an unknown outcome.
    fn revisions_suffice(&self, other_revisions: usize) -> anyhow::Result<()> {
        let Some((last, _)) = self.revisions.last_key_value() else { return Ok(()) };
        let known = i64::try_from(self.revisions.len()).context("so many revisions")?;
        let missing = last - 1 - known;
        let unknown = self.operations.iter().filter(|one| one.outcome == Outcome::Unknown);
        let unknown = unknown.filter(|one| one.act != Act::Get).count() - self.turned_up.len();
        ensure!(
            usize::try_from(missing).is_ok_and(|missing| missing <= unknown + other_revisions),
            "{missing} revisions have no known write, but only {unknown} writes have an unknown outcome"
        );
        Ok(())
    }

    fn tally(&self) -> Tally {
        let mut tally = Tally { turned_up: self.turned_up.len(), ..Tally::default() };
        for operation in self.operations {
            match operation.outcome {
                Outcome::Written(_) => tally.writes += 1,
                Outcome::Read(..) => tally.reads += 1,
                Outcome::Unknown => tally.unknown += 1,
            }
        }
        tally
    }

    fn at(&self, number: usize) -> anyhow::Result<&'a Operation> {
        self.operations.get(number).context("an operation of the history")
    }
}

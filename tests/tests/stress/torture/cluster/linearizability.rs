//! Checks that a history is linearizable, as if a single machine had executed one operation at a time.
//!
//! Every write creates a revision, and every read reports the revision at which it saw the store. So the order of all
//! operations is known for all keys together, and no search is needed: the order only has to match the values that
//! clients read, and the times at which operations began and ended. A write with an unknown outcome is placed by a
//! read that returned its value. If no client read it, it can account for one missing revision.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::history::{OpKind, Operation, Outcome};

/// Statistics of a valid history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HistoryStats {
    pub(crate) writes: usize,
    pub(crate) reads: usize,
    pub(crate) unknown: usize,
    /// The number of writes with an unknown outcome whose value was read.
    pub(crate) observed_unknown: usize,
}

/// A state of one key: the value (`None` after a delete), and the operation that created it.
#[derive(Clone, Debug)]
struct KeyState<'a> {
    value: Option<&'a str>,
    writer: usize,
}

/// The states of one key by revision.
type KeyHistory<'a> = BTreeMap<i64, KeyState<'a>>;

struct Checker<'a> {
    operations: &'a [Operation],
    key_histories: BTreeMap<usize, KeyHistory<'a>>,
    /// The operation that created each revision.
    revisions: BTreeMap<i64, usize>,
    /// The operation that writes each value.
    writers: BTreeMap<&'a str, usize>,
    /// Values, by key and revision, that were missing at a later revision without an acknowledged delete.
    missing: BTreeMap<(usize, i64), i64>,
    observed_unknown: BTreeSet<usize>,
}

/// Fails if the history is not linearizable.
pub(crate) fn check_linearizable(operations: &[Operation]) -> anyhow::Result<HistoryStats> {
    check_with_other_writers(operations, 0)
}

/// Like [`check`], if other clients have used up to `other_revisions` revisions.
pub(crate) fn check_with_other_writers(
    operations: &[Operation],
    other_revisions: usize,
) -> anyhow::Result<HistoryStats> {
    let mut check = Checker {
        operations,
        key_histories: BTreeMap::new(),
        revisions: BTreeMap::new(),
        writers: BTreeMap::new(),
        missing: BTreeMap::new(),
        observed_unknown: BTreeSet::new(),
    };
    check.assign_revisions_to_acked_writes()?;
    check.assign_revisions_to_observed_writes()?;
    check.check_reads()?;
    check.check_compare_and_swaps()?;
    check.check_deletes()?;
    check.check_real_time_order()?;
    check.check_revision_gaps(other_revisions)?;
    Ok(check.stats())
}

impl<'a> Checker<'a> {
    fn assign_revisions_to_acked_writes(&mut self) -> anyhow::Result<()> {
        for (number, operation) in self.operations.iter().enumerate() {
            let value = match &operation.kind {
                OpKind::Put(value) | OpKind::Swap(_, value) => Some(value.as_str()),
                OpKind::Get | OpKind::Delete => None,
            };
            if let Some(value) = value {
                ensure!(self.writers.insert(value, number).is_none(), "the test writes {value} twice");
            }
            if let Outcome::Written(revision) = operation.outcome {
                self.assign_revision(operation.key, revision, KeyState { value, writer: number })?;
            }
        }
        Ok(())
    }

    fn assign_revision(&mut self, key: usize, revision: i64, state: KeyState<'a>) -> anyhow::Result<()> {
        let by = state.writer;
        if let Some(other) = self.revisions.insert(revision, by) {
            bail!(
                "revision {revision} was used twice:\n  {:?}\n  {:?}",
                self.operation(other)?,
                self.operation(by)?
            );
        }
        self.key_histories.entry(key).or_default().insert(revision, state);
        Ok(())
    }

    /// Places the values that were read. Each must be known, or come from a write with an unknown outcome.
    fn assign_revisions_to_observed_writes(&mut self) -> anyhow::Result<()> {
        for operation in self.operations {
            let Outcome::Read(at, Some((value, written))) = &operation.outcome else { continue };
            ensure!(written <= at, "the value has a later revision than the read: {operation:?}");
            let by = self.writers.get(value.as_str()).copied();
            let by = by.with_context(|| format!("the value was never written: {operation:?}"))?;
            let writer = self.operation(by)?;
            ensure!(writer.key == operation.key, "a value of another key: {operation:?}, {writer:?}");
            ensure!(writer.began <= operation.ended, "read before it was written: {operation:?}, {writer:?}");
            let known = self.key_histories.get(&operation.key).and_then(|line| line.get(written));
            match (&writer.outcome, known) {
                (_, Some(state)) => {
                    ensure!(state.writer == by, "another value has that revision: {operation:?}, {writer:?}");
                }
                (Outcome::Unknown, None) => {
                    ensure!(self.observed_unknown.insert(by), "written twice: {operation:?}, {writer:?}");
                    let writer_value = match &writer.kind {
                        OpKind::Put(value) | OpKind::Swap(_, value) => value.as_str(),
                        OpKind::Get | OpKind::Delete => bail!("this operation writes nothing: {writer:?}"),
                    };
                    self.assign_revision(
                        operation.key,
                        *written,
                        KeyState { value: Some(writer_value), writer: by },
                    )?;
                }
                _ => bail!("written at another revision: {operation:?}, {writer:?}"),
            }
        }
        Ok(())
    }

    /// Every read must return the latest state at its revision.
    fn check_reads(&mut self) -> anyhow::Result<()> {
        let mut reads: Vec<(i64, &Operation)> = Vec::new();
        for operation in self.operations {
            if let Outcome::Read(at, _) = operation.outcome {
                reads.push((at, operation));
            }
        }
        reads.sort_by_key(|(at, _)| *at);
        for (at, operation) in reads {
            let Outcome::Read(_, seen) = &operation.outcome else { continue };
            self.check_value_visible(operation, at, seen.as_ref().map(|(_, written)| *written))?;
        }
        Ok(())
    }

    /// Checks that at revision `at`, the operation could see a value written at `seen`, or no value.
    fn check_value_visible(
        &mut self,
        operation: &Operation,
        at: i64,
        seen: Option<i64>,
    ) -> anyhow::Result<()> {
        let line = self.key_histories.get(&operation.key);
        let newest = line.and_then(|line| line.range(..=at).next_back());
        let newest = newest.map(|(written, state)| (*written, state.value.is_some(), state.writer));
        match (seen, newest) {
            (Some(seen), Some((written, true, _))) if seen == written => {
                let gone = self.missing.get(&(operation.key, written));
                ensure!(gone.is_none(), "the key was missing at {gone:?} and exists again: {operation:?}");
            }
            (None, None | Some((_, false, _))) => {}
            (None, Some((written, true, _))) => {
                self.missing.entry((operation.key, written)).or_insert(at);
            }
            (_, newest) => {
                let by = newest.and_then(|(_, _, by)| self.operations.get(by));
                bail!("a stale or impossible read: {operation:?}; latest at that revision: {by:?}");
            }
        }
        Ok(())
    }

    /// A swap must succeed if it finds the expected revision, and only then.
    fn check_compare_and_swaps(&mut self) -> anyhow::Result<()> {
        for operation in self.operations {
            let (OpKind::Swap(expected, _), Outcome::Read(_, seen)) = (&operation.kind, &operation.outcome)
            else {
                continue;
            };
            let found = seen.as_ref().map_or(0, |(_, written)| *written);
            ensure!(found != *expected, "a swap failed although it found what it expected: {operation:?}");
        }
        let happened: Vec<(i64, usize)> = self.revisions.iter().map(|(at, by)| (*at, *by)).collect();
        for (revision, by) in happened {
            let operation = self.operations.get(by).context("an operation that was placed")?;
            let OpKind::Swap(expected, _) = operation.kind else { continue };
            self.check_value_visible(operation, revision - 1, (expected != 0).then_some(expected))?;
        }
        Ok(())
    }

    /// Missing values without an acknowledged delete need a delete with an unknown outcome.
    fn check_deletes(&self) -> anyhow::Result<()> {
        for key in self.key_histories.keys() {
            let gone = self.missing.keys().filter(|(of, _)| of == key).count();
            let unknown = self.operations.iter().filter(|one| {
                one.key == *key && one.kind == OpKind::Delete && one.outcome == Outcome::Unknown
            });
            let unknown = unknown.count();
            ensure!(gone <= unknown, "key {key} lost {gone} values, but only {unknown} deletes are unknown");
        }
        Ok(())
    }

    /// An operation that began after another had ended must not precede it.
    fn check_real_time_order(&self) -> anyhow::Result<()> {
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
            if self.observed_unknown.contains(by) {
                begins.push((self.operation(*by)?.began, *revision, true, *by));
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
            ensure!(
                in_order,
                "out of order:\n  {:?}\n  and later\n  {:?}",
                self.operation(by)?,
                self.operation(number)?
            );
        }
        Ok(())
    }

    /// There must not be more missing revisions than writes with an unknown outcome.
    fn check_revision_gaps(&self, other_revisions: usize) -> anyhow::Result<()> {
        let Some((last, _)) = self.revisions.last_key_value() else { return Ok(()) };
        let known = i64::try_from(self.revisions.len()).context("so many revisions")?;
        let missing = last - 1 - known;
        let unknown = self.operations.iter().filter(|one| one.outcome == Outcome::Unknown);
        let unknown = unknown.filter(|one| one.kind != OpKind::Get).count() - self.observed_unknown.len();
        ensure!(
            usize::try_from(missing).is_ok_and(|missing| missing <= unknown + other_revisions),
            "{missing} revisions have no known write, but only {unknown} writes have an unknown outcome"
        );
        Ok(())
    }

    fn stats(&self) -> HistoryStats {
        let mut stats =
            HistoryStats { observed_unknown: self.observed_unknown.len(), ..HistoryStats::default() };
        for operation in self.operations {
            match operation.outcome {
                Outcome::Written(_) => stats.writes += 1,
                Outcome::Read(..) => stats.reads += 1,
                Outcome::Unknown => stats.unknown += 1,
            }
        }
        stats
    }

    fn operation(&self, number: usize) -> anyhow::Result<&'a Operation> {
        self.operations.get(number).context("an operation of the history")
    }
}

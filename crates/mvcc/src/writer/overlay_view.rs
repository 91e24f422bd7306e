//! The state that a writer sees: the published index, without the keys whose deletion it has spilled, and with its overlay.

use std::ops::{ControlFlow, Range};

use backend::{Direction, Family};
use types::{KeyRange, RangeEnd};

use super::Writer;
use crate::events::Change;
use crate::index::Index;
use crate::read::budget::ResponseBudget;
use crate::read::range_query::{KeySource, KeyVisitor, RangeEntry};
use crate::row::{ChangeKind, ChangePosition, KeyMeta};
use crate::{Damage, ReadError, history};

/// That state up to the end of a revision, from the base on. The published index does not change while it exists.
pub(crate) struct OverlayView<'a> {
    pub(super) writer: &'a Writer<'a>,
    pub(super) until: ChangePosition,
}

impl OverlayView<'_> {
    /// The version of a key, if it exists.
    pub(super) fn get(&self, key: &[u8]) -> Option<KeyMeta> {
        if let Some(change) = self.writer.overlay.get(key, self.until) {
            return (change.kind != ChangeKind::Deleted).then_some(change.meta);
        }
        let (state, deleted) = (self.writer.mvcc.state.read(), &self.writer.spill.deleted);
        let is_deleted =
            || !deleted.is_empty() && deleted.contains(state.index.rank(key), self.until.revision());
        state.index.get(key).filter(|_| !is_deleted())
    }

    /// The ranks of the published keys in `range`; none if no key is deleted by its rank.
    fn ranks_to_check(&self, index: &Index, range: &KeyRange) -> Range<u64> {
        if self.writer.spill.deleted.is_empty() {
            return 0..0;
        }
        let first = index.rank(&range.start);
        first..first + index.count(range)
    }

    /// Visits the published keys of a range with more than one key, except those that are deleted by their rank.
    fn visit_published(&self, range: &KeyRange, direction: Direction, visit: &mut KeyVisitor<'_>) {
        let index = &self.writer.mvcc.state.read().index;
        let mut ranks = self.ranks_to_check(index, range);
        let step = &mut |key: &[u8], meta| {
            let rank = if direction == Direction::Forward { ranks.next() } else { ranks.next_back() };
            if rank.is_some_and(|rank| self.writer.spill.deleted.contains(rank, self.until.revision())) {
                return ControlFlow::Continue(());
            }
            if range.contains(key) { visit(key, meta, None) } else { ControlFlow::Break(()) }
        };
        match (direction, &range.end) {
            (Direction::Forward, _) => index.ascend(&range.start, step),
            (Direction::Backward, RangeEnd::Before(end)) => index.descend(Some(end), step),
            (Direction::Backward, _) => index.descend(None, step),
        }
    }

    /// Visits the key, unless it was deleted.
    fn visit_if_live(&self, change: &Change, visit: &mut KeyVisitor<'_>) -> ControlFlow<()> {
        if change.kind == ChangeKind::Deleted {
            return ControlFlow::Continue(());
        }
        visit(&change.key, change.meta, self.writer.overlay.value_of(change).map(AsRef::as_ref))
    }
}

impl KeySource for OverlayView<'_> {
    fn count(&self, range: &KeyRange) -> Result<u64, ReadError> {
        if range.is_empty() {
            return Ok(0);
        }
        let index = &self.writer.mvcc.state.read().index;
        let deleted =
            self.writer.spill.deleted.count(self.ranks_to_check(index, range), self.until.revision());
        let mut count = index.count(range) - deleted;
        for (change, published) in self.writer.overlay.range(range, self.until) {
            match (published, change.kind != ChangeKind::Deleted) {
                (false, true) => count += 1,
                (true, false) => count -= 1,
                _ => {}
            }
        }
        Ok(count)
    }

    fn visit_range(
        &self,
        range: &KeyRange,
        direction: Direction,
        visit: &mut KeyVisitor<'_>,
    ) -> Result<(), ReadError> {
        if range.is_empty() {
            return Ok(());
        }
        if let Some(key) = range.as_single() {
            // There is only one key, so it does not matter whether the visitor wants to continue.
            let _ = self.get(key).map(|meta| visit(key, meta, None));
            return Ok(());
        }
        let is_forward = direction == Direction::Forward;
        let mut changes = self.writer.overlay.range(range, self.until).map(|(change, _)| change);
        let mut changes =
            std::iter::from_fn(|| if is_forward { changes.next() } else { changes.next_back() }).peekable();
        let mut flow = ControlFlow::Continue(());
        self.visit_published(range, direction, &mut |key, meta, _| {
            let is_before =
                |change: &&Change| if is_forward { change.key() < key } else { change.key() > key };
            while let Some(change) = changes.next_if(is_before) {
                flow = self.visit_if_live(change, visit);
                flow?;
            }
            flow = match changes.next_if(|change| change.key() == key) {
                Some(change) => self.visit_if_live(change, visit),
                None => visit(key, meta, None),
            };
            flow
        });
        while flow.is_continue()
            && let Some(change) = changes.next()
        {
            flow = self.visit_if_live(change, visit);
        }
        Ok(())
    }

    fn fetch_missing_values(
        &self,
        entries: &mut [&mut RangeEntry],
        budget: &ResponseBudget,
    ) -> Result<(), ReadError> {
        let Writer { mvcc, overlay, base, .. } = self.writer;
        let is_published = |entry: &RangeEntry| entry.meta.modified.revision() <= *base;
        for run in entries.chunk_by_mut(|one, next| is_published(one) && is_published(next)) {
            if let [entry] = run {
                let modified = entry.meta.modified;
                let change = overlay.get_at_position(&entry.key, modified);
                let value = if let Some(value) = change.and_then(|change| overlay.value_of(change)) {
                    value.clone()
                } else {
                    let stored = mvcc.read_version(None, &entry.key, modified)?;
                    stored.ok_or_else(|| Damage::missing_row(Family::Keys, &entry.key))?.value
                };
                budget.consume(value.len());
                entry.value = Some(value);
            } else {
                history::fetch_values(&mvcc.cache, &mvcc.store.snapshot(), run, budget)?;
            }
            if budget.is_used_up() {
                break;
            }
        }
        Ok(())
    }
}

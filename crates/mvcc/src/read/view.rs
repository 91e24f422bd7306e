//! Consistent reads: the current revision through the index, earlier ones through [`OldRevision`].
//!
//! The index can change while a view exists. If its revision no longer matches, the read continues as one at an old
//! revision. So no read holds a lock for longer than one chunk takes.

use backend::{Direction, ReadSnapshot};
use types::{KeyRange, RangeQuery, RangeReply, Revision};

use crate::index::Index;
use crate::read::budget::ResponseBudget;
use crate::read::deletions::DeletionLog;
use crate::read::old_revision::OldRevision;
use crate::read::range_query::{self, KeySource, KeyVisitor, RangeEntry};
use crate::{Mvcc, ReadError, history};

/// The number of entries that are visited while the lock is held.
pub(super) const CHUNK_KEYS_MAX: usize = 1024;

/// The published state.
pub(crate) struct PublishedState {
    pub(crate) index: Index,
    pub(crate) deletions: DeletionLog,
    pub(crate) revision: Revision,
    /// `None` before the first compaction, which can be at revision 0.
    pub(crate) compacted: Option<Revision>,
}

impl PublishedState {
    pub(crate) fn new(index: Index, revision: Revision, compacted: Option<Revision>) -> Self {
        Self { index, deletions: DeletionLog::new(revision), revision, compacted }
    }
}

/// A consistent view of the keyspace.
pub(crate) struct KeyspaceView<'a> {
    pub(super) mvcc: &'a Mvcc,
    pub(crate) snapshot: ReadSnapshot<'a>,
    /// The revision that was current when the view was created.
    pub(crate) revision: Revision,
    pub(crate) compacted: Option<Revision>,
}

impl<'a> KeyspaceView<'a> {
    pub(crate) fn new(mvcc: &'a Mvcc, snapshot: ReadSnapshot<'a>, state: &PublishedState) -> Self {
        Self { mvcc, snapshot, revision: state.revision, compacted: state.compacted }
    }

    pub(crate) fn range(&self, query: &RangeQuery, budget: &ResponseBudget) -> Result<RangeReply, ReadError> {
        let at = resolve_revision(query.at, self.revision, self.compacted)?;
        let reply = range_query::execute_range(&self.at_revision(at), query, budget)?;
        if reply.more && query.at.is_some() {
            self.mvcc.page_counts.insert(at, &query.range, reply.count);
        }
        Ok(reply)
    }

    /// The state at a revision that `resolve_revision` has accepted.
    pub(crate) fn at_revision(&self, at: Revision) -> RevisionView<'_> {
        RevisionView { view: self, at, old: OldRevision::new(self, at) }
    }
}

/// Validates the revision of a request. Returns it, or the current one by default.
pub(crate) fn resolve_revision(
    at: Option<Revision>,
    current: Revision,
    compacted: Option<Revision>,
) -> Result<Revision, ReadError> {
    match at {
        None => Ok(current),
        Some(at) if at > current => Err(ReadError::FutureRevision),
        Some(at) if at < compacted.unwrap_or_default() => Err(ReadError::Compacted),
        Some(at) => Ok(at),
    }
}

/// The state of a view at its own revision or an earlier one.
pub(crate) struct RevisionView<'a> {
    view: &'a KeyspaceView<'a>,
    at: Revision,
    old: OldRevision<'a>,
}

impl RevisionView<'_> {
    /// Reads from the index, if it is at the same revision.
    fn read_from_index<T>(&self, read: impl FnOnce(&PublishedState) -> T) -> Option<T> {
        if self.at != self.view.revision {
            return None;
        }
        let state = self.view.mvcc.state.read();
        (state.revision == self.at).then(|| read(&state))
    }
}

impl KeySource for RevisionView<'_> {
    fn count(&self, range: &KeyRange) -> Result<u64, ReadError> {
        if range.is_empty() {
            return Ok(0);
        }
        if let Some(count) = self.read_from_index(|state| state.index.count(range)) {
            return Ok(count);
        }
        let mvcc = self.view.mvcc;
        match mvcc.page_counts.find_wider(self.at, range) {
            Some((count, passed)) if mvcc.count(&passed) <= mvcc.count(range) => {
                Ok(count - self.old.count(&passed)?)
            }
            _ => self.old.count(range),
        }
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
            let state = self.view.mvcc.state.read();
            let (current, meta) = (state.revision, state.index.get(key));
            drop(state);
            if let Some(meta) = meta.filter(|meta| meta.modified.revision() <= self.at) {
                // There is only one key, so it does not matter whether the visitor wants to continue.
                let _ = visit(key, meta, None);
            } else if current != self.at {
                history::scan_at_revision(&self.view.snapshot, range, self.at, direction, visit)?;
            }
            return Ok(());
        }
        let mut rest = range.clone();
        while let Some(left) = self.read_from_index(|state| {
            state.index.visit_chunk(&rest, direction, Revision(u64::MAX), CHUNK_KEYS_MAX, &mut |key, meta| {
                visit(key, meta, None)
            })
        }) {
            let Some(left) = left else { return Ok(()) };
            rest = left;
        }
        self.old.visit(rest, direction, visit)
    }

    fn fetch_missing_values(
        &self,
        entries: &mut [&mut RangeEntry],
        budget: &ResponseBudget,
    ) -> Result<(), ReadError> {
        history::fetch_values(&self.view.mvcc.cache, &self.view.snapshot, entries, budget)
    }
}

//! The nodes with an expiration, ordered by time and then by path.

use std::collections::BTreeSet;

use types::v2::{Path, Timestamp};

/// The memory of an entry besides its path.
const ENTRY_BYTES: usize = 2 * size_of::<(Timestamp, Path)>();

#[derive(Debug, Default)]
pub(crate) struct Expiries {
    entries: BTreeSet<(Timestamp, Path)>,
    path_bytes: usize,
}

impl Expiries {
    /// Changes the expiration of the node at `path`.
    pub(crate) fn update(&mut self, path: &Path, before: Option<Timestamp>, after: Option<Timestamp>) {
        if before.is_some_and(|at| self.entries.remove(&(at, path.clone()))) {
            self.path_bytes -= path.as_str().len();
        }
        if after.is_some_and(|at| self.entries.insert((at, path.clone()))) {
            self.path_bytes += path.as_str().len();
        }
    }

    /// Takes the first path that has expired at `now`.
    pub(crate) fn pop_expired(&mut self, now: Timestamp) -> Option<Path> {
        self.first_time().filter(|at| *at <= now)?;
        let (_, path) = self.entries.pop_first()?;
        self.path_bytes -= path.as_str().len();
        Some(path)
    }

    /// The paths that have expired at `now`, in order.
    pub(crate) fn expired(&self, now: Timestamp) -> impl Iterator<Item = &Path> {
        self.entries.iter().map_while(move |(at, path)| (*at <= now).then_some(path))
    }

    pub(crate) fn first_time(&self) -> Option<Timestamp> {
        self.entries.first().map(|(at, _)| *at)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.entries.len() * ENTRY_BYTES + self.path_bytes
    }
}

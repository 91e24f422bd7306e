//! What the data that a restore replaces says about its cluster: the members, and the revisions that clients may have seen.
//!
//! The data of earlier restores counts too, because the current data may be a restore that has never served, or older data that
//! was put back.
//!
//! INVARIANT: the old data is only read, and what cannot be read is reported instead of being an error.

use std::path::{Path, PathBuf};
use std::{fs, io};

use apply::StateMachine;
use datadir::Generations;
use stdx::error_chain;
use types::{FORCED_TERMS, HistoryId, MemberRecord, Term};

use crate::bump::{Counters, RESTORED_INDEX};
use crate::create::{open_machine, open_without_keys};
use crate::from_data_dir::{open_read_only, replay_wal};
use crate::{AuthState, RestoreError};

/// See the module documentation.
#[derive(Debug, Default)]
pub struct OldData {
    /// The members of the most recent data that has served. Empty if they are not known.
    pub members: Vec<MemberRecord>,
    /// What could not be checked, and why.
    pub unchecked: Vec<String>,
    /// The most recent data directory that has served, or may have.
    pub last_served: Option<PathBuf>,
    /// Which APIs that data protects.
    pub(crate) auth: AuthState,
    pub(crate) counters: Vec<Counters>,
    histories: Vec<HistoryId>,
}

impl OldData {
    /// Reads the data directory `path`, and the replaced ones in it. Their logs are applied to copies in `scratch`. Without that,
    /// as beside a running member, only the databases are read.
    pub fn read(path: &Path, wal_dir: Option<&Path>, scratch: Option<&Path>) -> Self {
        let mut old = Self::default();
        let has_files = ["format", "snap"].iter().any(|name| datadir::member_dir(path).join(name).exists());
        let replaced = datadir::replaced_data_dirs(path).into_iter().map(|dir| (dir, None));
        for (dir, wal_dir) in has_files.then(|| (path.to_owned(), wal_dir)).into_iter().chain(replaced) {
            let problem = if datadir::has_etcd_data(&dir, None) {
                "etcd has written it".to_owned()
            } else if let Err(error) = old.add(&dir, datadir::find_wal(&dir, wal_dir), scratch) {
                match error {
                    RestoreError::OwnLog { .. }
                    | RestoreError::NoLog(_)
                    | RestoreError::Hole { .. }
                    | RestoreError::OwnEntries(_) => "its log is damaged or missing".to_owned(),
                    error => error_chain(&error),
                }
            } else {
                continue;
            };
            old.unchecked.push(format!("the old data in {}: {problem}", dir.display()));
            old.last_served.get_or_insert(dir);
        }
        old
    }

    /// Whether any of it continues the `history` of a backup, or comes from a restore or recovery after it. A cluster that has
    /// bootstrapped empty says nothing about the one before.
    pub(crate) fn is_later_than(&self, backup: Counters, history: Option<HistoryId>) -> bool {
        let is_same = history.is_none_or(|id| self.histories.contains(&id));
        self.counters.iter().any(|old| {
            old.revision >= backup.revision
                && (is_same || old.term > backup.term && old.term.0 >= FORCED_TERMS)
        })
    }

    /// Returns the members.
    fn record(&mut self, machine: &StateMachine, term: Term) -> Result<Vec<MemberRecord>, RestoreError> {
        // The later state of a directory comes first, so that a refusal names it.
        self.counters.insert(0, Counters { term, ..Counters::of(machine) });
        self.histories.extend(apply::load_cluster_history(machine.store())?.map(|history| history.id));
        Ok(machine.members().list())
    }

    fn add(&mut self, dir: &Path, log: PathBuf, scratch: Option<&Path>) -> Result<(), RestoreError> {
        let database = Generations::new(datadir::member_dir(dir)).current()?.path;
        let flushed = open_without_keys(open_read_only(&database)?)?;
        let end = wal::inspect(log.clone()).ok().flatten().and_then(|log| log.found.ok());
        let (applied, last) = (flushed.position().index.0, end.as_ref().map(|end| end.last_index));
        let is_restored = apply::restored_data_hash(flushed.store())? != 0;
        if is_restored && applied.max(last.unwrap_or(0)) <= RESTORED_INDEX.0 {
            return last.map(drop).ok_or_else(|| RestoreError::NoLog(dir.to_owned()));
        }
        let term = flushed.position().term.max(Term(end.map_or(0, |end| end.hard_state.term)));
        let mut members = self.record(&flushed, term)?;
        let mut auth = AuthState::of(&flushed);
        if self.last_served.is_none() {
            // It also counts if the log turns out to be damaged.
            self.auth = auth;
        }
        drop(flushed);
        if last.is_none_or(|last| last > applied) {
            members.clear();
            if let Some(scratch) = scratch {
                let failed = |source| RestoreError::Disk { path: scratch.to_owned(), source };
                let copy = tempfile::tempdir_in(scratch).map_err(failed)?;
                link_database(&database, copy.path()).map_err(failed)?;
                let mut machine = open_machine(copy.path())?;
                replay_wal(&mut machine, log, dir, false)?;
                (members, auth) = (self.record(&machine, term)?, AuthState::of(&machine));
            } else {
                self.unchecked
                    .push(format!("the latest changes in {}: the member is running", dir.display()));
            }
        }
        if self.last_served.is_none() {
            (self.last_served, self.members, self.auth) = (Some(dir.to_owned()), members, auth);
        }
        Ok(())
    }
}

/// Copies a database without its tables, which RocksDB never changes. Links stand for those, so that the copy needs little space.
fn link_database(database: &Path, into: &Path) -> io::Result<()> {
    for entry in fs::read_dir(database.canonicalize()?)? {
        let entry = entry?;
        let (source, target) = (entry.path(), into.join(entry.file_name()));
        if source.extension().is_some_and(|extension| extension == "sst") {
            std::os::unix::fs::symlink(source, target)?;
        } else if source.is_file() && !entry.file_name().to_string_lossy().starts_with("LO") {
            fs::copy(source, target)?;
        }
    }
    Ok(())
}

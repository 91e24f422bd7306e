//! Checks the database: RocksDB's checksums of every row, and then the meaning of the rows, separately for each
//! component.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};

use apply::Position;
use auth::Auth;
use backend::{Family, Options, Span, Store};
use datadir::Generation;
use lease::Leases;
use membership::Members;
use quota::Alarms;
use stdx::error_chain;
use types::{LeaseId, MemberRecord, Revision};
use v2auth::V2Auth;
use v2store::V2Store;

use crate::{CancelFlag, CheckDepth, Component, DAMAGES_MAX, VerifyError, VerifyReport, relative_path};

/// Memory for reading the database, in bytes. The start of the smallest member does that too, and reads ahead in each file.
const MEMORY_BYTES: usize = 8 << 20;
/// After damaged data, reading continues at the next of at most this many known keys.
const RESUME_KEYS_MAX: usize = 4096;
/// A start checks every block of a database up to this size, in bytes. That takes some tenths of a second.
const START_READS_BYTES_MAX: u64 = 256 << 20;
/// The number of rows between two checks for cancellation.
const ROWS_PER_CANCEL_CHECK: u64 = 1 << 16;

/// The content of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseReport {
    /// The path in the data directory.
    pub path: PathBuf,
    /// The snapshot from which it was created.
    pub snapshot: Option<Position>,
    /// The last applied log entry.
    pub applied: Position,
    /// The number of readable rows per column family.
    pub rows: BTreeMap<&'static str, u64>,
    /// The revision of the v3 keyspace, or `None` if it cannot be read.
    pub revision: Option<Revision>,
    /// The number of v3 keys at that revision.
    pub keys: u64,
    /// The members of the cluster.
    pub members: Vec<MemberRecord>,
}

/// Whether the database has no more than a first start writes before it creates the WAL.
pub(crate) fn is_fresh_database(live: &Generation) -> bool {
    let files = std::fs::read_dir(&live.path).into_iter().flatten().flatten();
    let has_tables =
        files.map(|file| file.path()).any(|path| path.extension().is_some_and(|ending| ending == "sst"));
    let options = Options { memory_bytes: MEMORY_BYTES, ..Options::default() };
    let applied = || Position::load(&Store::open_read_only(&live.path, &options).ok()?).ok()?;
    live.snapshot.is_none()
        && (!has_tables || applied().is_some_and(|applied| applied.index.0 <= raft_node::BOOTSTRAP_INDEX))
}

/// Checks the current database.
pub(crate) fn check_database(
    report: &mut VerifyReport,
    live: &Generation,
    depth: CheckDepth,
    stop: &CancelFlag,
) -> Result<(), VerifyError> {
    let path = relative_path(&report.folder, &live.path);
    if !live.path.is_dir() {
        report.add_damage(Component::Database, path, None, "it does not exist");
        return Ok(());
    }
    let options = Options { memory_bytes: MEMORY_BYTES, ..Options::default() };
    let store = match Store::open_read_only(&live.path, &options) {
        Ok(store) => store,
        Err(error) => {
            DatabaseChecker { report, path: &path }.record_error(&error);
            return Ok(());
        }
    };
    let mut checker = DatabaseChecker { report, path: &path };
    let mut rows = BTreeMap::new();
    if depth == CheckDepth::Full || store.size_bytes() <= START_READS_BYTES_MAX {
        for family in Family::ALL {
            rows.insert(family.name(), checker.scan_rows(&store, family, stop)?);
        }
    }
    let applied = checker.ok_or_record_damage(Position::load(&store)).flatten().unwrap_or_default();
    if let Some(snapshot) = live.snapshot.filter(|snapshot| applied.index < snapshot.index) {
        let what = format!(
            "it ends at entry {}, but was created from a snapshot up to entry {}",
            applied.index, snapshot.index
        );
        checker.report.add_damage(Component::Database, path.clone(), None, what);
    }
    let revision = checker.ok_or_record_damage(mvcc::stored_revision(&store));
    let mut keys = 0;
    if depth == CheckDepth::Full {
        keys = checker.check_keyspace(&store);
        stop.fail_if_canceled()?;
        checker.ok_or_record_damage(V2Store::open(&store));
        checker.ok_or_record_damage(V2Auth::open(&store));
        checker.ok_or_record_damage(Auth::open(&store));
        checker.ok_or_record_damage(Alarms::open(&store));
    }
    let members = checker.ok_or_record_damage(Members::open(&store));
    if let Some(((_, owner), members)) = report.log.and_then(|log| log.owner).zip(members.as_ref()) {
        // A start explains to a removed member what to do.
        let is_known = members.contains(owner) || members.is_removed(owner);
        if applied.index.0 > 0 && !is_known && !report.is_damaged(Component::Database) {
            let what = format!("it belongs to member {owner}, which is not in the database");
            report.add_damage(Component::Log, PathBuf::from("member/wal/meta"), None, what);
        }
    }
    let members = members.map_or_default(|members| members.list());
    let snapshot = live.snapshot;
    report.database = Some(DatabaseReport { path, snapshot, applied, rows, revision, keys, members });
    Ok(())
}

struct DatabaseChecker<'s> {
    report: &'s mut VerifyReport,
    path: &'s Path,
}

impl DatabaseChecker<'_> {
    /// Reads every row of a column family, and skips damaged parts if possible.
    fn scan_rows(&mut self, store: &Store, family: Family, stop: &CancelFlag) -> Result<u64, VerifyError> {
        let resume_keys =
            self.ok_or_record_damage(store.split_points(family, RESUME_KEYS_MAX)).unwrap_or_default();
        let (mut count, mut last) = (0, Vec::new());
        let moment = store.snapshot();
        let mut cursor = moment.scan_bulk(family, &Span::default());
        let first = cursor.key().map(<[u8]>::to_vec);
        // Iterating does not use the filters, so they are checked by reading single rows.
        for place in first.iter().chain(&resume_keys) {
            drop(self.ok_or_record_damage(store.get(family, place)));
        }
        loop {
            while let Some(key) = cursor.key() {
                if count % ROWS_PER_CANCEL_CHECK == 0 {
                    stop.fail_if_canceled()?;
                }
                last.clear();
                last.extend_from_slice(key);
                count += 1;
                cursor.step();
            }
            let Err(error) = cursor.finish() else { return Ok(count) };
            self.record_error(&error);
            let Some(next) = resume_keys.iter().find(|place| **place > last) else { return Ok(count) };
            last.clone_from(next);
            cursor.seek(next);
        }
    }

    fn check_keyspace(&mut self, store: &Store) -> u64 {
        let leases = self.ok_or_record_damage(Leases::open(store));
        let mut dangling: Vec<(LeaseId, String)> = Vec::new();
        let checked = mvcc::check(store, DAMAGES_MAX, &mut |lease, key| {
            let is_there = leases.as_ref().is_none_or(|leases| leases.contains(lease));
            if !is_there && dangling.len() < DAMAGES_MAX {
                dangling.push((lease, key.escape_ascii().to_string()));
            }
        });
        let checked = self.ok_or_record_damage(checked).unwrap_or_default();
        for damage in &checked.damages {
            self.report.add_damage(Component::Database, self.path.to_owned(), None, damage.to_string());
        }
        for (lease, key) in dangling {
            let what = format!("the key {key} refers to lease {lease}, which does not exist");
            self.report.add_damage(Component::Database, self.path.to_owned(), None, what);
        }
        checked.keys
    }

    fn ok_or_record_damage<T, E: Error + 'static>(&mut self, result: Result<T, E>) -> Option<T> {
        result.map_err(|error| self.record_error(&error)).ok()
    }

    /// RocksDB's messages contain the file and the offset of a damaged block.
    fn record_error(&mut self, error: &(dyn Error + 'static)) {
        let text = error_chain(error);
        let place = parse_corruption_location(&text).map(|(file, offset)| (self.path.join(file), offset));
        match place {
            // Other readers of the same block report different texts, so the text is replaced.
            Some((file, offset)) => {
                let what = "the checksum of a block does not match".to_owned();
                self.report.add_damage(Component::Database, file, Some(offset), what);
            }
            None => self.report.add_damage(Component::Database, self.path.to_owned(), None, text),
        }
    }
}

/// `... block checksum mismatch ... in /a/b/000012.sst offset 123 size 456`
fn parse_corruption_location(text: &str) -> Option<(String, u64)> {
    let (before, after) = text.split_once(".sst offset ")?;
    let name = before.rsplit('/').next()?;
    let offset = after.split(' ').next()?.parse().ok()?;
    Some((format!("{name}.sst"), offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rocksdb_error_text_gives_file_and_offset() {
        let text = "cannot read: Corruption: block checksum mismatch: stored = 1, computed = 2, type = 4  in \
                    /var/lib/kvorum/member/db/000012.sst offset 4096 size 8192";
        assert_eq!(parse_corruption_location(text), Some(("000012.sst".to_owned(), 4096)));
        assert_eq!(parse_corruption_location("Corruption: bad magic"), None);
    }
}

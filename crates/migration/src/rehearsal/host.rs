//! The checks of this machine, with the code that a start uses: placement, file system and space.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use restore::DirLayout;
use stdx::error_chain;

use super::plan::Plan;
use super::report::{CheckOutcome, CheckReport, format_size};

/// Returns the size of etcd's WAL in bytes, if its directories are on this machine.
pub(crate) fn check_directories(plan: &Plan, report: &mut CheckReport) -> Option<u64> {
    let Plan { data_dir, wal_dir, .. } = plan;
    let shown = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.clone());
    let database_bytes = match data_dir.join("member/snap/db").metadata() {
        Ok(database) if database.is_file() => database.len(),
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            let text = format!("cannot read {}: {error}; run this as the user of etcd", shown.display());
            report.add(CheckOutcome::Failed, "access", &text);
            return None;
        }
        _ => {
            let text = format!(
                "etcd's data is not in {}, so file system and space are unchecked too: rehearse on etcd's machine, with \
                 its flags and in its working directory",
                shown.display()
            );
            report.add(CheckOutcome::Unchecked, "placement", &text);
            return None;
        }
    };
    let etcd_wal = plan.etcd_wal_dir();
    let wal_bytes = wal_bytes(&etcd_wal);
    let mut add = |check, result: Result<String, restore::ConvertError>| match result {
        Ok(text) => report.add(CheckOutcome::Passed, check, &text),
        Err(error) => report.add(CheckOutcome::Failed, check, &error_chain(&error)),
    };
    match DirLayout::resolve(data_dir, wal_dir.as_deref()) {
        Ok(placement) => {
            let real = |path: PathBuf| path.canonicalize().unwrap_or(path);
            let (database, log) = (real(placement.database_dir()), real(placement.wal_dir()));
            add(
                "placement",
                Ok(format!("the database goes to {}, the log to {}", database.display(), log.display())),
            );
            add("file system", placement.check_file_system());
            let user = rustix::process::geteuid().as_raw();
            add("access", placement.check_access().map(|()| format!("user {user} may read and write there")));
            let needed = format_size(restore::space_needed(database_bytes, wal_bytes));
            add(
                "space",
                placement.check_space().map(|()| format!("the swap needs {needed}, which are free")),
            );
        }
        Err(error) => add("placement", Err(error)),
    }
    if wal_bytes == 0 && etcd_wal.read_dir().err().is_none_or(|error| error.kind() == ErrorKind::NotFound) {
        let text = format!("etcd's log is not in {}: give etcd's --wal-dir", etcd_wal.display());
        report.add(CheckOutcome::Failed, "placement", &text);
    }
    Some(wal_bytes)
}

fn wal_bytes(wal_dir: &Path) -> u64 {
    let files = fs::read_dir(wal_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let segments = files.filter(|path| path.extension().is_some_and(|extension| extension == "wal"));
    segments.filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum()
}

//! The checks of this machine, with the code that a start uses: flags, files, placement, file system and space.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use restore::DirLayout;
use stdx::error_chain;
use telemetry::Registry;

use super::report::{CheckOutcome, CheckReport, format_size};
use crate::commands::config::{settings_notices, validate};
use crate::config::Config;
use crate::flags::settings::Settings;

/// The data directory, and the directory of the WAL if it is given.
pub(super) fn data_and_wal_dirs(settings: &Settings) -> (PathBuf, Option<PathBuf>) {
    let wal_dir = settings.path_value("wal-dir");
    (crate::flags::precedence::data_dir(settings), wal_dir)
}

pub(super) fn etcd_wal_dir(settings: &Settings) -> PathBuf {
    let (data_dir, wal_dir) = data_and_wal_dirs(settings);
    wal_dir.unwrap_or_else(|| data_dir.join("member/wal"))
}

/// Returns the configuration, if Kvorum would start with it.
pub(super) fn check_flags(
    settings: &mut Settings,
    environment: &[(String, String)],
    report: &mut CheckReport,
) -> Option<Config> {
    let config =
        validate(settings, environment).and_then(|config| check_key_and_cert_files(&config).map(|()| config));
    match &config {
        Ok(_) => {
            report.add(
                CheckOutcome::Passed,
                "flags",
                "Kvorum accepts them, and can read the files that they name",
            );
        }
        Err(reason) => {
            report.add(CheckOutcome::Failed, "flags", &format!("Kvorum would not start: {reason}"));
        }
    }
    for (_, notice) in settings_notices(settings).into_iter().filter(|(is_warning, _)| *is_warning) {
        report.add(CheckOutcome::Warning, "flags", &notice);
    }
    config.ok()
}

/// Reads the keys of tokens, and the certificates of one side if the other generates its own.
fn check_key_and_cert_files(config: &Config) -> Result<(), String> {
    let sides = [
        (&config.client_security, &config.listen_client_urls),
        (&config.peer_security, &config.listen_peer_urls),
    ];
    for (security, urls) in sides.into_iter().filter(|(security, _)| !security.uses_auto_tls()) {
        security.server_tls(urls, &config.data_dir, &Registry::new()).map_err(|error| error.to_string())?;
    }
    crate::config::tokens::token_provider(config).map(drop).map_err(|error| error.to_string())
}

/// Returns the size of etcd's WAL in bytes, if its directories are on this machine.
pub(super) fn check_directories(settings: &Settings, report: &mut CheckReport) -> Option<u64> {
    let (data_dir, wal_dir) = data_and_wal_dirs(settings);
    let shown = std::path::absolute(&data_dir).unwrap_or_else(|_| data_dir.clone());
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
    let etcd_wal = etcd_wal_dir(settings);
    let wal_bytes = wal_bytes(&etcd_wal);
    let mut add = |check, result: Result<String, restore::ConvertError>| match result {
        Ok(text) => report.add(CheckOutcome::Passed, check, &text),
        Err(error) => report.add(CheckOutcome::Failed, check, &error_chain(&error)),
    };
    match DirLayout::resolve(&data_dir, wal_dir.as_deref()) {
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

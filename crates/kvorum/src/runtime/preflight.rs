//! The checks of a start that need no port and no other member, for `config check` and `rehearse`.
//!
//! INVARIANT: nothing is created or changed.

use std::io::ErrorKind;
use std::path::PathBuf;

use telemetry::{LogOutput, Registry};

use crate::config::Config;
use crate::config::tokens::token_provider;
use crate::runtime::launch::LaunchError;
use crate::runtime::tls_configs::TlsConfigs;

/// Fails if a file that the flags name cannot be used.
pub(crate) fn check_files(config: &Config) -> Result<(), LaunchError> {
    let logs = config.log.outputs.iter().map(|output| ("log-outputs", output));
    for (flag, output) in logs.chain(config.audit.iter().map(|audit| ("audit-log-path", &audit.output))) {
        if let LogOutput::File(path) = output {
            let checked = if path.is_dir() {
                Err(ErrorKind::IsADirectory.into())
            } else {
                startup::check_writable(path)
            };
            checked.map_err(|error| {
                LaunchError::LogFile(flag, format!("cannot open {}: {error}", path.display()))
            })?;
        }
    }
    token_provider(config)?;
    super::root_password::check_file(config)?;
    if !TlsConfigs::are_generated(config) {
        TlsConfigs::read(config, &Registry::new())?;
    }
    Ok(())
}

/// A directory for backups in which the member cannot write.
#[derive(Debug, thiserror::Error)]
#[error(
    "no backup can be written to {} (--{flag}): {source}; use a directory that this user can write to or create, or mount its volume",
    path.display()
)]
pub(crate) struct BackupDirError {
    flag: &'static str,
    path: PathBuf,
    source: std::io::Error,
}

/// Fails if a new member could never write a backup. A member with data serves without backups, and its cluster may need it,
/// so then the error is returned as a warning. Buckets are not asked.
pub(crate) fn check_backup_dirs(config: &Config) -> Result<Option<BackupDirError>, BackupDirError> {
    let Some(backups) = &config.server.backups else { return Ok(None) };
    let dirs = backups
        .archive_dir
        .iter()
        .map(|path| ("archive-dir", path))
        .chain([("snapshot-dir", &backups.snapshot_dir)]);
    let error = dirs.filter(|(_, path)| !backup_store::is_url(path)).find_map(|(flag, path)| {
        Some(BackupDirError { flag, path: path.clone(), source: startup::check_writable_dir(path).err()? })
    });
    let has_data = datadir::has_wal(&config.data_dir)
        || datadir::has_etcd_data(&config.data_dir, config.wal_dir.as_deref());
    match error {
        Some(error) if !has_data => Err(error),
        warning => Ok(warning),
    }
}

/// Fails if the data directory cannot be used, or if it is empty and the bootstrap flags contradict each other.
pub(crate) fn check_data_dir(config: &Config) -> Result<(), LaunchError> {
    run_check(|| startup::check_locally(&config.startup))
}

/// Fails if a member without data would not start beside its backups, and returns a warning if it might not.
pub(crate) fn check_backups(config: &Config) -> Result<Option<String>, LaunchError> {
    run_check(|| startup::check_backups(&config.startup))
}

fn run_check<T: Send, F: Future<Output = Result<T, startup::StartupError>>>(
    begin: impl FnOnce() -> F + Send,
) -> Result<T, LaunchError> {
    let check = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(LaunchError::Thread)?;
        Ok(runtime.block_on(begin())?)
    };
    // The caller may be within a runtime of its own.
    std::thread::scope(|scope| scope.spawn(check).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

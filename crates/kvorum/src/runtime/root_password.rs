//! Compares `--initial-root-password-file` with the data directory, for a start and for `config check`.
//!
//! INVARIANT: nothing is created or changed.

use lifecycle::decision::StartKind;
use server::{InitialRootPassword, StoredAuth};

use crate::config::Config;

/// The files of a running member are read so many times at most, because it may change them meanwhile.
pub(crate) const READ_ATTEMPTS_MAX: usize = 3;

/// The file cannot be used, and the member would need it.
#[derive(Debug, thiserror::Error)]
#[error("{0}; it must have root's password, or a bcrypt hash of it, until authentication is on")]
pub(crate) struct UnusablePasswordError(String);

/// What the data directory says about authentication.
enum DataState {
    Empty,
    Known(StoredAuth),
    Etcd,
    Unreadable,
}

impl DataState {
    fn read(config: &Config) -> Self {
        let (path, wal_dir) = (&config.data_dir, config.wal_dir.as_deref());
        if datadir::has_etcd_data(path, wal_dir) {
            return Self::Etcd;
        }
        (0..READ_ATTEMPTS_MAX)
            .find_map(|_| server::read_stored_auth(path, wal_dir).ok())
            .map_or(Self::Unreadable, |auth| auth.map_or(Self::Empty, Self::Known))
    }
}

/// Fails if the file is unusable and needed. Returns a warning if it is only unusable.
pub(crate) fn check_file(config: &Config) -> Result<Option<String>, UnusablePasswordError> {
    let Some(InitialRootPassword::Unusable(why)) = &config.server.auth.initial_root_password else {
        return Ok(None);
    };
    let is_needed = match DataState::read(config) {
        // A replacement gets the users of its cluster. If that has none, the member still serves nobody.
        DataState::Empty => !config.startup.params.joins && config.startup.kind == StartKind::Requested,
        DataState::Known(auth) => !auth.is_v3_enabled,
        DataState::Etcd => true,
        // The check of the directory names the damage.
        DataState::Unreadable => false,
    };
    if is_needed {
        return Err(UnusablePasswordError(why.clone()));
    }
    Ok(Some(format!(
        "{why}; this member can serve a cluster that has authentication, but cannot turn that on"
    )))
}

/// A warning if the setting would lock out clients that are served today.
pub(crate) fn closed_api_warning(config: &Config) -> Option<String> {
    const ADVICE: &str = "Clients without a password then lose their access. The setting is for new and restored clusters; \
                          see docs/operations/users.md";
    config.server.auth.initial_root_password.as_ref()?;
    match DataState::read(config) {
        DataState::Known(auth) if auth.has_run && !auth.is_v3_enabled => Some(format!(
            "--initial-root-password-file would turn authentication on, which is off in v3 today. {ADVICE}"
        )),
        DataState::Etcd | DataState::Unreadable => Some(format!(
            "--initial-root-password-file turns authentication on if it is off, and this check cannot read the users in the \
             data directory. {ADVICE}"
        )),
        DataState::Known(_) | DataState::Empty => None,
    }
}

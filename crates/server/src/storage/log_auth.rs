//! Whether a data directory has authentication, according to its database and its WAL together. After a crash, or while the
//! member runs, only the WAL may have the entries that turned it on.
//!
//! INVARIANT: nothing in the directory is changed or locked.

use std::error::Error;
use std::path::Path;

use apply::{ApplyError, Position};
use auth::Auth;
use backend::{Options, Store};
use command::{Command, decode_commands};
use datadir::Generations;
use types::v2::Write;
use types::v2auth::{Access, GUEST, Rights};
use types::{Index, Permission, V2_ANONYMOUS_ROLE};
use v2auth::V2Auth;

use super::log_members::READ_BYTES;

/// Memory for reading the database, in bytes.
const MEMORY_BYTES: usize = 16 << 20;

/// The state of authentication at the end of a member's log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct StoredAuth {
    /// Whether v3 has authentication.
    pub is_v3_enabled: bool,
    /// Whether v2 has authentication.
    pub is_v2_enabled: bool,
    /// Whether a cluster has run with this data since it was created or restored.
    pub has_run: bool,
    /// Whether v2 has keys of its own, or the end of the log writes some.
    pub has_v2_keys: bool,
    /// The permissions of [`V2_ANONYMOUS_ROLE`].
    pub anonymous_permissions: Vec<Permission>,
    /// The rights of v2's guest.
    pub guest_rights: Rights,
}

/// Reads the data directory at `path`, for a start with `wal_dir` as `--wal-dir`. `None` if it has no WAL, or has
/// received nothing since its creation. While its member runs, this can fail because a file has just been deleted.
pub fn read_stored_auth(
    path: &Path,
    wal_dir: Option<&Path>,
) -> Result<Option<StoredAuth>, Box<dyn Error + Send + Sync>> {
    let wal_path = datadir::find_wal(path, wal_dir);
    if !wal_path.try_exists()? {
        return Ok(None);
    }
    let Some(log) = wal::inspect(wal_path)? else { return Ok(None) };
    log.found?;
    let Some(wal) = log.reader.filter(|wal| wal.last_index() > raft_node::BOOTSTRAP_INDEX) else {
        return Ok(None);
    };
    let options = Options { memory_bytes: MEMORY_BYTES, ..Options::default() };
    let store =
        Store::open_read_only(&Generations::new(datadir::member_dir(path)).current()?.path, &options)?;
    let (v3, v2) = (Auth::open(&store)?, V2Auth::open(&store)?);
    let mut has_v2_keys = v2store::has_nodes(&store)?;
    let (mut next, end) = (Position::load(&store)?.unwrap_or_default().index.0 + 1, wal.last_index() + 1);
    while next < end {
        for entry in wal.entries(next, end, READ_BYTES)? {
            let index = Index(next);
            next += 1;
            let commands = decode_commands(raft_node::entry_commands(entry));
            for authored in commands.map_err(|source| ApplyError::Entry { index, source })? {
                let is_v2_root = || match &authored.author {
                    types::Author::V2(author) => {
                        apply::V2Users::new(&v3, &v2, None).permits(&author.principal, &Access::Root)
                    }
                    _ => true,
                };
                match authored.command {
                    Command::Auth(change) if v3.require_root(&authored.author).is_ok() => {
                        let _refused = v3.apply(change, index, &mut auth::ChangedRows::default());
                    }
                    Command::V2Auth(change) if is_v2_root() => {
                        drop(v2.apply(&change, &mut v2auth::ChangedRows::default()));
                    }
                    Command::V2 { write: Write::Set { .. } | Write::Create { .. }, .. } => has_v2_keys = true,
                    _ => {}
                }
            }
        }
    }
    // A restore leaves the log at the index after that of a bootstrap. A cluster adds at least two entries before it serves.
    let has_run = wal.last_index() > raft_node::BOOTSTRAP_INDEX + 1;
    Ok(Some(StoredAuth {
        is_v3_enabled: v3.is_enabled(),
        is_v2_enabled: v2.is_enabled(),
        has_run,
        has_v2_keys,
        anonymous_permissions: v3.permissions(V2_ANONYMOUS_ROLE).unwrap_or_default(),
        guest_rights: v2.role(GUEST).unwrap_or_default().rights,
    }))
}

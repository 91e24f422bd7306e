//! Checks the data directory before a start opens it for writing.

use std::path::Path;

use folder::DataDirError;
use survey::{Damage, VerifyError};

/// Fails if a member must not start with this data. Changes nothing. Returns whether there is a WAL.
pub(crate) fn check_before_start(path: &Path, log: Option<&Path>) -> Result<bool, DataDirError> {
    let found = match survey::verify_before_start(path, log) {
        Ok(found) => found,
        // Opening the directory creates it, or says who uses it.
        Err(
            VerifyError::Folder(DataDirError::Absent { .. } | DataDirError::InUse { .. })
            | VerifyError::Stopped,
        ) => {
            return Ok(folder::has_wal(path));
        }
        Err(VerifyError::Folder(refused)) => return Err(refused),
    };
    let Some(damage) = found.damages.first() else { return Ok(found.log.is_some()) };
    let text = format!(
        "the {} is damaged: {}; nothing was changed; run `kvorum verify --data-dir` with this directory to see how to \
         repair it",
        damage.part.name(),
        describe_damage(damage)
    );
    Err(DataDirError::Io {
        act: "start with the data directory",
        path: path.to_owned(),
        source: std::io::Error::other(text),
    })
}

pub(crate) fn describe_damage(Damage { file, offset, what, .. }: &Damage) -> String {
    let place = offset.map(|offset| format!(" at byte {offset}")).unwrap_or_default();
    format!("{what}, in {}{place}", file.display())
}

//! Checks the data directory before a start opens it for writing.

use std::path::Path;

use folder::FolderError;
use survey::{Damage, SurveyError};

/// Fails if a member must not start with this data. Changes nothing. Returns whether there is a log.
pub(crate) fn check_before_start(path: &Path, log: Option<&Path>) -> Result<bool, FolderError> {
    let found = match survey::before_start(path, log) {
        Ok(found) => found,
        // Opening the directory creates it, or says who uses it.
        Err(
            SurveyError::Folder(FolderError::Absent { .. } | FolderError::InUse { .. })
            | SurveyError::Stopped,
        ) => {
            return Ok(folder::has_log(path));
        }
        Err(SurveyError::Folder(refused)) => return Err(refused),
    };
    let Some(damage) = found.damages.first() else { return Ok(found.log.is_some()) };
    let text = format!(
        "the {} is damaged: {}; nothing was changed; run `kvorum verify --data-dir` with this directory to see how to \
         repair it",
        damage.part.word(),
        described(damage)
    );
    Err(FolderError::Io {
        act: "start with the data directory",
        path: path.to_owned(),
        source: std::io::Error::other(text),
    })
}

pub(crate) fn described(Damage { file, offset, what, .. }: &Damage) -> String {
    let place = offset.map(|offset| format!(" at byte {offset}")).unwrap_or_default();
    format!("{what}, in {}{place}", file.display())
}

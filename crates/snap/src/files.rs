//! Names and files in the directory of a snapshot.
//!
//! INVARIANT: a received file name never refers to a path outside of the directory.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use bytes::Bytes;

/// Maximum length of a file name, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// Whether a file name is valid. Names are used in paths and URLs without escaping.
pub(crate) fn is_valid_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    !name.is_empty() && name.len() <= NAME_BYTES_MAX && !name.starts_with('.') && name.bytes().all(plain)
}

/// Reads at most `length_max` bytes of the file `name` in `folder`, from `offset` on. Empty at the end of the file, and
/// `None` if it does not exist.
pub fn read_chunk(folder: &Path, name: &str, offset: u64, length_max: usize) -> io::Result<Option<Bytes>> {
    if !is_valid_name(name) {
        return Ok(None);
    }
    let mut file = match File::open(folder.join(name)) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    file.seek(SeekFrom::Start(offset))?;
    let left = file.metadata()?.len().saturating_sub(offset);
    let mut chunk = Vec::with_capacity(length_max.min(usize::try_from(left).unwrap_or(length_max)));
    file.take(length_max as u64).read_to_end(&mut chunk)?;
    Ok(Some(chunk.into()))
}

/// Durably removes the directories of sent and received snapshots in `folder`, except those for which `is_kept` returns
/// `true`. Other entries are ignored.
pub fn prune(folder: &Path, is_kept: impl Fn(&str) -> bool) -> io::Result<()> {
    let mut has_removed = false;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };
        let is_ours = name
            .strip_suffix(".send")
            .or_else(|| name.strip_suffix(".recv"))
            .is_some_and(|id| id.parse::<crate::SnapshotId>().is_ok());
        if is_ours && !is_kept(name) {
            fs::remove_dir_all(entry.path())?;
            has_removed = true;
        }
    }
    if has_removed {
        stdx::sync_path(folder)?;
    }
    Ok(())
}

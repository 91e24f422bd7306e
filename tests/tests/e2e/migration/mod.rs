//! The swap from etcd: its rehearsal, the conversion of the data directories, and the data afterwards.

mod conversion;
mod conversion_matrix;
mod conversion_members;
mod rehearsal;
mod replay;

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;

const TIMEOUT: Duration = Duration::from_mins(1);

/// Replaces a text in a binary file, wherever it occurs, by one of the same length.
fn replace_bytes(path: &Path, old: &str, new: &str) -> anyhow::Result<()> {
    let mut bytes = fs::read(path)?;
    let offsets: Vec<usize> =
        (0..bytes.len()).filter(|at| bytes[*at..].starts_with(old.as_bytes())).collect();
    ensure!(!offsets.is_empty(), "{old:?} is not in {}", path.display());
    for at in offsets {
        bytes[at..][..old.len()].copy_from_slice(new.as_bytes());
    }
    Ok(fs::write(path, bytes)?)
}

//! The space that a member takes on its volumes, as their file system reports it.

use std::path::{Path, PathBuf};

use anyhow::Result;

#[derive(Clone)]
pub(super) struct SpaceGauge {
    volumes: Vec<PathBuf>,
    /// The used space that is not the member's, such as the journal of the file system.
    foreign_bytes: u64,
}

impl SpaceGauge {
    pub(super) fn on_empty_volumes(volumes: Vec<PathBuf>) -> Result<Self> {
        let gauge = Self { volumes, foreign_bytes: 0 };
        Ok(Self { foreign_bytes: gauge.used_bytes()?, ..gauge })
    }

    /// Runs `fill`, and returns a gauge that leaves out the space that it has taken.
    pub(super) fn ignoring(&self, fill: impl FnOnce() -> Result<()>) -> Result<Self> {
        let before = self.used_bytes()?;
        fill()?;
        let foreign_bytes = self.foreign_bytes + self.used_bytes()?.saturating_sub(before);
        Ok(Self { foreign_bytes, volumes: self.volumes.clone() })
    }

    pub(super) fn used_bytes(&self) -> Result<u64> {
        let used = self.volumes.iter().map(|dir| used_bytes(dir)).sum::<Result<u64>>()?;
        Ok(used.saturating_sub(self.foreign_bytes))
    }

    /// The used space beyond the lengths of all files. The member must be idle.
    pub(super) fn overhead_bytes(&self) -> Result<u64> {
        let lengths = self.volumes.iter().map(|dir| file_lengths(dir)).sum::<Result<u64>>()?;
        Ok(self.used_bytes()?.saturating_sub(lengths))
    }
}

/// The used space of the volume at `dir`, which includes temporary files without a name.
pub(super) fn used_bytes(dir: &Path) -> Result<u64> {
    let space = rustix::fs::statvfs(dir)?;
    Ok((space.f_blocks - space.f_bfree) * space.f_frsize)
}

fn file_lengths(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() { file_lengths(&entry.path())? } else { metadata.len() };
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_include_inner_folders_and_do_not_depend_on_blocks() {
        let dir = tempfile::tempdir().expect("a folder");
        std::fs::create_dir(dir.path().join("inner")).expect("a folder in it");
        std::fs::write(dir.path().join("inner/file"), [7; 10]).expect("a file");
        std::fs::File::create(dir.path().join("sparse")).expect("a file").set_len(1 << 20).expect("a hole");
        assert_eq!(file_lengths(dir.path()).expect("readable"), (1 << 20) + 10);
    }
}

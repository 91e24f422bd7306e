//! Durable changes to files and directories.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Makes the content of a file, or the entries of a directory, durable.
pub fn sync_path(path: impl AsRef<Path>) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Creates `temp` with the permissions `mode`, lets `write` fill it, syncs it, and renames it to `path`. The new name is
/// durable only after [`sync_path`] of the directory. After an error, `path` is unchanged and `temp` may remain.
pub fn write_atomic<T>(
    temp: &Path,
    path: &Path,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<T>,
) -> io::Result<T> {
    // A file left behind by a crash may have other permissions. If it cannot be removed, creating it reports an error.
    drop(fs::remove_file(temp));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(temp)?;
    let written = write(&mut file)?;
    file.sync_all()?;
    fs::rename(temp, path)?;
    Ok(written)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn write_atomic_keeps_old_file_on_error_and_replaces_stale_temp() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let (temp, path) = (dir.path().join("a.tmp"), dir.path().join("a"));
        fs::write(&path, "old")?;
        let fail = |file: &mut File| file.write_all(b"partial").and(Err::<(), _>(io::Error::other("full")));
        assert!(write_atomic(&temp, &path, 0o644, fail).is_err());
        assert_eq!(fs::read(&path)?, b"old");

        write_atomic(&temp, &path, 0o600, |file| file.write_all(b"new"))?;
        assert_eq!(fs::read(&path)?, b"new");
        assert_eq!((fs::metadata(&path)?.permissions().mode() & 0o777, temp.exists()), (0o600, false));
        Ok(())
    }
}

//! The files of a local directory.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Seek as _, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::StoredFile;

/// The size of a single write, in bytes.
const WRITE_BYTES: usize = 1 << 20;

pub(crate) fn create(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

pub(crate) fn list(dir: &Path, start: &str) -> io::Result<Vec<StoredFile>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes().starts_with(start.as_bytes()) {
            // One that cannot be examined is listed, so that reading it names the cause.
            let bytes = fs::metadata(entry.path()).map_or(0, |about| about.len());
            files.push(StoredFile { path: entry.path(), bytes });
        }
    }
    Ok(files)
}

pub(crate) fn file_size(path: &Path) -> io::Result<Option<u64>> {
    let about = fs::metadata(path)?;
    Ok((!about.is_dir()).then_some(about.len()))
}

/// Until the file is complete, its name ends with `.tmp`.
pub(crate) fn write(path: &Path, content: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<u64> {
    let mut draft = path.as_os_str().to_owned();
    draft.push(".tmp");
    let draft = PathBuf::from(draft);
    let written = stdx::write_atomic(&draft, path, 0o600, |file| {
        let mut buffer =
            BufWriter::with_capacity(WRITE_BYTES, SyncingWriter { file, pacer: stdx::WritePacer::default() });
        content(&mut buffer)?;
        buffer.into_inner()?.file.stream_position()
    });
    let bytes = written.inspect_err(|_| drop(fs::remove_file(&draft)))?;
    stdx::sync_path(path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")))?;
    Ok(bytes)
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// A file that is synced regularly while it grows.
struct SyncingWriter<'a> {
    file: &'a mut File,
    pacer: stdx::WritePacer,
}

impl Write for SyncingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = stdx::Appender(self.file).write(bytes)?;
        self.pacer.record_write(taken, || self.file.sync_data())?;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

//! Where backups are kept: a directory, or a prefix in an S3 bucket. Files are written whole, and can be encrypted to
//! `age` recipients. All calls block, and must not be made on the thread of an async runtime.
//!
//! INVARIANT: a file that has its name is complete and durable.
//! INVARIANT: no error and no `Debug` output contains a credential.

mod access;
mod directory;
mod encryption;
mod error;
mod s3;
mod s3_config;
mod s3_download;
mod s3_http;

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use access::Access;
pub use encryption::{is_encrypted, read_stream, write_stream};
pub use error::is_damage;

/// What the name of an encrypted file ends with.
pub const ENCRYPTED_SUFFIX: &str = ".age";

/// A directory or a prefix. Its files are named by paths that begin with its own, also in a bucket.
#[derive(Clone, Debug)]
pub struct Location {
    path: PathBuf,
    bucket: Option<Arc<s3::Bucket>>,
    access: Access,
}

/// A file in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredFile {
    /// Its path.
    pub path: PathBuf,
    /// Its size, as it is stored.
    pub bytes: u64,
}

/// Whether a path is meant as an `s3://` URL. A mistyped one must not become a directory.
pub fn is_url(path: &Path) -> bool {
    path.as_os_str()
        .as_encoded_bytes()
        .trim_ascii_start()
        .get(..3)
        .is_some_and(|start| start.eq_ignore_ascii_case(b"s3:"))
}

impl Location {
    /// A directory, without keys.
    pub fn directory(path: &Path) -> Self {
        Self { path: path.to_owned(), bucket: None, access: Access::default() }
    }

    /// A directory or an `s3://bucket/prefix`. It checks the settings, and sends no request.
    pub fn open(path: &Path, access: &Access) -> io::Result<Self> {
        let bucket = is_url(path).then(|| s3::Bucket::open(path, access)).transpose()?;
        Ok(Self { path: path.to_owned(), bucket: bucket.map(Arc::new), access: access.clone() })
    }

    /// The path with which it was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it is in a bucket.
    pub fn is_bucket(&self) -> bool {
        self.bucket.is_some()
    }

    /// Whether its files are ordinary ones, to which a writer can append, and which it can read again.
    pub fn is_plain_directory(&self) -> bool {
        !self.is_bucket() && !self.access.encrypts()
    }

    /// What the name of a new file should end with.
    pub fn suffix(&self) -> &'static str {
        if self.access.encrypts() { ENCRYPTED_SUFFIX } else { "" }
    }

    /// Creates a missing directory, only for its owner like a data directory.
    pub fn prepare(&self) -> io::Result<()> {
        if self.is_bucket() { Ok(()) } else { directory::create(&self.path) }
    }

    /// The files directly in it whose names begin with `start`, in any order.
    pub fn list(&self, start: &str) -> io::Result<Vec<StoredFile>> {
        match &self.bucket {
            Some(bucket) => bucket.list(&self.path, start),
            None => directory::list(&self.path, start),
        }
    }

    /// Whether it is in a bucket, and has objects at any depth.
    pub fn is_used_prefix(&self) -> io::Result<bool> {
        self.bucket.as_ref().map_or(Ok(false), |bucket| bucket.has_objects_below(&self.path))
    }

    /// The stored size of a file; `None` if there is no such file, as for a directory or a prefix.
    pub fn file_size(&self, path: &Path) -> io::Result<Option<u64>> {
        match &self.bucket {
            Some(bucket) => bucket.object_size(path),
            None => directory::file_size(path),
        }
    }

    /// Stores what `content` writes, which is about `bytes`, and returns the stored size. An object is never replaced: that is
    /// an error of the kind `AlreadyExists`.
    pub fn write(
        &self,
        path: &Path,
        bytes: u64,
        content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<u64> {
        let content = |file: &mut dyn Write| encryption::write_stream(&self.access, file, content);
        match &self.bucket {
            Some(bucket) => bucket.upload(path, bytes, content),
            None => directory::write(path, content),
        }
    }

    /// The content of a file, decrypted if it is encrypted.
    pub fn read(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        match &self.bucket {
            Some(bucket) => read_stream(&self.access, s3_download::Download::start(bucket, path)?),
            None => read_stream(&self.access, std::fs::File::open(path)?),
        }
    }

    /// Deletes files. It is no error if one is gone already.
    pub fn remove(&self, paths: &[PathBuf]) -> io::Result<()> {
        match &self.bucket {
            Some(bucket) => bucket.remove(paths),
            None => paths.iter().try_for_each(|path| directory::remove(path)),
        }
    }
}

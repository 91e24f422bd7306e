//! The values shown by `snapshot status`, computed like in etcdctl.

use bolt::{BoltError, ReadAt, Reader, Row};

use crate::{buckets, revision};

/// The summary of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    /// CRC-32C of the names of all buckets and all their rows.
    pub hash: u32,
    /// The revision of the last change.
    pub revision: u64,
    /// The number of rows in all buckets.
    pub rows: u64,
    /// The size of the database according to its meta page, in bytes.
    pub bytes: u64,
}

/// Reads the whole file and computes its summary.
pub fn digest(file: &Reader<impl ReadAt>) -> Result<Digest, BoltError> {
    let mut digest = Digest { bytes: file.bytes(), ..Digest::default() };
    for name in file.bucket_names()? {
        digest.hash = crc32c::crc32c_append(digest.hash, &name);
        let Some(mut rows) = file.bucket(&name)? else { continue };
        while let Some(Row { key, value, is_bucket }) = rows.next_row()? {
            digest.hash = crc32c::crc32c_append(digest.hash, key);
            if !is_bucket {
                digest.hash = crc32c::crc32c_append(digest.hash, value);
            }
            digest.rows += 1;
            if name == buckets::KEY
                && let Some((stamp, _)) = revision::decode(key)
            {
                digest.revision = stamp.main.unsigned_abs();
            }
        }
    }
    Ok(digest)
}

/// The version of the file's schema. etcd records it since 3.6.
pub fn storage_version(file: &Reader<impl ReadAt>) -> Result<Option<String>, BoltError> {
    let Some(mut rows) = file.bucket(buckets::META)? else { return Ok(None) };
    while let Some(Row { key, value, .. }) = rows.next_row()? {
        if key == buckets::STORAGE_VERSION && !value.is_empty() {
            return Ok(Some(String::from_utf8_lossy(value).into_owned()));
        }
    }
    Ok(None)
}

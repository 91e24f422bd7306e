//! Why a WAL cannot be opened or appended to.

use crate::disk::DiskError;

/// Why a WAL cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Synced data was changed. The member must not start from this WAL.
    #[error("the log is damaged: {why} in {file} at byte {offset}")]
    Damaged {
        /// The file in the WAL's directory.
        file: String,
        /// The start of the first bad record.
        offset: u64,
        /// What is wrong.
        why: &'static str,
    },
    /// The WAL was written by a newer version.
    #[error("the log has format {found}, this version reads up to {supported}: start a newer version")]
    NewerFormat {
        /// The format of the WAL.
        found: u32,
        /// The newest supported format.
        supported: u32,
    },
    /// There are segments, but the file that identifies the WAL is missing.
    #[error("the log directory contains segments, but the file 'meta' that identifies the log is missing")]
    NoIdentity,
}

/// Why an append failed.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// A disk operation failed. The WAL is now unusable: end the process, do not retry.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// An earlier call failed.
    #[error("the log rejects all writes after an earlier failure")]
    Failed,
    /// The entry does not follow the last one. Nothing was written.
    #[error("entry {index} does not follow entry {last} in the log")]
    Gap {
        /// The rejected entry.
        index: u64,
        /// The last entry that it could follow.
        last: u64,
    },
    /// The entry would replace one that was released or is part of a snapshot. Nothing was written.
    #[error("entry {index} is before the log's first entry {first}")]
    Released {
        /// The rejected entry.
        index: u64,
        /// The first entry that can be replaced.
        first: u64,
    },
    /// The batch is larger than 1 GiB. Nothing was written.
    #[error("the batch exceeds the maximum size of a segment")]
    TooLarge,
}

//! The errors, one enum per operation. Errors of a request are separate from errors that end the process.

use backend::{Family, StoreError};

/// The stored history was changed by a disk error, a memory error or a bug.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("damaged history: {what}, family {family}, row {row}")]
pub struct Damage {
    what: &'static str,
    family: &'static str,
    row: String,
}

impl Damage {
    pub(crate) fn new(what: &'static str, family: Family, row: &[u8]) -> Self {
        Self { what, family: family.name(), row: hex::encode(row) }
    }

    pub(crate) fn checksum_mismatch(family: Family, row: &[u8]) -> Self {
        Self::new("the checksum of a record does not match", family, row)
    }

    pub(crate) fn malformed_row(family: Family, row: &[u8]) -> Self {
        Self::new("a row is malformed", family, row)
    }

    pub(crate) fn missing_row(family: Family, row: &[u8]) -> Self {
        Self::new("a row that must exist is missing", family, row)
    }
}

/// The error of any operation that reads rows.
pub(crate) trait RowReadError: From<Damage> + From<StoreError> {}

impl<E: From<Damage> + From<StoreError>> RowReadError for E {}

/// Why a keyspace could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The rows contradict each other or their checksums.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The revision has been compacted.
    #[error("the revision has been compacted")]
    Compacted,
    /// The revision has not been reached.
    #[error("the revision is in the future")]
    FutureRevision,
    /// The response would exceed the limit that the caller has set.
    #[error("the response is too large")]
    TooLarge,
    /// The rows contradict the index or their checksums.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Why a request was rejected. It has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// A put with `ignore_value` or `ignore_lease` for a key that does not exist.
    #[error("the key was not found")]
    KeyNotFound,
    /// A put with a lease that does not exist.
    #[error("the lease was not found")]
    LeaseNotFound,
    /// The revision has been compacted.
    #[error("the revision has been compacted")]
    Compacted,
    /// The revision has not been reached.
    #[error("the revision is in the future")]
    FutureRevision,
}

/// Why a write failed. Everything except a rejected request is fatal: the writer must be dropped without publishing.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The request was rejected, and nothing has changed.
    #[error(transparent)]
    Refused(#[from] RequestError),
    /// The rows contradict the index or their checksums.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<ReadError> for WriteError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Compacted => Self::Refused(RequestError::Compacted),
            ReadError::FutureRevision => Self::Refused(RequestError::FutureRevision),
            ReadError::TooLarge => unreachable!("a writer omits rows instead"),
            ReadError::Damage(damage) => Self::Damage(damage),
            ReadError::Store(error) => Self::Store(error),
        }
    }
}

/// Why a sweep stopped. It can be called again, but damage will be found again.
#[derive(Debug, thiserror::Error)]
pub enum PhysicalCompactionError {
    /// The rows contradict each other or their checksums.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

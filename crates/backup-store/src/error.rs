//! This crate's own errors. Callers get them inside an [`io::Error`] and print only that, so each text includes its cause.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BucketError {
    /// It may be the secret key, so only its number is shown.
    #[error(
        "recipient {0} is not a public key of age, which begins with age1; `age-keygen -y FILE` prints it"
    )]
    InvalidRecipient(usize),
    #[error("it has only separators, and no key")]
    NoRecipient,
    #[error("--identity takes the name of a file, not the key itself")]
    KeyAsPath,
    #[error("cannot use the identity {0}: {1}")]
    UnreadableIdentity(PathBuf, io::Error),
    #[error("cannot use the identity {0}: it must have lines that begin with AGE-SECRET-KEY-")]
    InvalidIdentity(PathBuf),
    #[error("it is encrypted: pass the secret key with --identity FILE")]
    NoIdentity,
    #[error("it is encrypted to another key than those of --identity, or its header is damaged")]
    WrongIdentity,
    #[error("its age header is damaged")]
    DamagedHeader,
    #[error(
        "an S3 location must be like s3://bucket/prefix, without empty or dotted parts, or spaces around them"
    )]
    InvalidUrl,
    #[error(
        "there are no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
         AWS_EC2_METADATA_DISABLED=false for the role of this instance; profiles are not read"
    )]
    NoCredentials,
    #[error("{0} has a space or a special character")]
    InvalidVariable(&'static str),
    #[error("AWS_ENDPOINT_URL must be like https://s3.example.com:9000, without a user or a password")]
    InvalidEndpoint,
    #[error("cannot use AWS_CA_BUNDLE {0}: {cause}", cause = stdx::error_chain(.1.as_ref()))]
    UnusableCaBundle(PathBuf, Box<dyn std::error::Error + Send + Sync>),
    #[error("cannot use AWS_CA_BUNDLE {0}: it has no certificate in PEM")]
    EmptyCaBundle(PathBuf),
    #[error("the answer ({0}) is no listing of S3; check the host and the port in AWS_ENDPOINT_URL")]
    NotAListing(String),
    #[error("{0} is an object, and some stores hide what is below its name: move it to another name")]
    PrefixIsObject(PathBuf),
    #[error("an object with this name exists, and is not replaced")]
    ObjectExists,
    #[error("the object was replaced while it was read")]
    ObjectChanged,
    #[error("{0} must be a duration such as 30s or 2m")]
    InvalidDuration(&'static str),
}

impl From<BucketError> for io::Error {
    fn from(error: BucketError) -> Self {
        let kind = match error {
            BucketError::ObjectExists => io::ErrorKind::AlreadyExists,
            BucketError::WrongIdentity | BucketError::DamagedHeader => io::ErrorKind::InvalidData,
            _ => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

/// Whether a file could not be read because of a fault in that file, so that another one may do.
pub fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    /// The error of a bad sector.
    const EIO: i32 = 5;
    matches!(error.kind(), InvalidData | NotFound | UnexpectedEof) || error.raw_os_error() == Some(EIO)
}

//! The format of a lease in the database, which docs/FORMATS.md describes.

use backend::{CHECKSUM_BYTES, append_checksum, strip_checksum};
use types::v2::Timestamp;
use types::{Index, LeaseId};

use crate::table::LeaseInfo;

/// The prefix of a row's key, before the lease id.
pub(crate) const PREFIX: &[u8] = b"lease/grant/";
/// The first key after all leases.
pub(crate) const END: &[u8] = b"lease/grant0";

/// The size of a row with a deadline.
const BYTES_MAX: usize = 32 + CHECKSUM_BYTES;
/// Flipping the sign bit makes the bytes sort like the signed numbers.
const SIGN: u64 = 1 << 63;

pub(crate) fn key(id: LeaseId) -> Vec<u8> {
    [PREFIX, &(id.0 as u64 ^ SIGN).to_be_bytes()].concat()
}

pub(crate) fn encode(key: &[u8], info: &LeaseInfo) -> Vec<u8> {
    let mut into = Vec::with_capacity(BYTES_MAX);
    into.extend_from_slice(&info.ttl.to_be_bytes());
    into.extend_from_slice(&info.remaining.to_be_bytes());
    into.extend_from_slice(&info.born.0.to_be_bytes());
    if let Some(deadline) = info.deadline {
        into.extend_from_slice(&deadline.0.to_be_bytes());
    }
    append_checksum(key, into)
}

/// Returns `None` if the row is damaged.
pub(crate) fn decode(key: &[u8], row: &[u8]) -> Option<(LeaseId, LeaseInfo)> {
    let id = key.strip_prefix(PREFIX)?.try_into().ok()?;
    let body = strip_checksum(key, row)?;
    let (ttl, remaining, born, deadline) = match body.as_chunks::<8>() {
        ([ttl, remaining, born], []) => (ttl, remaining, born, None),
        ([ttl, remaining, born, deadline], []) => (ttl, remaining, born, Some(deadline)),
        _ => return None,
    };
    let info = LeaseInfo {
        ttl: i64::from_be_bytes(*ttl),
        remaining: i64::from_be_bytes(*remaining),
        born: Index(u64::from_be_bytes(*born)),
        deadline: deadline.map(|at| Timestamp(i64::from_be_bytes(*at))),
    };
    Some((LeaseId((u64::from_be_bytes(id) ^ SIGN) as i64), info))
}

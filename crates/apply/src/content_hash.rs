//! A hash of the stored content: v3 keys with their history, v2 nodes, leases, users, roles and alarms.
//!
//! INVARIANT: members that applied the same entries have the same hash. So it leaves out what differs between them: how
//! far compacted history was removed, how v2 events are grouped into rows, the member list, which initial members take from
//! their flags, and the remaining time of leases, which restored members may have from different checkpoints.

use backend::{Family, ReadSnapshot, Span};
use mvcc::ReadError;

/// `pause` is called after about this many bytes.
pub const HASH_STEP_BYTES: usize = 1 << 20;

/// From this level on, the remaining time of leases is left out.
const IGNORES_LEASE_TIME_LEVEL: u32 = 3;
/// The rows of leases, and where they have the remaining time.
const LEASE_ROWS: &[u8] = b"lease/grant/";
const REMAINING_BYTES: std::ops::Range<usize> = 8..16;

/// Whether a hash covers the remaining time of leases.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseTtlHashing {
    Hashed,
    Ignored,
}

/// Hashes the content of `snapshot`, which must be between two runs of entries. `None` if `pause` returns `false`.
pub fn content_hash(
    snapshot: &ReadSnapshot<'_>,
    pause: &mut dyn FnMut() -> bool,
) -> Result<Option<u32>, ReadError> {
    let level = crate::level::decode_level(snapshot.get(Family::Meta, types::LEVEL_ROW)?.as_deref());
    let lease_time =
        if level < IGNORES_LEASE_TIME_LEVEL { LeaseTtlHashing::Hashed } else { LeaseTtlHashing::Ignored };
    hash_rows(snapshot, lease_time, pause)
}

pub(crate) fn hash_rows(
    snapshot: &ReadSnapshot<'_>,
    lease_time: LeaseTtlHashing,
    pause: &mut dyn FnMut() -> bool,
) -> Result<Option<u32>, ReadError> {
    let Some(mut hash) = mvcc::hash_stored_keyspace(snapshot, HASH_STEP_BYTES, pause)? else {
        return Ok(None);
    };
    let nodes = Span { lower: Some(b"/".to_vec()), upper: None };
    let mut unpaused = 0;
    for (family, span) in [(Family::V2, nodes), (Family::Meta, Span::default())] {
        let mut cursor = snapshot.scan_uncached(family, &span);
        while let Some((key, value)) = cursor.row() {
            if !key.starts_with(b"mvcc/") && !key.starts_with(b"apply/") {
                // These rows end with their own CRC-32C, which would cancel half of the bits of this one.
                let content = &value[..value.len().saturating_sub(4)];
                let parts = match (content.get(..REMAINING_BYTES.start), content.get(REMAINING_BYTES.end..)) {
                    (Some(before), Some(after))
                        if lease_time == LeaseTtlHashing::Ignored && key.starts_with(LEASE_ROWS) =>
                    {
                        [key, before, after]
                    }
                    _ => [key, content, &[]],
                };
                hash = parts.into_iter().fold(hash, crc32c::crc32c_append);
            }
            unpaused += key.len() + value.len();
            if unpaused >= HASH_STEP_BYTES {
                unpaused = 0;
                if !pause() {
                    return Ok(None);
                }
            }
            cursor.step();
        }
        cursor.finish()?;
    }
    Ok(Some(hash))
}

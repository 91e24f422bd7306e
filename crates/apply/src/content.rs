//! A hash of the stored content: v3 keys with their history, v2 nodes, leases, users, roles and alarms.
//!
//! INVARIANT: members that applied the same entries have the same hash. So it leaves out what differs between them: how
//! far compacted history was removed, how v2 events are grouped into rows, and the member list, which founders take from
//! their flags.

use mvcc::ReadError;
use store::{Family, Moment, Span};

/// `pause` is called after about this many bytes.
pub const HASH_STEP_BYTES: usize = 1 << 20;

/// Hashes the content of `moment`, which must be between two runs of entries. `None` if `pause` returns `false`.
pub fn content_hash(moment: &Moment<'_>, pause: &mut dyn FnMut() -> bool) -> Result<Option<u32>, ReadError> {
    let Some(mut hash) = mvcc::hash_stored(moment, HASH_STEP_BYTES, pause)? else { return Ok(None) };
    let nodes = Span { lower: Some(b"/".to_vec()), upper: None };
    let mut unpaused = 0;
    for (family, span) in [(Family::V2, nodes), (Family::Meta, Span::default())] {
        let mut cursor = moment.scan_once(family, &span);
        while let Some((key, value)) = cursor.row() {
            if !key.starts_with(b"mvcc/") && !key.starts_with(b"apply/") {
                // These rows end with their own CRC-32C, which would cancel half of the bits of this one.
                let content = &value[..value.len().saturating_sub(4)];
                hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, key), content);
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

//! Moves the times of a v2 write to the moment at which the leader orders it.
//!
//! A member turns a TTL into an expiry time when it receives the write. The write can then wait for a leader or on a slow link, and
//! that member's clock can differ from the leader's, by which nodes expire. So only the difference between the two times of a command
//! counts. Otherwise a late refresh would bring an old expiry time, and end a lock that its holder has renewed since.

use bytes::Bytes;
use prost::Message as _;
use types::v2::Timestamp;

use crate::record::{CommandRecord, Operation};

/// The first byte of the record of a v2 write: field 5, with a length.
const V2_WRITE_TAG: u8 = (5 << 3) | 2;

/// The encoded command as if it had been received at the time that `now` returns. Any other than a v2 write is not decoded.
pub fn restamp(encoded: Bytes, now: impl FnOnce() -> Timestamp) -> Bytes {
    let Some(mut record) = decode_v2_record(encoded.clone()) else { return encoded };
    let Some(Operation::V2(write)) = &mut record.operation else { return encoded };
    let now = now().0;
    // Huge TTLs wrap around, see `Expiry::from_ttl`.
    write.expires_at = write.expires_at.map(|at| at.wrapping_sub(write.now).wrapping_add(now));
    write.now = now;
    record.encode_length_delimited_to_vec().into()
}

/// `None` unless encoding the record again loses nothing.
fn decode_v2_record(mut encoded: Bytes) -> Option<CommandRecord> {
    let length = prost::decode_length_delimiter(&mut encoded).ok()?;
    if encoded.first() != Some(&V2_WRITE_TAG) || encoded.len() != length {
        return None;
    }
    CommandRecord::decode(encoded).ok().filter(|record| record.encoded_len() == length)
}

#[cfg(test)]
mod tests {
    use types::v2::{Expiry, Path, Write};
    use types::{Author, LeaseId};

    use super::*;
    use crate::Command;

    /// A refresh in v2's own keyspace and one through the bridge, as a member encodes them at `now`.
    fn refreshes(now: Timestamp, ttl: Option<u64>) -> [Bytes; 2] {
        let expiry = ttl.map_or(Expiry::Never, |ttl| Expiry::from_ttl(now, ttl));
        let write = Write::Update { path: Path::clean("/lock"), value: Bytes::new(), expiry, refresh: true };
        let bridged =
            Command::BridgedV2 { prefix: "/v2/".into(), write: write.clone(), now, lease: LeaseId(7) };
        [Command::V2 { write, now }, bridged]
            .map(|command| command.encode_with_weight(&Author::V2(Box::default()), 1 << 20))
    }

    #[test]
    fn v2_write_becomes_the_one_that_the_leader_would_have_encoded() {
        let ordered = Timestamp(1_800_000_000_000_000_000);
        for received in [Timestamp(0), Timestamp(ordered.0 - 9_000_000_000), Timestamp(ordered.0 + 1)] {
            for ttl in [None, Some(1), Some(86_400), Some(u64::MAX / 1000)] {
                let restamped = refreshes(received, ttl).map(|encoded| restamp(encoded, || ordered));
                assert_eq!(restamped, refreshes(ordered, ttl), "{received:?} {ttl:?}");
            }
        }
    }

    #[test]
    fn other_commands_and_unknown_fields_are_kept() {
        let [known, _] = refreshes(Timestamp(5), Some(1));
        // Field 15, with the value 1.
        let mut unknown = [&known[..], &[15 << 3, 1]].concat();
        unknown[0] += 2;
        for encoded in [Command::Compact(3).encode(&Author::Nobody), unknown.into(), Bytes::new()] {
            assert_eq!(restamp(encoded.clone(), || Timestamp(9)), encoded);
        }
    }
}

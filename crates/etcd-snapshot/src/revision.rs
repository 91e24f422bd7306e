//! The keys of etcd's bucket `key`: the main revision, an underscore, the sub revision, and a `t` for deletions.

/// The length without the `t`.
const BYTES: usize = 8 + 1 + 8;
const SEPARATOR: u8 = b'_';
const TOMBSTONE: u8 = b't';

/// A revision as etcd stores it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EtcdRevision {
    pub(crate) main: i64,
    pub(crate) sub: i64,
}

/// Encodes the key of a version.
pub(crate) fn encode(stamp: EtcdRevision, is_tombstone: bool) -> Vec<u8> {
    let mut key = Vec::with_capacity(BYTES + 1);
    encode_into(stamp, is_tombstone, &mut key);
    key
}

/// Like [`encode`]. Replaces the content of `key`.
pub(crate) fn encode_into(stamp: EtcdRevision, is_tombstone: bool, key: &mut Vec<u8>) {
    key.clear();
    key.extend_from_slice(&stamp.main.to_be_bytes());
    key.push(SEPARATOR);
    key.extend_from_slice(&stamp.sub.to_be_bytes());
    if is_tombstone {
        key.push(TOMBSTONE);
    }
}

/// Decodes a key. Also returns whether the version is a deletion.
pub(crate) fn decode(key: &[u8]) -> Option<(EtcdRevision, bool)> {
    let (main, rest) = key.split_first_chunk()?;
    let (line, rest) = rest.split_first()?;
    let (sub, rest) = rest.split_first_chunk()?;
    let is_tombstone = match rest {
        [] => false,
        [TOMBSTONE] => true,
        _ => return None,
    };
    let stamp = EtcdRevision { main: i64::from_be_bytes(*main), sub: i64::from_be_bytes(*sub) };
    (*line == SEPARATOR && stamp.main >= 0 && stamp.sub >= 0).then_some((stamp, is_tombstone))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_key_round_trips_and_malformed_keys_fail() {
        let stamp = EtcdRevision { main: 258, sub: 3 };
        assert_eq!(encode(stamp, false), b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03");
        for is_tombstone in [false, true] {
            let key = encode(stamp, is_tombstone);
            assert_eq!(decode(&key), Some((stamp, is_tombstone)));
            assert_eq!(decode(&key[..key.len() - usize::from(is_tombstone) - 1]), None);
            assert_eq!(decode(&[&key[..], b"x"].concat()), None);
        }
        assert_eq!(decode(&encode(EtcdRevision { main: -1, sub: 0 }, false)), None);
    }
}

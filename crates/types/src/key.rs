//! Keys and key ranges of the v3 keyspace.

use bytes::Bytes;

/// A key: one or more arbitrary bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

impl Key {
    /// Returns `None` for the empty key, which is invalid in requests.
    pub fn new(bytes: Bytes) -> Option<Self> {
        (!bytes.is_empty()).then_some(Self(bytes))
    }

    /// The bytes of the key.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Converts the key into its bytes.
    pub fn into_bytes(self) -> Bytes {
        self.0
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// The end of a key range.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RangeEnd {
    /// The range has a single key.
    Single,
    /// The exclusive end. If it is not greater than the first key, the range is empty, which is not an error.
    Before(Bytes),
    /// The range has no end.
    Unbounded,
}

/// A key range, as described by etcd's `key` and `range_end`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// The first key. Empty only if the range has all keys.
    pub start: Bytes,
    /// The end.
    pub end: RangeEnd,
}

impl KeyRange {
    /// One key.
    pub fn single(key: Key) -> Self {
        Self { start: key.into_bytes(), end: RangeEnd::Single }
    }

    /// Every key.
    pub fn all() -> Self {
        Self { start: Bytes::new(), end: RangeEnd::Unbounded }
    }

    /// Every key that begins with `prefix`.
    pub fn with_prefix(prefix: Bytes) -> Self {
        let mut end = prefix.to_vec();
        while let Some(last) = end.pop() {
            if last < u8::MAX {
                end.push(last + 1);
                return Self { start: prefix, end: RangeEnd::Before(end.into()) };
            }
        }
        Self {
            start: if prefix.is_empty() { Bytes::from_static(b"\0") } else { prefix },
            end: RangeEnd::Unbounded,
        }
    }

    /// Its `range_end` in a request.
    pub fn wire_end(&self) -> &[u8] {
        match &self.end {
            RangeEnd::Single => b"",
            RangeEnd::Before(end) => end,
            RangeEnd::Unbounded => b"\0",
        }
    }

    /// Converts `key` and `range_end` of a request: an empty end means a single key, the end `\0` means no end, and the
    /// key `\0` is the first possible key.
    pub fn from_wire(key: Key, range_end: Bytes) -> Self {
        let end = match range_end.as_ref() {
            [] => RangeEnd::Single,
            [0] => RangeEnd::Unbounded,
            _ => RangeEnd::Before(range_end),
        };
        Self { start: key.into_bytes(), end }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => self.start == key,
            RangeEnd::Before(end) => self.start.as_ref() <= key && key < end.as_ref(),
            RangeEnd::Unbounded => self.start.as_ref() <= key,
        }
    }

    /// The key, if the range is a single key.
    pub fn as_single(&self) -> Option<&Bytes> {
        matches!(self.end, RangeEnd::Single).then_some(&self.start)
    }

    /// Whether the range cannot contain any key.
    pub fn is_empty(&self) -> bool {
        matches!(&self.end, RangeEnd::Before(end) if *end <= self.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range_from_strs(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange::from_wire(
            Key::new(Bytes::from_static(key.as_bytes())).expect("not empty"),
            Bytes::from_static(end.as_bytes()),
        )
    }

    #[test]
    fn from_wire_interprets_range_end_as_etcd_does() {
        assert!(range_from_strs("a", "").contains(b"a") && !range_from_strs("a", "").contains(b"ab"));
        assert!(range_from_strs("a", "c").contains(b"b") && !range_from_strs("a", "c").contains(b"c"));
        assert!(range_from_strs("a", "\0").contains(b"zzz") && !range_from_strs("b", "\0").contains(b"a"));
        assert!(
            range_from_strs("c", "a").is_empty()
                && range_from_strs("c", "c").is_empty()
                && !range_from_strs("c", "").is_empty()
        );
        assert!(Key::new(Bytes::new()).is_none());
    }
}

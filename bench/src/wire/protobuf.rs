//! A minimal protobuf implementation for etcd's requests, and for checking responses.
//!
//! It does not use generated code, because requests consist of known bytes with length prefixes, and because code
//! that checks the server should not share its bugs.

/// Appends a base-128 varint.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value as u8) | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a varint field. Zero is also written, because a oneof must be able to contain it.
pub(crate) fn put_varint_field(out: &mut Vec<u8>, field: u32, value: u64) {
    put_varint(out, u64::from(field) << 3);
    put_varint(out, value);
}

/// Appends a length-delimited field: bytes, a string, or an encoded message.
pub(crate) fn put_bytes_field(out: &mut Vec<u8>, field: u32, value: &[u8]) {
    put_varint(out, (u64::from(field) << 3) | 2);
    put_varint(out, value.len() as u64);
    out.extend_from_slice(value);
}

/// The encoded value of a field.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FieldValue<'a> {
    /// Wire type 0. The fixed-width types 1 and 5 are converted to it.
    Number(u64),
    /// Wire type 2.
    Bytes(&'a [u8]),
}

/// Iterates over the fields of an encoded message, up to the first malformed one.
pub(crate) struct FieldIter<'a>(&'a [u8]);

impl<'a> FieldIter<'a> {
    /// Starts at the first field.
    pub(crate) fn new(message: &'a [u8]) -> Self {
        Self(message)
    }

    fn take_varint(&mut self) -> Option<u64> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let (&byte, rest) = self.0.split_first()?;
            self.0 = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }

    fn take_bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(head)
    }
}

impl<'a> Iterator for FieldIter<'a> {
    type Item = (u32, FieldValue<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let tag = self.take_varint()?;
        let field = u32::try_from(tag >> 3).ok()?;
        let value = match tag & 7 {
            0 => FieldValue::Number(self.take_varint()?),
            1 => FieldValue::Number(u64::from_le_bytes(self.take_bytes(8)?.try_into().ok()?)),
            2 => {
                let len = usize::try_from(self.take_varint()?).ok()?;
                FieldValue::Bytes(self.take_bytes(len)?)
            }
            5 => FieldValue::Number(u64::from(u32::from_le_bytes(self.take_bytes(4)?.try_into().ok()?))),
            _ => return None,
        };
        Some((field, value))
    }
}

/// The last number in `field`; zero if it is missing.
pub(crate) fn varint_field(message: &[u8], field: u32) -> u64 {
    let numbers = FieldIter::new(message).filter_map(|(at, value)| match value {
        FieldValue::Number(number) if at == field => Some(number),
        _ => None,
    });
    numbers.last().unwrap_or(0)
}

/// All length-delimited values in `field`, in order.
pub(crate) fn length_delimited_fields(message: &[u8], field: u32) -> impl Iterator<Item = &[u8]> {
    FieldIter::new(message).filter_map(move |(at, value)| match value {
        FieldValue::Bytes(bytes) if at == field => Some(bytes),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protobuf_fields_round_trip() {
        let mut out = Vec::new();
        put_bytes_field(&mut out, 1, b"key");
        put_varint_field(&mut out, 3, 300);
        put_varint_field(&mut out, 4, u64::MAX);
        assert_eq!(&out[..5], b"\x0a\x03key");
        assert_eq!(&out[5..8], b"\x18\xac\x02");
        assert_eq!(length_delimited_fields(&out, 1).collect::<Vec<_>>(), [b"key"]);
        assert_eq!(varint_field(&out, 3), 300);
        assert_eq!(varint_field(&out, 4), u64::MAX);
        assert_eq!(varint_field(&out, 9), 0);
    }

    #[test]
    fn truncated_message_ends_without_panic() {
        let mut out = Vec::new();
        put_varint_field(&mut out, 1, 7);
        put_bytes_field(&mut out, 2, b"0123456789");
        for len in 0..out.len() {
            assert!(FieldIter::new(&out[..len]).count() <= 1);
        }
        assert_eq!(FieldIter::new(&[0x80; 20]).count(), 0);
    }
}

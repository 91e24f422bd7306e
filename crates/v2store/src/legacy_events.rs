//! The legacy format of events on disk, with one complete row per event. No release writes it, but all of them open
//! such data. The rows are read, and deleted when their events leave the history.

use bytes::Bytes;
use types::v2::{Event, Node, Timestamp};

use crate::event_row::{ACTIONS, DIRECTORY, EXPIRES, VALUE};
use crate::row::Damage;

/// The number of slots; each event reused the slot of the event this many indexes earlier.
const SLOTS: u64 = 1000;

const REFRESH: u8 = 0b01;
const REPLACES: u8 = 0b10;

/// No other event row has a key of this length.
pub(crate) const KEY_BYTES: usize = 3;

/// The key of the row of the event with this index.
pub(crate) fn row_key(index: u64) -> [u8; KEY_BYTES] {
    let slot = (index % SLOTS).to_be_bytes();
    [0, slot[6], slot[7]]
}

/// Decodes a row without its checksum.
pub(crate) fn decode(row: &[u8]) -> Result<Event, Damage> {
    let mut rest = RowReader(row);
    let action = *ACTIONS.get(usize::from(rest.read_u8()?)).ok_or(Damage::Flags)?;
    let flags = rest.read_u8()?;
    if flags & !(REFRESH | REPLACES) != 0 {
        return Err(Damage::Flags);
    }
    let index = rest.read_u64()?;
    let key = std::str::from_utf8(rest.read_length_prefixed()?).map_err(|_| Damage::Key)?.to_owned();
    let node = rest.read_node(&key)?;
    let prev_node = if flags & REPLACES != 0 { Some(rest.read_node(&key)?) } else { None };
    if !rest.0.is_empty() {
        return Err(Damage::Flags);
    }
    Ok(Event { action, node, prev_node, index, refresh: flags & REFRESH != 0 })
}

/// The unread rest of a row.
struct RowReader<'a>(&'a [u8]);

impl<'a> RowReader<'a> {
    fn read_u8(&mut self) -> Result<u8, Damage> {
        let (byte, rest) = self.0.split_first().ok_or(Damage::Short)?;
        self.0 = rest;
        Ok(*byte)
    }

    fn read_u64(&mut self) -> Result<u64, Damage> {
        let (number, rest) = self.0.split_first_chunk::<8>().ok_or(Damage::Short)?;
        self.0 = rest;
        Ok(u64::from_be_bytes(*number))
    }

    fn read_length_prefixed(&mut self) -> Result<&'a [u8], Damage> {
        let (length, rest) = self.0.split_first_chunk::<4>().ok_or(Damage::Short)?;
        let (bytes, rest) =
            rest.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or(Damage::Short)?;
        self.0 = rest;
        Ok(bytes)
    }

    fn read_node(&mut self, key: &str) -> Result<Node, Damage> {
        let flags = self.read_u8()?;
        if flags & !(VALUE | DIRECTORY | EXPIRES) != 0 {
            return Err(Damage::Flags);
        }
        let (created_index, modified_index) = (self.read_u64()?, self.read_u64()?);
        let (mut expiration, mut ttl) = (None, 0);
        if flags & EXPIRES != 0 {
            expiration = Some(Timestamp(self.read_u64()? as i64));
            ttl = self.read_u64()? as i64;
        }
        let value = if flags & VALUE != 0 {
            Some(Bytes::copy_from_slice(self.read_length_prefixed()?))
        } else {
            None
        };
        let (key, dir) = (key.to_owned(), flags & DIRECTORY != 0);
        Ok(Node { key, value, dir, expiration, ttl, nodes: Vec::new(), modified_index, created_index })
    }
}

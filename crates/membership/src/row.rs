//! The rows of members in the database. docs/FORMATS.md describes them byte by byte.

use backend::{CHECKSUM_BYTES, append_checksum, strip_checksum};
use types::{MemberId, MemberRecord};

const LEARNER: u8 = 0b1;
const REMOVED: u8 = 0b10;

/// The content of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MemberRow {
    /// A member.
    Member(MemberRecord),
    /// A member with this id was removed, and the id must not be used again.
    Removed(MemberId),
}

/// Why a row cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The checksum is wrong.
    #[error("the checksum does not match")]
    Checksum,
    /// The row is shorter or longer than its content requires.
    #[error("its length is wrong")]
    Length,
    /// An unknown flag is set.
    #[error("its flags are unknown")]
    Flags,
    /// A name or URL is not UTF-8.
    #[error("its text is not valid UTF-8")]
    Text,
    /// The key is not a member id.
    #[error("its key is not a member id")]
    Key,
}

/// The key of a member's row: its id in big-endian, so that rows are sorted by id.
pub(crate) fn key(id: MemberId) -> [u8; 8] {
    id.0.to_be_bytes()
}

/// Encodes the row of a member.
pub(crate) fn encode(record: &MemberRecord) -> Vec<u8> {
    let mut row = vec![if record.learner { LEARNER } else { 0 }];
    put_string(&mut row, &record.name);
    put_strings(&mut row, &record.peer_urls);
    put_strings(&mut row, &record.client_urls);
    append_checksum(&key(record.id), row)
}

/// Encodes the row that permanently replaces that of a removed member.
pub(crate) fn encode_removed(id: MemberId) -> Vec<u8> {
    append_checksum(&key(id), vec![REMOVED])
}

/// Decodes a row.
pub(crate) fn decode(key: &[u8], row: &[u8]) -> Result<MemberRow, Damage> {
    let damage = if row.len() < CHECKSUM_BYTES { Damage::Length } else { Damage::Checksum };
    let body = strip_checksum(key, row).ok_or(damage)?;
    let id = MemberId(u64::from_be_bytes(key.try_into().map_err(|_| Damage::Key)?));
    let (flags, mut rest) = body.split_first().ok_or(Damage::Length)?;
    if *flags == REMOVED {
        return if rest.is_empty() { Ok(MemberRow::Removed(id)) } else { Err(Damage::Length) };
    }
    if flags & !LEARNER != 0 {
        return Err(Damage::Flags);
    }
    let name = take_string(&mut rest)?;
    let peer_urls = take_strings(&mut rest)?;
    let client_urls = take_strings(&mut rest)?;
    if !rest.is_empty() {
        return Err(Damage::Length);
    }
    let learner = flags & LEARNER != 0;
    Ok(MemberRow::Member(MemberRecord { id, name, peer_urls, client_urls, learner }))
}

fn put_string(row: &mut Vec<u8>, text: &str) {
    row.extend_from_slice(&(text.len() as u32).to_be_bytes());
    row.extend_from_slice(text.as_bytes());
}

fn put_strings(row: &mut Vec<u8>, texts: &[String]) {
    row.extend_from_slice(&(texts.len() as u32).to_be_bytes());
    for text in texts {
        put_string(row, text);
    }
}

fn take_u32(rest: &mut &[u8]) -> Result<u32, Damage> {
    let (number, after) = rest.split_first_chunk::<4>().ok_or(Damage::Length)?;
    *rest = after;
    Ok(u32::from_be_bytes(*number))
}

fn take_string(rest: &mut &[u8]) -> Result<String, Damage> {
    let length = take_u32(rest)? as usize;
    let (text, after) = rest.split_at_checked(length).ok_or(Damage::Length)?;
    *rest = after;
    String::from_utf8(text.to_vec()).map_err(|_| Damage::Text)
}

fn take_strings(rest: &mut &[u8]) -> Result<Vec<String>, Damage> {
    let count = take_u32(rest)?;
    // No memory is reserved for `count`, which may be wrong: each text must exist.
    (0..count).map(|_| take_string(rest)).collect()
}

//! The identity of a WAL: the file `meta`, written once, as the last step of creating a WAL.
//!
//! INVARIANT: if `meta` exists, the first segment exists too.
//! INVARIANT: the size of 48 bytes and the meaning of the first 16 bytes never change in later versions.

use bytes::Buf;

use crate::disk::{Disk, DiskContext};
use crate::error::OpenError;
use crate::preallocate::segment_id;

pub(crate) const META: &str = "meta";
pub(crate) const META_NEW: &str = "meta.new";

const MAGIC: &[u8; 8] = b"KVORUMWL";
/// The format that this version writes, and the newest that it reads.
pub(crate) const FORMAT: u32 = 1;
const META_BYTES: usize = 48;

/// Whether a directory with these files contains a WAL, intact or not. A first start that was interrupted before its WAL
/// was complete leaves none.
pub fn is_initialized(names: &[String]) -> bool {
    let has = |name: &str| names.iter().any(|known| known == name);
    // See `create`: segments without either file have lost their identity.
    has(META) || !has(META_NEW) && names.iter().any(|name| segment_id(name).is_some())
}

/// The owner of the WAL in the directory `path`, if that can be read.
pub fn read_identity(path: &std::path::Path) -> Option<Identity> {
    Identity::decode(&std::fs::read(path.join(META)).ok()?).ok()
}

/// The owner of a WAL. The member compares it at start, because it must not use the WAL of another member or cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster: u64,
    /// The member's id.
    pub member: u64,
    /// Chosen at random when the WAL is created. It is part of every checksum, so that a client cannot construct a
    /// value whose bytes are a valid record.
    pub salt: u64,
}

impl Identity {
    pub(crate) fn encode(&self) -> [u8; META_BYTES] {
        let mut bytes = [0; META_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.cluster.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.member.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.salt.to_le_bytes());
        let sum = crc32c::crc32c(&bytes[..40]);
        bytes[40..44].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, OpenError> {
        let damaged = || OpenError::Damaged { file: META.to_owned(), offset: 0, why: "not a valid identity" };
        let whole = bytes.first_chunk::<META_BYTES>().ok_or_else(damaged)?;
        let (content, mut rest) = whole.split_at(40);
        if !content.starts_with(MAGIC) || rest.get_u32_le() != crc32c::crc32c(content) {
            return Err(damaged());
        }
        let mut fields = &content[MAGIC.len()..];
        let found = fields.get_u32_le();
        if found > FORMAT {
            return Err(OpenError::NewerFormat { found, supported: FORMAT });
        }
        fields.advance(4);
        Ok(Self { cluster: fields.get_u64_le(), member: fields.get_u64_le(), salt: fields.get_u64_le() })
    }

    pub(crate) fn read(disk: &dyn Disk) -> Result<Self, OpenError> {
        let file = disk.open(META).context("open", META)?;
        let mut bytes = vec![0; META_BYTES.min(file.len().context("read", META)? as usize)];
        file.pread(0, &mut bytes).context("read", META)?;
        Self::decode(&bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decode_rejects_any_changed_byte() {
        let identity = Identity { cluster: 1, member: 2, salt: 3 };
        let bytes = identity.encode();
        assert_eq!(Identity::decode(&bytes).expect("just written"), identity);
        for at in 0..44 {
            let mut changed = bytes;
            changed[at] ^= 1;
            assert!(Identity::decode(&changed).is_err(), "byte {at}");
        }
    }

    #[test]
    fn decode_rejects_newer_format() {
        let mut bytes = Identity::default().encode();
        bytes[8] = 2;
        let sum = crc32c::crc32c(&bytes[..40]);
        bytes[40..44].copy_from_slice(&sum.to_le_bytes());
        let error = Identity::decode(&bytes).expect_err("newer than ours");
        assert_eq!(
            error.to_string(),
            "the log has format 2, this version reads up to 1: start a newer version"
        );
    }
}

//! The author of a write that the rules of v2 govern, as a record.

use types::Identity;
use types::v2_access::{Principal, V2Author};

use crate::DecodeError;
use crate::record::V2AuthorRecord;

pub(crate) fn to_record(author: &V2Author) -> V2AuthorRecord {
    let (kind, name, hash_checksum, auth_revision) = match &author.principal {
        Principal::Unverified => (0, "", 0, 0),
        Principal::Guest => (1, "", 0, 0),
        Principal::Certificate(name) => (2, name.as_str(), 0, 0),
        Principal::Password { name, hash_checksum } => (3, name.as_str(), *hash_checksum, 0),
        Principal::Token(identity) => (4, identity.user.as_str(), 0, identity.revision),
    };
    V2AuthorRecord {
        kind,
        name: name.to_owned(),
        hash_checksum,
        auth_revision,
        raw_path: author.raw_path.clone(),
        recursive: author.recursive,
        bridge_prefix: author.bridge_prefix.clone(),
    }
}

pub(crate) fn from_record(record: V2AuthorRecord) -> Result<V2Author, DecodeError> {
    let V2AuthorRecord { kind, name, hash_checksum, auth_revision, raw_path, recursive, bridge_prefix } =
        record;
    let principal = match kind {
        0 => Principal::Unverified,
        1 => Principal::Guest,
        2 => Principal::Certificate(name),
        3 => Principal::Password { name, hash_checksum },
        4 => Principal::Token(Identity { user: name, revision: auth_revision }),
        _ => return Err(DecodeError::Unknown("v2 author")),
    };
    Ok(V2Author { principal, raw_path, recursive, bridge_prefix })
}

//! Matching of rights with keys, and granting and revoking rights.

use types::v2auth::{Rights, V2AuthError};

use crate::list_update::ListUpdate;

/// The rights of the root role, and the initial rights of guests.
pub(crate) fn full_access() -> Rights {
    let everything = || Some(vec!["/*".to_owned()]);
    Rights { read: everything(), write: everything() }
}

/// Whether a pattern matches a key: either the key itself, or a prefix of it with a `*` at the end.
pub(crate) fn matches_key(rights: &Rights, key: &str, write: bool) -> bool {
    read_or_write_patterns(rights, write).iter().any(|pattern| match pattern.strip_suffix('*') {
        Some(beginning) => key.starts_with(beginning),
        None => !pattern.is_empty() && key == pattern,
    })
}

/// Whether a pattern matches a key and everything below it, which requires a `*` at the end.
pub(crate) fn matches_subtree(rights: &Rights, key: &str, write: bool) -> bool {
    let begins = |pattern: &String| pattern.strip_suffix('*').is_some_and(|begin| key.starts_with(begin));
    read_or_write_patterns(rights, write).iter().any(begins)
}

/// Grants rights, and then revokes rights. Fails if a granted one is there already, or if nothing would change. Revoked ones
/// that are missing are ignored.
pub(crate) fn update(
    rights: &mut Rights,
    grant: Option<&Rights>,
    revoke: Option<&Rights>,
) -> Result<(), V2AuthError> {
    if grant.is_none() && revoke.is_none() {
        return Err(V2AuthError::SameRole);
    }
    let check = |list: Option<&[String]>, write| {
        let [grant, revoke] =
            [grant, revoke].map(|given| given.map_or(&[][..], |given| read_or_write_patterns(given, write)));
        ListUpdate::new(list, grant, revoke).map_err(String::clone)
    };
    let read = check(rights.read.as_deref(), false).map_err(V2AuthError::DuplicateRead)?;
    let write = check(rights.write.as_deref(), true).map_err(V2AuthError::DuplicateWrite)?;
    if read.is_empty() && write.is_empty() {
        return Err(V2AuthError::SameRole);
    }
    read.apply(&mut rights.read);
    write.apply(&mut rights.write);
    Ok(())
}

fn read_or_write_patterns(rights: &Rights, write: bool) -> &[String] {
    let list = if write { &rights.write } else { &rights.read };
    list.as_deref().unwrap_or_default()
}

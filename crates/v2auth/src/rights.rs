//! Matching of rights with keys, and granting and revoking rights.

use std::collections::BTreeSet;

use types::v2auth::{Rights, V2AuthError};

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

/// Adds rights. Fails if one of them is already granted.
pub(crate) fn grant(rights: Rights, more: Option<&Rights>) -> Result<Rights, V2AuthError> {
    let Some(more) = more else { return Ok(rights) };
    let add = |list: Option<Vec<String>>, more: &Option<Vec<String>>, twice: fn(String) -> V2AuthError| {
        let mut set: BTreeSet<String> = list.into_iter().flatten().collect();
        for pattern in more.iter().flatten() {
            if !set.insert(pattern.clone()) {
                return Err(twice(pattern.clone()));
            }
        }
        Ok(Some(set.into_iter().collect()))
    };
    Ok(Rights {
        read: add(rights.read, &more.read, V2AuthError::DuplicateRead)?,
        write: add(rights.write, &more.write, V2AuthError::DuplicateWrite)?,
    })
}

/// Removes rights. Missing ones are ignored.
pub(crate) fn revoke(rights: Rights, less: Option<&Rights>) -> Rights {
    let Some(less) = less else { return rights };
    let take = |list: Option<Vec<String>>, less: &Option<Vec<String>>| {
        let mut set: BTreeSet<String> = list.into_iter().flatten().collect();
        set.retain(|pattern| !less.iter().flatten().any(|less| less == pattern));
        Some(set.into_iter().collect())
    };
    Rights { read: take(rights.read, &less.read), write: take(rights.write, &less.write) }
}

fn read_or_write_patterns(rights: &Rights, write: bool) -> &[String] {
    let list = if write { &rights.write } else { &rights.read };
    list.as_deref().unwrap_or_default()
}

//! The nodes of a v2 tree, of a source or of the cluster, in memory.
//!
//! The *name* of a node is its path, with a slash at the end for a directory. So a directory sorts directly before its content, and a
//! prefix of text selects the same keys as in v3.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use types::v2::{PATH_BYTES_MAX, PATH_DEPTH_MAX, Path};

use crate::commands::support::v2_client::V2Node;
use crate::go;

/// The limit for the names and values of one tree.
const TREE_BYTES_MAX: usize = 2 << 30;

/// A file or a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Node {
    /// `None` for a directory.
    pub(super) value: Option<Bytes>,
    /// The end of its own TTL, in nanoseconds since 1970-01-01 UTC.
    pub(super) expiration: Option<i64>,
    /// Only known for the cluster's nodes.
    pub(super) modified_index: u64,
}

/// Nodes by name. The root is not among them, and other directories above a node may be missing too.
#[derive(Debug, Default)]
pub(super) struct Tree {
    nodes: BTreeMap<String, Node>,
    bytes: usize,
}

impl Node {
    /// The name and the content of a node in a response.
    pub(super) fn of_reply(node: V2Node) -> Result<(String, Self), String> {
        if node.key.is_empty() {
            return Err("a v2 node has no key".to_owned());
        }
        if !node.is_dir && node.value.is_none() {
            return Err(format!("the v2 node {} has no value", go::quote(node.key.as_bytes())));
        }
        // A TTL without its end has run for an unknown time.
        let expiration =
            node.expiration.as_deref().map(parse_expiration).transpose()?.or((node.ttl != 0).then_some(0));
        let value = node.value.filter(|_| !node.is_dir).map(Bytes::from);
        Ok((
            node_name(&node.key, node.is_dir),
            Self { value, expiration, modified_index: node.modified_index },
        ))
    }
}

impl Tree {
    /// Adds a node of a source. The error is a description for the user.
    pub(super) fn insert(&mut self, name: String, node: Node) -> Result<(), String> {
        let (path, quoted) =
            (name.strip_suffix('/').filter(|_| node.value.is_none()), || go::quote(name.as_bytes()));
        if !path.or(Some(&name)).is_some_and(is_clean_path) {
            return Err(format!("{} is not a valid path of v2", quoted()));
        }
        if self.nodes.contains_key(&name) {
            return Err(format!("the v2 node {} occurs twice", quoted()));
        }
        let is_directory_too = node.value.is_some() && self.has_names_with(&twin_name(&name));
        if is_directory_too || self.file_in_place_of_directory(&name).is_some() {
            return Err(format!("the path of {} has a part that is both a file and a directory", quoted()));
        }
        self.replace(name, node)
    }

    /// Adds a node that the cluster has listed. Its pages are not one snapshot, so they can contradict each other.
    pub(super) fn replace(&mut self, name: String, node: Node) -> Result<(), String> {
        self.bytes += size_of::<Node>() + name.len() + node.value.as_ref().map_or(0, Bytes::len);
        if self.bytes > TREE_BYTES_MAX {
            let limit = go::format_size(TREE_BYTES_MAX as u64);
            return Err(format!(
                "the v2 nodes need more than {limit} of memory: use --prefix for one part at a time"
            ));
        }
        self.nodes.insert(name, node);
        Ok(())
    }

    pub(super) fn nodes(&self) -> &BTreeMap<String, Node> {
        &self.nodes
    }

    /// Whether any name begins with `prefix`.
    pub(super) fn has_names_with(&self, prefix: &str) -> bool {
        let mut later = self.nodes.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        later.next().is_some_and(|(name, _)| name.starts_with(prefix))
    }

    /// The name of a file whose path `name` needs for a directory.
    pub(super) fn file_in_place_of_directory<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.match_indices('/').map(|(at, _)| &name[..at]).find(|path| self.nodes.contains_key(*path))
    }

    /// When a node with this name ends, by its own TTL or by that of a directory above it.
    pub(super) fn end_of(&self, name: &str) -> Option<i64> {
        ancestors(name).chain([name]).filter_map(|name| self.nodes.get(name)?.expiration).min()
    }

    /// The nodes whose names begin with `prefix`, with `dest` in its place. A directory that is left out passes its TTL on.
    pub(super) fn select(&self, prefix: &str, dest: &str) -> Result<Self, String> {
        let mut selected = Self::default();
        for (name, node) in &self.nodes {
            let Some(rest) = name.strip_prefix(prefix) else { continue };
            let dest_name = [dest, rest].concat();
            if dest_name == "/" && node.value.is_none() {
                continue;
            }
            let is_inherited = selected.end_of(&dest_name) == self.end_of(name);
            let expiration = if is_inherited { node.expiration } else { self.end_of(name) };
            if node.value.is_none() && !dest_name.ends_with('/') {
                // The prefix has ended in a slash, and the new one does not, so its content moves beside it.
                continue;
            }
            selected.insert(dest_name, Node { expiration, ..node.clone() })?;
        }
        Ok(selected)
    }
}

pub(super) fn parse_expiration(time: &str) -> Result<i64, String> {
    restore::parse_time(time).map_err(|reason| format!("the expiration is not valid: {reason}"))
}

pub(super) fn node_name(path: &str, is_directory: bool) -> String {
    if is_directory { format!("{path}/") } else { path.to_owned() }
}

/// The name of a node of the other kind at the same path.
pub(super) fn twin_name(name: &str) -> String {
    name.strip_suffix('/').map_or_else(|| format!("{name}/"), str::to_owned)
}

/// The names of the directories above a node, outermost first, without the root.
pub(super) fn ancestors(name: &str) -> impl DoubleEndedIterator<Item = &str> {
    name.match_indices('/').filter(|(at, _)| *at > 0 && at + 1 < name.len()).map(|(at, _)| &name[..=at])
}

/// The name of the innermost directory that has all names with this prefix.
pub(super) fn directory_of(prefix: &str) -> &str {
    prefix.rfind('/').map_or("/", |slash| &prefix[..=slash])
}

/// Whether text has U+FFFD, which v2's JSON has in place of each byte that is not UTF-8.
pub(super) fn has_replacement(text: &[u8]) -> bool {
    String::from_utf8_lossy(text).contains(char::REPLACEMENT_CHARACTER)
}

/// The last part of a path.
pub(super) fn base_name(name: &str) -> &str {
    name.trim_end_matches('/').rsplit('/').next().unwrap_or_default()
}

/// Whether a node other than the root can have this path in etcd, which has no limits.
pub(super) fn is_clean_path(path: &str) -> bool {
    let clean = Path::clean(path);
    clean.as_str() == path && !clean.is_root()
}

/// Whether the path of this name is longer or deeper than a member allows.
pub(super) fn exceeds_path_limits(name: &str) -> bool {
    let path = name.strip_suffix('/').unwrap_or(name);
    path.len() > PATH_BYTES_MAX || path.matches('/').count() > PATH_DEPTH_MAX
}

/// The index after which a POST has named this node, if it looks like one of a queue.
pub(super) fn queue_index(name: &str) -> Option<u64> {
    Some(base_name(name)).filter(|base| base.len() == 20 && base.starts_with('0'))?.parse().ok()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A tree from words such as `/dir/`, `/file=value`, and `/file=value@9` for a node that expires after 9 seconds.
    pub(in crate::commands::kv::transfer) fn tree(words: &str) -> Result<Tree, String> {
        let mut tree = Tree::default();
        for word in words.split_whitespace() {
            let (word, seconds) = word.split_once('@').unwrap_or((word, ""));
            let (name, value) =
                word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
            let expiration =
                seconds.parse().ok().map(|seconds: i64| seconds * super::super::NANOS_PER_SECOND);
            let value = value.map(|value| value.to_owned().into());
            tree.insert(name.to_owned(), Node { value, expiration, modified_index: 5 })?;
        }
        Ok(tree)
    }

    #[test]
    fn impossible_trees_are_refused() {
        for words in [
            "/a=1 /a=2",
            "/a=1 /a/",
            "/a/ /a=1",
            "/a=1 /a/b/c=1",
            "/a/b/c=1 /a=1",
            "a=1",
            "/a//b=1",
            "/a/../",
            "/",
            "/a/=1",
        ] {
            assert!(tree(words).is_err(), "{words}");
        }
    }

    #[test]
    fn selection_renames_nodes_and_keeps_inherited_ttls() -> Result<(), String> {
        let source = tree("/a/@9 /a/b/ /a/b/c=1 /a/bc=2@5 /x=3")?;
        for (prefix, dest, expected) in [
            ("/", "/", "/a/@9 /a/b/ /a/b/c=1 /a/bc=2@5 /x=3"),
            ("/a/b", "/a/b", "/a/b/@9 /a/b/c=1 /a/bc=2@5"),
            ("/a/b/", "/", "/c=1@9"),
            ("/a/b/", "/new-", "/new-c=1@9"),
        ] {
            assert_eq!(source.select(prefix, dest)?.nodes, tree(expected)?.nodes, "{prefix} to {dest}");
        }
        assert!(source.select("/x", "/").is_err());
        Ok(())
    }
}

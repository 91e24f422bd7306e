//! The mapping between v3 keys and nodes of the v2 tree, as defined for clients in docs/COMPATIBILITY.md.
//!
//! The value of the node `/a/b` is stored in the key `prefix` + `a/b`; the same key with a trailing slash marks a
//! directory. Other keys below the prefix are not visible in v2.

use bytes::Bytes;
use types::v2::{PATH_DEPTH_MAX, Path};
use types::{Key, KeyRange, RangeEnd};

/// The location of the v2 tree in the v3 keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    prefix: Bytes,
}

/// The node that a key belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodePath {
    pub(crate) path: Path,
    /// Whether the key marks a directory.
    pub(crate) marker: bool,
}

impl Layout {
    /// The tree of all keys that begin with `prefix`.
    pub const fn new(prefix: Bytes) -> Self {
        Self { prefix }
    }

    /// The common prefix of all keys in the tree.
    pub fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// The key of a file. The path must not be the root.
    pub fn file_key(&self, path: &Path) -> Bytes {
        self.key_with_suffix(path, b"")
    }

    /// The key that marks a directory. The path must not be the root.
    pub fn dir_marker_key(&self, path: &Path) -> Bytes {
        self.key_with_suffix(path, b"/")
    }

    /// The range of all keys in a directory, including its marker.
    pub fn directory_range(&self, path: &Path) -> KeyRange {
        if path.is_root() {
            return KeyRange { start: self.prefix.clone(), ..KeyRange::with_prefix(self.prefix.clone()) };
        }
        // `0` is the character after the slash.
        KeyRange { start: self.dir_marker_key(path), end: RangeEnd::Before(self.key_with_suffix(path, b"0")) }
    }

    /// The key for the text of a path, or for its beginning. The text is not cleaned.
    pub fn key_of_text(&self, path: &str) -> Bytes {
        [&self.prefix, path.strip_prefix('/').unwrap_or(path).as_bytes()].concat().into()
    }

    /// The range of the single key of a file.
    ///
    /// # Panics
    /// If the path is the root, and the prefix is empty.
    pub fn file_range(&self, path: &Path) -> KeyRange {
        let key = Key::new(self.file_key(path)).expect("the path of a file is not empty");
        KeyRange::single(key)
    }

    /// The node of a key, or `None` if the key is not visible in v2.
    pub(crate) fn parse_key(&self, key: &[u8]) -> Option<NodePath> {
        self.split_key(key).map(|(parts, marker)| NodePath { path: Path::clean(parts), marker })
    }

    /// Like [`Self::parse_key`], without a copy: the path without its first slash, and whether the key marks a directory.
    pub(crate) fn split_key<'k>(&self, key: &'k [u8]) -> Option<(&'k str, bool)> {
        let rest = std::str::from_utf8(key.strip_prefix(self.prefix.as_ref())?).ok()?;
        let (parts, marker) = match rest.strip_suffix('/') {
            Some(parts) => (parts, true),
            None => (rest, false),
        };
        let mut depth = 0;
        for part in parts.as_bytes().split(|byte| *byte == b'/') {
            depth += 1;
            if matches!(part, b"" | b"." | b"..") || depth > PATH_DEPTH_MAX {
                return None;
            }
        }
        Some((parts, marker))
    }

    fn key_with_suffix(&self, path: &Path, end: &[u8]) -> Bytes {
        let path = path.as_str().strip_prefix('/').unwrap_or_default();
        [&self.prefix, path.as_bytes(), end].concat().into()
    }
}

/// The parent of a path that is not the root.
pub(crate) fn parent(path: &Path) -> Path {
    let text = path.as_str();
    Path::clean(text.rfind('/').and_then(|slash| text.get(..slash)).unwrap_or_default())
}

/// The directories above a path, outermost first, without the root and the path itself.
pub(crate) fn ancestors(path: &Path) -> impl Iterator<Item = Path> {
    let text = path.as_str();
    let inner = text.char_indices().skip(1).filter(|(_, char)| *char == '/');
    inner.filter_map(|(at, _)| text.get(..at)).map(Path::clean)
}

/// The first `depth` components of a path.
pub(crate) fn truncate_path(path: &Path, depth: usize) -> Path {
    let mut head = String::new();
    for part in path.components().take(depth) {
        head.push('/');
        head.push_str(part);
    }
    Path::clean(&head)
}

/// The number of components of a path.
pub(crate) fn path_depth(path: &Path) -> usize {
    path.components().count()
}

/// Whether `path` is below `above`.
pub(crate) fn is_descendant(path: &Path, above: &Path) -> bool {
    above.is_root() && !path.is_root()
        || path.as_str().strip_prefix(above.as_str()).is_some_and(|rest| rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_maps_to_file_marker_or_no_node() {
        let layout = Layout::new("/p/".into());
        let check = |key: &[u8], expect: Option<(&str, bool)>| {
            let place = layout.parse_key(key);
            let place = place.as_ref().map(|place| (place.path.as_str(), place.marker));
            assert_eq!(place, expect, "{}", key.escape_ascii());
        };
        check(b"/p/a", Some(("/a", false)));
        check(b"/p/a/b", Some(("/a/b", false)));
        check(b"/p/a/", Some(("/a", true)));
        check("/p/ä b/.c".as_bytes(), Some(("/ä b/.c", false)));
        for odd in
            [&b"/p/"[..], b"/p", b"/q/a", b"/p//a", b"/p/a//", b"/p/a/../b", b"/p/.", b"/p/./", b"/p/\xff"]
        {
            check(odd, None);
        }
        check(format!("/p/{}", vec!["a"; PATH_DEPTH_MAX + 1].join("/")).as_bytes(), None);
        let path = Path::clean("/a/b");
        assert_eq!(
            (layout.file_key(&path).as_ref(), layout.dir_marker_key(&path).as_ref()),
            (&b"/p/a/b"[..], &b"/p/a/b/"[..])
        );
    }

    #[test]
    fn directory_maps_to_a_key_range() {
        let range = |prefix: &'static [u8], path: &str| {
            Layout::new(prefix.into()).directory_range(&Path::clean(path))
        };
        let root = range(b"/p/", "/");
        assert!(
            root.contains(b"/p/a")
                && root.contains(b"/p/\xff")
                && !root.contains(b"/p0")
                && !root.contains(b"/p")
        );
        assert_eq!(range(b"\xff\xff", "/").end, RangeEnd::Unbounded);
        assert_eq!(range(b"a\xff", "/").end, RangeEnd::Before("b".into()));
        let below = range(b"", "/a");
        assert!(
            below.contains(b"a/")
                && below.contains(b"a/b")
                && !below.contains(b"a")
                && !below.contains(b"a0")
        );
    }

    #[test]
    fn path_helpers_return_ancestors_parent_and_depth() {
        let path = Path::clean("/a/b/c");
        let ancestors: Vec<_> = ancestors(&path).map(|path| path.as_str().to_owned()).collect();
        assert_eq!(ancestors, ["/a", "/a/b"]);
        assert_eq!((parent(&path).as_str(), parent(&Path::clean("/a")).as_str()), ("/a/b", "/"));
        assert_eq!((truncate_path(&path, 2).as_str(), path_depth(&path)), ("/a/b", 3));
        assert!(
            is_descendant(&path, &Path::clean("/a"))
                && !is_descendant(&Path::clean("/ab"), &Path::clean("/a"))
        );
    }
}

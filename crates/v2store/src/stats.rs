//! What operators ask about the tree: which directories are large, and which keys have changed lately.
//!
//! INVARIANT: a measurement holds the lock for at most [`STEP_NODES_MAX`] nodes, and copies no value. So writes go on, and
//! the sums are not those of a single index. A node that exists all the time is counted exactly once.

use std::ops::Bound;
use std::sync::Arc;

use types::v2::{Event, Path};
use types::{V2Size, V2Sizes, V2SizesQuery};

use crate::V2Store;
use crate::node::{Content, Node, is_hidden};

const STEP_NODES_MAX: usize = 1024;

impl V2Store {
    /// The largest directories; `None` if their names need more than `bytes_max` of memory.
    pub fn sizes(&self, query: &V2SizesQuery, bytes_max: usize) -> Option<V2Sizes> {
        let mut walk = SizeWalk { store: self, query, sizes: V2Sizes::default(), bytes_left: bytes_max };
        let mut group = V2Size::default();
        walk.add_children(&query.directory, &query.name_prefix, query.depth, &mut group)?;
        if group != V2Size::default() {
            walk.rank(query.prefix(), group)?;
        }
        Some(walk.sizes)
    }

    /// The current index, and the events after index `after` that the history still has, including those that no wait gets.
    pub fn recent_events(&self, after: u64) -> (u64, Vec<Arc<Event>>) {
        let keyspace = self.keyspace.read();
        (keyspace.index(), keyspace.history().events_after(after))
    }
}

struct SizeWalk<'a> {
    store: &'a V2Store,
    query: &'a V2SizesQuery,
    sizes: V2Sizes,
    bytes_left: usize,
}

impl SizeWalk<'_> {
    /// Counts what is below `directory` for `group`, except that `depth` levels of directories get their own groups.
    fn add_children(
        &mut self,
        directory: &Path,
        name_prefix: &str,
        depth: usize,
        group: &mut V2Size,
    ) -> Option<()> {
        let mut after = None;
        while let Some((name, is_directory)) = self.add_files(directory, name_prefix, after.as_deref(), group)
        {
            if is_directory {
                let (path, mut own) = (directory.child(&name), V2Size::default());
                let group = if depth > 0 { &mut own } else { &mut *group };
                for size in [&mut *group, &mut self.sizes.all] {
                    size.directories += 1;
                    size.key_bytes += path.as_str().len() as u64;
                }
                self.add_children(&path, "", depth.saturating_sub(1), group)?;
                // A directory that only leads to other groups would be a row of zeros.
                if depth == 1 || own.keys > 0 {
                    self.rank(String::from(path) + "/", own)?;
                }
            }
            after = Some(name);
        }
        Some(())
    }

    /// One step under the lock. Returns the name at which it has stopped, and whether that is a directory to count.
    fn add_files(
        &mut self,
        directory: &Path,
        name_prefix: &str,
        after: Option<&str>,
        group: &mut V2Size,
    ) -> Option<(String, bool)> {
        let keyspace = self.store.keyspace.read();
        let children = keyspace.find(directory).ok().and_then(Node::children)?;
        let start = after.map_or(Bound::Included(name_prefix), Bound::Excluded);
        let children = children.range::<str, _>((start, Bound::Unbounded));
        let parent_bytes = directory.as_str().trim_end_matches('/').len() + 1;
        for (at, (name, node)) in children.take_while(|(name, _)| name.starts_with(name_prefix)).enumerate() {
            if self.query.includes_hidden || !is_hidden(name) {
                let Content::File(value) = &node.content else { return Some((name.to_string(), true)) };
                for size in [&mut *group, &mut self.sizes.all] {
                    size.keys += 1;
                    size.key_bytes += (parent_bytes + name.len()) as u64;
                    size.value_bytes += value.len() as u64;
                }
            }
            if at + 1 == STEP_NODES_MAX {
                return Some((name.to_string(), false));
            }
        }
        None
    }

    /// Keeps a complete group if it is among the largest.
    fn rank(&mut self, prefix: String, size: V2Size) -> Option<()> {
        let bytes = |size: &V2Size| size.key_bytes + size.value_bytes;
        let (groups, added) = (&mut self.sizes.groups, prefix.len());
        groups.insert(groups.partition_point(|(_, other)| bytes(other) >= bytes(&size)), (prefix, size));
        let removed = if groups.len() > self.query.limit { groups.pop()?.0.len() } else { 0 };
        self.bytes_left = self.bytes_left.saturating_add(removed).checked_sub(added)?;
        Some(())
    }
}

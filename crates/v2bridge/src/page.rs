//! A page of a directory: its names are found in the key index, and only their values are read.
//!
//! The order of names is not quite that of keys. The directory `a` comes before the file `a-1`, but its keys begin with `a/`,
//! and come after it.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use mvcc::ReadError;
use types::v2::{Get, Node as V2Node, Page, Path};

use crate::layout::path_depth;
use crate::read::PublishedKeySource;
use crate::tree::{LookupResult, Node, V2TreeView, successor_key};

/// The first possible name after the hidden ones.
const AFTER_HIDDEN_NAMES: &str = "`";

impl V2TreeView<'_, PublishedKeySource<'_>> {
    /// A page of the visible children of a directory, and whether more follow.
    pub(crate) fn list_page(&self, get: &Get, page: &Page) -> Result<(Vec<V2Node>, bool), ReadError> {
        let names: Vec<String> = if page.is_descending {
            self.last_names(&get.path, page)?.into_iter().rev().collect()
        } else {
            self.first_names(&get.path, page)?.into_iter().collect()
        };
        let has_more = names.len() > page.limit;
        let mut nodes = Vec::with_capacity(names.len());
        for name in names.into_iter().take(page.limit) {
            let path = get.path.child(&name);
            let LookupResult::Node(node) = self.find_node(&path)? else { continue };
            let mut response = self.response_node(&path, &node);
            if get.recursive && matches!(node, Node::Directory(_)) {
                response.nodes = self.list_directory(&path, true, page.includes_hidden)?;
            }
            nodes.push(response);
        }
        Ok((nodes, has_more))
    }

    /// Like [`Self::first_names`], for a descending page. Nodes can be visited only forwards, so this passes all keys of the directory in the index.
    fn last_names(&self, path: &Path, page: &Page) -> Result<BTreeSet<String>, ReadError> {
        let (mut names, depth) = (BTreeSet::new(), path_depth(path));
        let is_listed = |name: &&str| {
            (page.includes_hidden || !name.starts_with('_'))
                && (page.after.is_empty() || *name < page.after.as_str())
        };
        let mut charged = Ok(());
        self.visit_nodes(&self.layout.directory_range(path), true, &mut |place, kv| {
            if let Some(name) = place.path.components().nth(depth).filter(is_listed)
                && !names.contains(name)
            {
                if names.len() <= page.limit {
                    charged = self.source.charge(size_of::<V2Node>() + kv.key.len());
                }
                names.insert(name.to_owned());
                if names.len() - 1 > page.limit {
                    names.pop_first();
                }
            }
            if charged.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        charged.map(|()| names)
    }

    /// The names of the page, and at least one more if there is any.
    fn first_names(&self, path: &Path, page: &Page) -> Result<BTreeSet<String>, ReadError> {
        let (mut range, depth) = (self.layout.directory_range(path), path_depth(path));
        let prefix = range.start.clone();
        let key_of = |name: &str| [&prefix, name.as_bytes()].concat();
        let (mut names, mut last) = (BTreeSet::new(), String::new());
        let mut next_key = Some(successor_key(&key_of(&page.after)));
        while let Some(start) = next_key.take().filter(|_| names.len() <= page.limit) {
            range.start = start;
            let mut charged = Ok(());
            self.visit_nodes(&range, true, &mut |place, kv| {
                let mut below = place.path.components().skip(depth);
                let Some(name) = below.next() else { return ControlFlow::Continue(()) };
                if !page.includes_hidden && name.starts_with('_') {
                    next_key = Some(key_of(AFTER_HIDDEN_NAMES).into());
                    return ControlFlow::Break(());
                }
                if name > page.after.as_str() {
                    charged = self.source.charge(size_of::<V2Node>() + kv.key.len());
                    names.insert(name.to_owned());
                    name.clone_into(&mut last);
                }
                if place.marker || below.next().is_some() {
                    // Skips the rest of a subdirectory: `0` is the character after the slash.
                    next_key = Some(key_of(&format!("{name}0")).into());
                }
                if next_key.is_some() || names.len() > page.limit || charged.is_err() {
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(())
            })?;
            charged?;
        }
        // Only a beginning of the last name can be a smaller name whose keys were not reached.
        for (at, _) in last.match_indices(|char| char < '/') {
            let name = &last[..at];
            if name > page.after.as_str() && self.find_directory(&path.child(name))?.is_some() {
                names.insert(name.to_owned());
            }
        }
        Ok(names)
    }
}

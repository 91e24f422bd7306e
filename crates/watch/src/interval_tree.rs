//! An interval tree of ranges, ordered by their first key. Each node stores the greatest end in its subtree, so a
//! search skips most ranges that do not contain the key.
//!
//! The tree is a treap, balanced by deterministic pseudo-random priorities.

use std::cmp::Ordering;

use types::{KeyRange, RangeEnd};

use crate::arena::Arena;
use crate::index::WatchGroup;

const NONE: u32 = u32::MAX;

struct Node {
    start: Box<[u8]>,
    /// Exclusive; `None` for a range without an end.
    end: Option<Box<[u8]>>,
    members: WatchGroup,
    left: u32,
    right: u32,
    /// The node with the greatest end in this subtree.
    max_end: u32,
    priority: u32,
}

/// The tree; see the module documentation.
pub(crate) struct IntervalTree {
    nodes: Arena<Node>,
    root: u32,
    inserted: u64,
}

impl Default for IntervalTree {
    fn default() -> Self {
        Self { nodes: Arena::default(), root: NONE, inserted: 0 }
    }
}

impl IntervalTree {
    /// Adds a watch. Returns its group and its position there.
    pub(crate) fn insert(&mut self, range: &KeyRange, slot: u32) -> (u32, u32) {
        let end = match &range.end {
            RangeEnd::Before(end) => Some(end.as_ref()),
            RangeEnd::Unbounded | RangeEnd::Single => None,
        };
        if let Some(at) = self.find_exact(&range.start, end) {
            return (at, self.nodes[at as usize].members.push(slot));
        }
        self.inserted += 1;
        let node = Node {
            start: range.start.as_ref().into(),
            end: end.map(Into::into),
            members: WatchGroup::One(slot),
            left: NONE,
            right: NONE,
            max_end: NONE,
            priority: treap_priority(self.inserted),
        };
        let at = self.nodes.insert(node) as u32;
        self.update_max_end(at);
        self.root = self.insert_node(self.root, at);
        (at, 0)
    }

    /// Removes a watch. Returns the watch that was moved to its position, if any.
    pub(crate) fn remove(&mut self, group: u32, group_pos: u32) -> Option<u32> {
        let (is_empty, moved) = self.nodes[group as usize].members.remove(group_pos);
        if is_empty {
            self.root = self.remove_node(self.root, group);
            self.nodes.remove(group as usize);
        }
        moved
    }

    pub(crate) fn key_range_of_group(&self, group: u32) -> KeyRange {
        let node = &self.nodes[group as usize];
        let end = node.end.as_ref().map_or(RangeEnd::Unbounded, |end| RangeEnd::Before(end.clone().into()));
        KeyRange { start: node.start.clone().into(), end }
    }

    pub(crate) fn watchers_of_group(&self, group: u32) -> &[u32] {
        self.nodes[group as usize].members.as_slice()
    }

    /// Calls `visit` for each group whose range contains a key.
    pub(crate) fn find(&self, key: &[u8], visit: &mut dyn FnMut(u32)) {
        self.find_in_subtree(self.root, key, visit);
    }

    // The recursion is as deep as the tree: a small multiple of the logarithm of its size.
    fn find_in_subtree(&self, at: u32, key: &[u8], visit: &mut dyn FnMut(u32)) {
        let Some(node) = self.nodes.get(at as usize) else { return };
        if !self.ends_after_key(node.max_end, key) {
            return;
        }
        self.find_in_subtree(node.left, key, visit);
        if *node.start <= *key {
            if self.ends_after_key(at, key) {
                visit(at);
            }
            self.find_in_subtree(node.right, key, visit);
        }
    }

    /// Whether the range of a node ends after a key.
    fn ends_after_key(&self, at: u32, key: &[u8]) -> bool {
        self.nodes[at as usize].end.as_ref().is_none_or(|end| **end > *key)
    }

    fn find_exact(&self, start: &[u8], end: Option<&[u8]>) -> Option<u32> {
        let mut at = self.root;
        while let Some(node) = self.nodes.get(at as usize) {
            match compare_bounds((start, end), (&node.start, node.end.as_deref())) {
                Ordering::Less => at = node.left,
                Ordering::Greater => at = node.right,
                Ordering::Equal => return Some(at),
            }
        }
        None
    }

    fn compare_nodes(&self, one: u32, other: u32) -> Ordering {
        let (one, other) = (&self.nodes[one as usize], &self.nodes[other as usize]);
        compare_bounds((&one.start, one.end.as_deref()), (&other.start, other.end.as_deref()))
    }

    /// Inserts a node without children into a tree. Returns the new root.
    fn insert_node(&mut self, root: u32, at: u32) -> u32 {
        if root == NONE {
            return at;
        }
        if self.nodes[at as usize].priority > self.nodes[root as usize].priority {
            let (left, right) = self.split(root, at);
            let node = &mut self.nodes[at as usize];
            (node.left, node.right) = (left, right);
            self.update_max_end(at);
            return at;
        }
        if self.compare_nodes(at, root) == Ordering::Less {
            let left = self.insert_node(self.nodes[root as usize].left, at);
            self.nodes[root as usize].left = left;
        } else {
            let right = self.insert_node(self.nodes[root as usize].right, at);
            self.nodes[root as usize].right = right;
        }
        self.update_max_end(root);
        root
    }

    /// Removes a node from a tree. Returns the new root.
    fn remove_node(&mut self, root: u32, at: u32) -> u32 {
        if root == at {
            let Node { left, right, .. } = self.nodes[at as usize];
            return self.join(left, right);
        }
        if self.compare_nodes(at, root) == Ordering::Less {
            let left = self.remove_node(self.nodes[root as usize].left, at);
            self.nodes[root as usize].left = left;
        } else {
            let right = self.remove_node(self.nodes[root as usize].right, at);
            self.nodes[root as usize].right = right;
        }
        self.update_max_end(root);
        root
    }

    /// Splits a tree into the nodes before `at` and the nodes after it.
    fn split(&mut self, root: u32, at: u32) -> (u32, u32) {
        if root == NONE {
            return (NONE, NONE);
        }
        if self.compare_nodes(root, at) == Ordering::Less {
            let (middle, right) = self.split(self.nodes[root as usize].right, at);
            self.nodes[root as usize].right = middle;
            self.update_max_end(root);
            (root, right)
        } else {
            let (left, middle) = self.split(self.nodes[root as usize].left, at);
            self.nodes[root as usize].left = middle;
            self.update_max_end(root);
            (left, root)
        }
    }

    /// Joins two trees; all nodes of `left` are before those of `right`.
    fn join(&mut self, left: u32, right: u32) -> u32 {
        if left == NONE || right == NONE {
            return left.min(right);
        }
        if self.nodes[left as usize].priority > self.nodes[right as usize].priority {
            let joined = self.join(self.nodes[left as usize].right, right);
            self.nodes[left as usize].right = joined;
            self.update_max_end(left);
            left
        } else {
            let joined = self.join(left, self.nodes[right as usize].left);
            self.nodes[right as usize].left = joined;
            self.update_max_end(right);
            right
        }
    }

    /// Updates the greatest end in the subtree of a node.
    fn update_max_end(&mut self, at: u32) {
        let Node { left, right, .. } = self.nodes[at as usize];
        let mut furthest = at;
        for child in [left, right] {
            if let Some(node) = self.nodes.get(child as usize) {
                let (best, other) =
                    (&self.nodes[furthest as usize].end, &self.nodes[node.max_end as usize].end);
                if compare_ends(other.as_deref(), best.as_deref()) == Ordering::Greater {
                    furthest = node.max_end;
                }
            }
        }
        self.nodes[at as usize].max_end = furthest;
    }
}

type KeyBounds<'a> = (&'a [u8], Option<&'a [u8]>);

fn compare_bounds(one: KeyBounds<'_>, other: KeyBounds<'_>) -> Ordering {
    one.0.cmp(other.0).then_with(|| compare_ends(one.1, other.1))
}

/// `None` means no end, which is the greatest.
fn compare_ends(one: Option<&[u8]>, other: Option<&[u8]>) -> Ordering {
    match (one, other) {
        (Some(one), Some(other)) => one.cmp(other),
        (one, other) => one.is_none().cmp(&other.is_none()),
    }
}

/// A pseudo-random number derived from `number`.
fn treap_priority(number: u64) -> u32 {
    let mut mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    (mixed >> 32) as u32
}

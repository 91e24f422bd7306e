//! A node of the index, with splitting and merging.

use std::ops::{ControlFlow, Range};

use super::leaf::Leaf;
use super::summary::Summary;
use crate::row::KeyMeta;

/// An inner node with more children than this is split.
const CHILDREN_MAX: usize = 64;
/// An inner node with fewer children than this is merged with a neighbour if possible.
const CHILDREN_MIN: usize = 16;

pub(super) enum Node {
    Leaf(Leaf),
    Inner(Box<InnerNode>),
}

/// Children in key order.
#[derive(Default)]
pub(super) struct InnerNode {
    children: Vec<Node>,
    /// One for each child.
    summaries: Vec<Summary>,
    /// The separators between adjacent children, one less than there are children.
    separators: Vec<Box<[u8]>>,
}

/// The state of [`Node::count_created_by`].
pub(super) struct Tally {
    pub(super) keys: u64,
    /// The number of leaves whose entries may still be examined.
    pub(super) leaves_left: usize,
}

/// The new right neighbour of a node that was split, for the parent.
pub(super) struct NodeSplit {
    separator: Box<[u8]>,
    right: Node,
}

impl Node {
    #[cfg(test)]
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.memory_bytes(),
            Self::Inner(inner) => inner.memory_bytes(),
        }
    }

    /// Appends all non-empty leaves to `leaves`.
    pub(super) fn into_leaves(self, leaves: &mut Vec<Leaf>) {
        match self {
            Self::Leaf(leaf) if leaf.len() == 0 => {}
            Self::Leaf(leaf) => leaves.push(leaf),
            Self::Inner(inner) => inner.children.into_iter().for_each(|child| child.into_leaves(leaves)),
        }
    }

    /// Builds a tree from non-empty leaves in key order.
    pub(super) fn from_leaves(leaves: Vec<Leaf>) -> Self {
        let mut dividers = Vec::with_capacity(leaves.len());
        dividers.push(Box::default());
        for pair in leaves.windows(2) {
            dividers.push(shortest_separator(pair[0].key(pair[0].len() - 1), pair[1].key(0)));
        }
        let mut level: Vec<(Box<[u8]>, Self)> =
            dividers.into_iter().zip(leaves.into_iter().map(Self::Leaf)).collect();
        while level.len() > 1 {
            // Distribute the children evenly, so that no node has a single child.
            let nodes = level.len().div_ceil(CHILDREN_MAX);
            let mut rest = level.into_iter();
            level = (0..nodes)
                .map(|at| {
                    let share = rest.len().div_ceil(nodes - at);
                    inner_node_from_children(rest.by_ref().take(share))
                })
                .collect();
        }
        level.pop().map_or_else(|| Self::Leaf(Leaf::default()), |(_, node)| node)
    }

    pub(super) fn find_leaf(&self, key: &[u8]) -> &Leaf {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => return leaf,
                Self::Inner(inner) => node = &inner.children[inner.child_index(key)],
            }
        }
    }

    /// Returns whether the key is new. `last` means that there are no keys after this node. Keys that are appended in
    /// order then leave full nodes behind instead of half-full ones.
    pub(super) fn insert(&mut self, key: &[u8], meta: &KeyMeta, last: bool) -> (bool, Option<NodeSplit>) {
        match self {
            Self::Leaf(leaf) => match if last { leaf.find_from_end(key) } else { leaf.find(key) } {
                Ok(at) => {
                    leaf.replace(at, key, meta);
                    (false, None)
                }
                Err(at) => {
                    leaf.insert(at, key, meta);
                    let append = last && at + 1 == leaf.len();
                    (true, leaf.is_too_large().then(|| split_leaf(leaf, append)))
                }
            },
            Self::Inner(inner) => inner.insert(key, meta, last),
        }
    }

    /// Returns whether the key existed.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        match self {
            Self::Leaf(leaf) => {
                let found = leaf.find(key);
                if let Ok(at) = found {
                    leaf.remove(at);
                }
                found.is_ok()
            }
            Self::Inner(inner) => inner.remove(key),
        }
    }

    /// Adds a level above a root that was split.
    pub(super) fn grow_root(&mut self, split: NodeSplit) {
        let left = std::mem::replace(self, Self::Leaf(Leaf::default()));
        let summaries = vec![left.summary(), split.right.summary()];
        let inner =
            InnerNode { children: vec![left, split.right], summaries, separators: vec![split.separator] };
        *self = Self::Inner(Box::new(inner));
    }

    /// Removes levels with a single child.
    pub(super) fn collapse_root(&mut self, count: u64) {
        if count == 0 {
            *self = Self::Leaf(Leaf::default());
        }
        while let Self::Inner(inner) = self
            && inner.children.len() == 1
            && let Some(child) = inner.children.pop()
        {
            *self = child;
        }
    }

    pub(super) fn rank(&self, key: &[u8]) -> u64 {
        let mut below = 0;
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => return below + leaf.lower_bound(key) as u64,
                Self::Inner(inner) => {
                    let at = inner.child_index(key);
                    below += inner.summaries[..at].iter().map(|summary| summary.count).sum::<u64>();
                    node = &inner.children[at];
                }
            }
        }
    }

    pub(super) fn select(&self, mut rank: u64) -> Option<(&[u8], KeyMeta)> {
        match self {
            Self::Leaf(leaf) => (rank < leaf.len() as u64).then(|| leaf.entry(rank as usize)),
            Self::Inner(inner) => {
                for (child, summary) in inner.children.iter().zip(&inner.summaries) {
                    let Some(later) = rank.checked_sub(summary.count) else { return child.select(rank) };
                    rank = later;
                }
                None
            }
        }
    }

    /// Adds the keys with these `ranks` that were created up to `created_max` to `tally`. `first` is the rank of this node's first
    /// key. Breaks with the first rank that is left when `tally` allows no further leaf.
    pub(super) fn count_created_by(
        &self,
        first: u64,
        ranks: &Range<u64>,
        created_max: u64,
        tally: &mut Tally,
    ) -> ControlFlow<u64> {
        let overlap = |first: u64, count: u64| ranks.start.max(first)..ranks.end.min(first + count);
        match self {
            Self::Leaf(leaf) => {
                let wanted = overlap(first, leaf.len() as u64);
                let Some(left) = tally.leaves_left.checked_sub(1) else {
                    return ControlFlow::Break(wanted.start);
                };
                tally.leaves_left = left;
                let created = wanted.map(|rank| leaf.entry((rank - first) as usize).1.first_revision());
                tally.keys += created.filter(|create| *create <= created_max).count() as u64;
            }
            Self::Inner(inner) => {
                let mut first = first;
                for (child, summary) in inner.children.iter().zip(&inner.summaries) {
                    let wanted = overlap(first, summary.count);
                    if !wanted.is_empty() && summary.created_min <= created_max {
                        if summary.created_max <= created_max {
                            tally.keys += wanted.end - wanted.start;
                        } else {
                            child.count_created_by(first, ranks, created_max, tally)?;
                        }
                    }
                    first += summary.count;
                }
            }
        }
        ControlFlow::Continue(())
    }

    /// Skips the children whose keys were all created after `created_max`.
    pub(super) fn ascend(
        &self,
        from: Option<&[u8]>,
        created_max: u64,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match self {
            Self::Leaf(leaf) => {
                for at in from.map_or(0, |from| leaf.lower_bound(from))..leaf.len() {
                    let (key, meta) = leaf.entry(at);
                    visit(key, meta)?;
                }
            }
            Self::Inner(inner) => {
                let first = from.map_or(0, |from| inner.child_index(from));
                let mut from = from;
                for (child, summary) in inner.children.iter().zip(&inner.summaries).skip(first) {
                    let from = from.take();
                    if summary.created_min <= created_max {
                        child.ascend(from, created_max, visit)?;
                    }
                }
            }
        }
        ControlFlow::Continue(())
    }

    /// Skips the same children as [`Self::ascend`].
    pub(super) fn descend(
        &self,
        before: Option<&[u8]>,
        created_max: u64,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match self {
            Self::Leaf(leaf) => {
                for at in (0..before.map_or(leaf.len(), |before| leaf.lower_bound(before))).rev() {
                    let (key, meta) = leaf.entry(at);
                    visit(key, meta)?;
                }
            }
            Self::Inner(inner) => {
                let last = before.map_or(inner.children.len() - 1, |before| inner.child_index(before));
                let mut before = before;
                for (child, summary) in inner.children[..=last].iter().zip(&inner.summaries).rev() {
                    let before = before.take();
                    if summary.created_min <= created_max {
                        child.descend(before, created_max, visit)?;
                    }
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn summary(&self) -> Summary {
        match self {
            Self::Leaf(leaf) => (0..leaf.len())
                .map(|at| Summary::of_key(leaf.entry(at).1.first_revision()))
                .fold(Summary::EMPTY, Summary::merge),
            Self::Inner(inner) => inner.summaries.iter().copied().fold(Summary::EMPTY, Summary::merge),
        }
    }

    fn is_underfull(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.is_underfull(),
            Self::Inner(inner) => inner.children.len() < CHILDREN_MIN,
        }
    }

    fn can_merge(&self, right: &Self) -> bool {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => left.can_merge(right),
            (Self::Inner(left), Self::Inner(right)) => {
                left.children.len() + right.children.len() <= CHILDREN_MAX * 3 / 4
            }
            // All leaves have the same depth.
            _ => false,
        }
    }

    /// Appends the right neighbour, which `separator` separates from this node.
    fn merge(&mut self, separator: Box<[u8]>, right: Self) {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => left.append(&right),
            (Self::Inner(left), Self::Inner(right)) => {
                left.separators.push(separator);
                left.separators.extend(right.separators);
                left.summaries.extend(right.summaries);
                left.children.extend(right.children);
            }
            _ => debug_assert!(false, "all leaves have the same depth"),
        }
    }

    #[cfg(test)]
    pub(super) fn assert_invariants(&self) -> u64 {
        let Self::Inner(inner) = self else { return self.summary().count };
        assert_eq!(inner.children.len(), inner.summaries.len());
        assert_eq!(inner.children.len(), inner.separators.len() + 1);
        assert!(inner.children.len() <= CHILDREN_MAX);
        for (child, summary) in inner.children.iter().zip(&inner.summaries) {
            assert_eq!(child.assert_invariants(), summary.count);
            assert!(summary.count > 0, "an empty child was not removed");
            let below = child.summary();
            assert!(summary.created_min <= below.created_min && below.created_max <= summary.created_max);
        }
        self.summary().count
    }
}

impl InnerNode {
    fn child_index(&self, key: &[u8]) -> usize {
        self.separators.partition_point(|separator| separator.as_ref() <= key)
    }

    fn insert(&mut self, key: &[u8], meta: &KeyMeta, last: bool) -> (bool, Option<NodeSplit>) {
        // Keys that are inserted in order, as at start, do not need a search.
        let append = last && self.separators.last().is_some_and(|separator| **separator <= *key);
        let at = if append { self.children.len() - 1 } else { self.child_index(key) };
        let last = last && at + 1 == self.children.len();
        let (new, split) = self.children[at].insert(key, meta, last);
        let added = Summary { count: u64::from(new), ..Summary::of_key(meta.first_revision()) };
        self.summaries[at] = self.summaries[at].merge(added);
        let Some(NodeSplit { separator, right }) = split else { return (new, None) };
        let moved = right.summary();
        // After an append, nearly all keys have stayed, and their bounds with them.
        if moved.count == 1 {
            self.summaries[at].count -= 1;
        } else {
            self.summaries[at] = self.children[at].summary();
        }
        self.children.insert(at + 1, right);
        self.summaries.insert(at + 1, moved);
        self.separators.insert(at, separator);
        (new, (self.children.len() > CHILDREN_MAX).then(|| self.split(last)))
    }

    fn split(&mut self, append: bool) -> NodeSplit {
        let at = if append { CHILDREN_MAX - 1 } else { self.children.len() / 2 };
        let right = Self {
            children: self.children.split_off(at),
            summaries: self.summaries.split_off(at),
            separators: self.separators.split_off(at),
        };
        let separator = self.separators.pop().expect("a node that is split has at least two children");
        NodeSplit { separator, right: Node::Inner(Box::new(right)) }
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let at = self.child_index(key);
        if !self.children[at].remove(key) {
            return false;
        }
        self.summaries[at].count -= 1;
        if self.summaries[at].count == 0 {
            self.drop_child(at);
        } else if self.children[at].is_underfull() && !self.merge_with_next(at) && at > 0 {
            self.merge_with_next(at - 1);
        }
        true
    }

    fn drop_child(&mut self, at: usize) {
        self.children.remove(at);
        self.summaries.remove(at);
        if !self.separators.is_empty() {
            self.separators.remove(at.saturating_sub(1));
        }
    }

    fn merge_with_next(&mut self, at: usize) -> bool {
        let fits = match self.children.get(at..) {
            Some([left, right, ..]) => left.can_merge(right),
            _ => false,
        };
        if fits {
            let right = self.children.remove(at + 1);
            let separator = self.separators.remove(at);
            self.summaries[at] = self.summaries[at].merge(self.summaries.remove(at + 1));
            self.children[at].merge(separator, right);
        }
        fits
    }

    #[cfg(test)]
    fn memory_bytes(&self) -> usize {
        let own = self.children.capacity() * size_of::<Node>()
            + self.summaries.capacity() * size_of::<Summary>()
            + self.separators.capacity() * size_of::<Box<[u8]>>();
        let separators: usize = self.separators.iter().map(|separator| separator.len()).sum();
        let children: usize = self.children.iter().map(Node::memory_bytes).sum();
        size_of::<Self>() + own + separators + children
    }
}

/// Builds a node from children with their left separators. The first separator becomes that of the node itself.
fn inner_node_from_children(children: impl Iterator<Item = (Box<[u8]>, Node)>) -> (Box<[u8]>, Node) {
    let (mut divider, mut inner) = (None, InnerNode::default());
    for (separator, child) in children {
        match divider {
            None => divider = Some(separator),
            Some(_) => inner.separators.push(separator),
        }
        inner.summaries.push(child.summary());
        inner.children.push(child);
    }
    (divider.unwrap_or_default(), Node::Inner(Box::new(inner)))
}

fn split_leaf(leaf: &mut Leaf, append: bool) -> NodeSplit {
    let at = if append { leaf.len() - 1 } else { leaf.len() / 2 };
    let right = leaf.split_off(at);
    let separator = shortest_separator(leaf.key(at - 1), right.key(0));
    NodeSplit { separator, right: Node::Leaf(right) }
}

/// The shortest key that is greater than `left` and not greater than `right`.
fn shortest_separator(left: &[u8], right: &[u8]) -> Box<[u8]> {
    let common = left.iter().zip(right).take_while(|(left, right)| left == right).count();
    right.get(..=common).unwrap_or(right).into()
}

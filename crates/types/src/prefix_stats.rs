//! The sizes of keys, grouped by prefix. A member computes them page by page, and a client adds up the pages.
//!
//! INVARIANT: the keys of a group are neighbours. So only the first and the last group of a page can continue in another.

use std::cmp::Reverse;

use bytes::Bytes;

use crate::Revision;

/// The request for one page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrefixStatsQuery {
    /// Only keys that begin with this are counted.
    pub prefix: Bytes,
    /// What separates the parts of a key. Must not be empty.
    pub separator: Bytes,
    /// The name of a group has this many parts after the prefix.
    pub depth: usize,
    /// How many of the largest groups are wanted; 0 means all.
    pub limit: usize,
    /// The revision whose versions count as live; by default the current one.
    pub at: Option<Revision>,
    /// That of the previous page; empty for the first.
    pub continuation: Bytes,
}

impl PrefixStatsQuery {
    /// The length of the prefix that `key` shares with its group; `None` if it has too few parts, and stands alone.
    fn group_length(&self, key: &[u8]) -> Option<usize> {
        let separator = self.separator.as_ref();
        (0..self.depth).try_fold(self.prefix.len(), |end, _| {
            // A separator at the start of a part belongs to that part.
            let start = end + if key.get(end..)?.starts_with(separator) { separator.len() } else { 0 };
            Some(start + memchr::memmem::find(key.get(start..)?, separator)? + separator.len())
        })
    }
}

/// The sums for some keys. Bytes are counted before compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyStats {
    /// The number of live keys.
    pub keys: u64,
    /// The bytes of their names.
    pub key_bytes: u64,
    /// The bytes of their values.
    pub value_bytes: u64,
    /// The sum of their versions, that is, the writes since their creation.
    pub versions: u64,
    /// How many of them have a lease.
    pub leased: u64,
    /// The revision of the last change to one of them.
    pub newest_revision: u64,
    /// The bytes of the keys and values of all other stored versions, including those of deleted keys.
    pub history_bytes: u64,
}

impl KeyStats {
    /// Those of one live key.
    pub fn of_key(key: &[u8], value: &[u8], version: u64, is_leased: bool, modified: Revision) -> Self {
        Self {
            keys: 1,
            key_bytes: key.len() as u64,
            value_bytes: value.len() as u64,
            versions: version,
            leased: is_leased.into(),
            newest_revision: modified.0,
            history_bytes: 0,
        }
    }

    /// Adds those of other keys.
    pub fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.key_bytes += other.key_bytes;
        self.value_bytes += other.value_bytes;
        self.versions += other.versions;
        self.leased += other.leased;
        self.newest_revision = self.newest_revision.max(other.newest_revision);
        self.history_bytes += other.history_bytes;
    }

    /// Live data and history together.
    pub fn total_bytes(&self) -> u64 {
        self.key_bytes + self.value_bytes + self.history_bytes
    }
}

/// All keys with a common prefix, or a single key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyGroup {
    /// The prefix or the key.
    pub name: Bytes,
    /// Whether it is a single key.
    pub is_key: bool,
    /// Its sums.
    pub stats: KeyStats,
}

/// Collects groups in key order. With a limit, it keeps the largest ones, the first and the last, and sums up the others.
#[derive(Clone, Debug, Default)]
pub struct KeyGroups {
    limit: usize,
    groups: Vec<KeyGroup>,
    name_bytes: usize,
    omitted: KeyStats,
}

impl KeyGroups {
    /// No groups yet. The limit 0 keeps all.
    pub fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Counts `stats` for the group of `key`.
    pub fn add_key(&mut self, query: &PrefixStatsQuery, key: &[u8], stats: &KeyStats) {
        let prefix = query.group_length(key).and_then(|length| key.get(..length));
        self.add_group(prefix.unwrap_or(key), prefix.is_none(), stats);
    }

    /// Counts `stats` for the last group if that has this name, and otherwise for a new one.
    pub fn add_group(&mut self, name: &[u8], is_key: bool, stats: &KeyStats) {
        if let Some(last) = self.groups.last_mut().filter(|last| last.name == name) {
            return last.stats.add(stats);
        }
        self.name_bytes += name.len();
        self.groups.push(KeyGroup { name: Bytes::copy_from_slice(name), is_key, stats: *stats });
        if self.groups.len() / 2 > self.limit.saturating_add(2) {
            self.omit_smallest();
        }
    }

    /// Counts `stats` for no group.
    pub fn add_omitted(&mut self, stats: &KeyStats) {
        self.omitted.add(stats);
    }

    /// The memory that the groups need, roughly.
    pub fn memory_bytes(&self) -> usize {
        self.name_bytes + self.groups.len() * size_of::<KeyGroup>()
    }

    /// The groups in key order, and the sums of those that were left out.
    pub fn finish(mut self) -> (Vec<KeyGroup>, KeyStats) {
        self.omit_smallest();
        (self.groups, self.omitted)
    }

    fn omit_smallest(&mut self) {
        let last = self.groups.len().saturating_sub(1);
        let inner = self.groups.get_mut(1..last).filter(|inner| (1..inner.len()).contains(&self.limit));
        let Some(inner) = inner else { return };
        inner.sort_by_key(|group| Reverse(group.stats.total_bytes()));
        for group in self.groups.drain(1 + self.limit..last) {
            self.name_bytes -= group.name.len();
            self.omitted.add(&group.stats);
        }
        self.groups.sort_by(|one, other| one.name.cmp(&other.name));
    }
}

/// One page.
#[derive(Clone, Debug, Default)]
pub struct PrefixStatsPage {
    /// The revision whose versions count as live.
    pub at: Revision,
    /// Its groups.
    pub groups: KeyGroups,
    /// Where the next page begins; empty after the last.
    pub continuation: Bytes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_prefix_and_depth() {
        for (prefix, depth, key, group) in [
            ("", 1, "/registry/pods/a", Some("/registry/")),
            ("", 2, "/registry/pods/a", Some("/registry/pods/")),
            ("", 1, "a/b", Some("a/")),
            ("", 1, "alone", None),
            ("", 1, "/", None),
            ("", 0, "a/b", Some("")),
            ("/registry/", 1, "/registry/pods/a", Some("/registry/pods/")),
            ("/registry", 1, "/registry/pods/a", Some("/registry/pods/")),
            ("/registry/pods/a", 1, "/registry/pods/a", None),
            ("", usize::MAX, "a/b/", None),
        ] {
            let query = PrefixStatsQuery {
                prefix: prefix.into(),
                separator: "/".into(),
                depth,
                ..Default::default()
            };
            assert_eq!(query.group_length(key.as_bytes()), group.map(str::len), "{prefix} {depth} {key}");
        }
    }

    #[test]
    fn limit_keeps_the_largest_groups_and_both_ends() {
        let mut groups = KeyGroups::new(2);
        for number in 0..100_u8 {
            let history_bytes = if matches!(number, 30 | 60) { 1_000 } else { 1 };
            groups.add_group(&[number], true, &KeyStats { history_bytes, ..KeyStats::default() });
            assert!(groups.memory_bytes() < 20 * size_of::<KeyGroup>());
        }
        let (kept, omitted) = groups.finish();
        assert_eq!(kept.iter().map(|group| group.name[0]).collect::<Vec<_>>(), [0, 30, 60, 99]);
        assert_eq!(omitted.history_bytes, 96);
    }
}

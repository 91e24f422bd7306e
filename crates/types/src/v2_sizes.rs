//! The sizes of v2's directories.

use crate::v2::Path;

/// Which nodes are measured, and how they are grouped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2SizesQuery {
    /// Only nodes below this directory are counted.
    pub directory: Path,
    /// Of its children, only those whose names begin with this are counted.
    pub name_prefix: String,
    /// Directories down to this many levels below it have a group. A node counts for the nearest of them.
    pub depth: usize,
    /// How many of the largest groups are wanted.
    pub limit: usize,
    /// Whether hidden nodes, and those below them, are counted.
    pub includes_hidden: bool,
}

impl V2SizesQuery {
    /// Asks for the sums of the visible nodes whose keys begin with `prefix`.
    pub fn new(prefix: &str) -> Self {
        let (directory, name) = prefix.rsplit_once('/').unwrap_or(("", prefix));
        Self {
            directory: Path::clean(directory),
            name_prefix: name.to_owned(),
            depth: 0,
            limit: 0,
            includes_hidden: false,
        }
    }

    /// What the keys of all counted nodes begin with.
    pub fn prefix(&self) -> String {
        format!("{}/{}", self.directory.as_str().trim_end_matches('/'), self.name_prefix)
    }
}

/// The sums for some nodes. Bytes are counted before compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct V2Size {
    /// The number of files.
    pub keys: u64,
    /// The number of directories.
    pub directories: u64,
    /// The bytes of the full keys of both.
    pub key_bytes: u64,
    /// The bytes of the values.
    pub value_bytes: u64,
}

/// The answer to a [`V2SizesQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct V2Sizes {
    /// The sums of all groups, including those beyond the limit.
    pub all: V2Size,
    /// The groups with their prefixes, the largest first.
    pub groups: Vec<(String, V2Size)>,
}

impl V2Sizes {
    /// The memory that the groups need, roughly.
    pub fn memory_bytes(&self) -> usize {
        self.groups.iter().map(|group| size_of_val(group) + group.0.len()).sum()
    }
}

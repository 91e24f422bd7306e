//! The column families, one for each kind of row. docs/FORMATS.md describes their keys.

/// A column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Positions: applied index and term, revision, compaction, v2 index, format version.
    Meta,
    /// The v3 history by key, newest revision first. Holds the values.
    Keys,
    /// The v3 history by revision. Holds the keys.
    Revisions,
    /// v2 nodes by path.
    V2,
    /// Members by id.
    Members,
}

impl Family {
    /// All column families.
    pub const ALL: [Self; 5] = [Self::Meta, Self::Keys, Self::Revisions, Self::V2, Self::Members];

    /// The name in RocksDB. `Meta` uses RocksDB's default family, which always exists.
    pub fn name(self) -> &'static str {
        match self {
            Self::Meta => "default",
            Self::Keys => "keys",
            Self::Revisions => "revisions",
            Self::V2 => "v2",
            Self::Members => "members",
        }
    }
}

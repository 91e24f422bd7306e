//! Positions in the keyspace (revisions) and in the log (terms and indexes).

use std::fmt;

/// A revision of the v3 keyspace. An empty keyspace has revision 1; zero is before the first revision.
///
/// It always fits into the `int64` used on the wire; [`Revision::from_wire`] rejects negative values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision of an empty keyspace.
    pub const FIRST: Self = Self(1);

    /// Converts a value from a request. Zero and negative values are not revisions.
    pub fn from_wire(value: i64) -> Option<Self> {
        u64::try_from(value).ok().filter(|revision| *revision > 0).map(Self)
    }

    /// Converts to the wire format. Revisions stay below 2^63: at a million writes per second, that takes three hundred
    /// thousand years.
    pub fn to_wire(self) -> i64 {
        i64::try_from(self.0).unwrap_or(i64::MAX)
    }

    /// The revision after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// A new history that cannot take its term from the [clock](crate::RevisionClock) raises it by this number. The lost members may have written entries
/// with the same indexes, but never reached such a term. So index and term still identify an entry and its history.
pub const FORCED_TERMS: u64 = 1_000_000;

/// A Raft term.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct Term(pub u64);

/// The index of a log entry. Indexes have no gaps; zero is before the first entry.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct Index(pub u64);

macro_rules! display_number {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}
display_number!(Revision, Term, Index);

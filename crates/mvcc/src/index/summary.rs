//! What an inner node knows about the keys below one of its children.
//!
//! INVARIANT: every create revision below the child lies within the bounds. A removal does not narrow them.

/// See the module documentation.
#[derive(Clone, Copy)]
pub(super) struct Summary {
    /// The number of keys.
    pub(super) count: u64,
    pub(super) created_min: u64,
    pub(super) created_max: u64,
}

impl Summary {
    pub(super) const EMPTY: Self = Self { count: 0, created_min: u64::MAX, created_max: 0 };

    pub(super) fn of_key(create: u64) -> Self {
        Self { count: 1, created_min: create, created_max: create }
    }

    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            count: self.count + other.count,
            created_min: self.created_min.min(other.created_min),
            created_max: self.created_max.max(other.created_max),
        }
    }
}

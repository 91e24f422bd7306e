//! Grants to and revocations from a list of roles or of patterns. They are checked first, so that a rejected change modifies
//! nothing, and then made in place, so that they do not copy a long list.
//!
//! INVARIANT: as in etcd, a list is stored as it was given at its creation, and every update sorts it and removes duplicates.

use std::collections::BTreeSet;

/// A checked update of one list.
pub(crate) struct ListUpdate<'a> {
    /// What replaces a list that is missing, is unsorted or has duplicates.
    sorted: Option<Vec<String>>,
    added: BTreeSet<&'a String>,
    removed: BTreeSet<&'a String>,
    /// The first revoked item that the list does not have at that point.
    pub(crate) first_missing: Option<&'a String>,
}

impl<'a> ListUpdate<'a> {
    /// Checks the grants, and then the revocations. Fails with the first granted item that the list has already.
    pub(crate) fn new(
        list: Option<&[String]>,
        grant: &'a [String],
        revoke: &'a [String],
    ) -> Result<Self, &'a String> {
        let is_sorted = list.is_some_and(|list| list.is_sorted_by(|one, next| one < next));
        let list = list.unwrap_or_default();
        let sorted: Option<Vec<String>> =
            (!is_sorted).then(|| list.iter().collect::<BTreeSet<_>>().into_iter().cloned().collect());
        let contains = |item| sorted.as_deref().unwrap_or(list).binary_search(item).is_ok();
        let (mut added, mut removed, mut first_missing) = (BTreeSet::new(), BTreeSet::new(), None);
        for item in grant {
            if contains(item) || !added.insert(item) {
                return Err(item);
            }
        }
        for item in revoke {
            let was_there = if contains(item) { removed.insert(item) } else { added.remove(item) };
            if !was_there {
                first_missing.get_or_insert(item);
            }
        }
        Ok(Self { sorted, added, removed, first_missing })
    }

    /// Whether it leaves the list as it is.
    pub(crate) fn is_empty(&self) -> bool {
        self.sorted.is_none() && self.added.is_empty() && self.removed.is_empty()
    }

    /// Changes the list that it was checked against.
    pub(crate) fn apply(self, list: &mut Option<Vec<String>>) {
        let list = match self.sorted {
            Some(sorted) => list.insert(sorted),
            None => list.get_or_insert_default(),
        };
        if !self.removed.is_empty() {
            list.retain(|item| !self.removed.contains(item));
        }
        // The items before the first new one stay where they are, and the sort merges the two sorted runs after them.
        if let Some(first) = self.added.first() {
            let start = list.partition_point(|item| item < *first);
            list.extend(self.added.into_iter().cloned());
            list[start..].sort();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn arb_items(count_max: usize) -> impl Strategy<Value = Vec<String>> {
        vec("[a-f]", 0..=count_max)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]

        #[test]
        fn update_in_place_equals_update_of_a_set(
            old in proptest::option::of(arb_items(4)), grant in arb_items(2), revoke in arb_items(3)
        ) {
            let mut set: BTreeSet<&String> = old.iter().flatten().collect();
            let duplicate = grant.iter().find(|item| !set.insert(item));
            let missing: Vec<&String> = revoke.iter().filter(|item| !set.remove(item)).collect();
            let expected = Some(set.into_iter().cloned().collect::<Vec<_>>());
            let update = ListUpdate::new(old.as_deref(), &grant, &revoke);
            prop_assert_eq!(update.as_ref().err().copied(), duplicate);
            if let Ok(update) = update {
                prop_assert_eq!(update.first_missing, missing.first().copied());
                prop_assert_eq!(update.is_empty(), expected == old);
                let mut new = old.clone();
                update.apply(&mut new);
                prop_assert_eq!(new, expected);
            }
        }
    }
}

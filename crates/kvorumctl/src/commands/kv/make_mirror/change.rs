//! The changes that a mirror writes, and the rules for them: how they are grouped, and when one would undo the write of
//! another client.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proto::mvccpb::KeyValue;
use stdx::Sha256;

/// The maximum size of keys and values in a transaction. Members reject requests above 1.5 MiB.
const TXN_BYTES_MAX: usize = 1024 * 1024;
/// The maximum size of the keys alone, which the conditions repeat.
const TXN_KEY_BYTES_MAX: usize = 384 * 1024;

/// A hash of a set of keys with their values. It is the sum of their own hashes, so a change updates it without the other
/// keys. The empty set has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest(pub(super) u128);

impl Digest {
    /// That of one key; `None` is a key that does not exist.
    pub(super) fn of(key: &[u8], value: Option<&Bytes>) -> Self {
        let Some(value) = value else { return Self::default() };
        let mut hash = Sha256::new();
        hash.update(&(key.len() as u64).to_be_bytes());
        hash.update(key);
        hash.update(value);
        Self(u128::from_be_bytes(*hash.finalize().first_chunk().expect("SHA-256 has 32 bytes")))
    }

    pub(super) fn add(&mut self, pair: &KeyValue) {
        self.0 = self.0.wrapping_add(Self::of(&pair.key, Some(&pair.value)).0);
    }

    pub(super) fn after(self, changes: &[Change]) -> Self {
        Self(changes.iter().fold(self.0, |sum, change| {
            sum.wrapping_sub(change.before.0).wrapping_add(Self::of(&change.key, change.value.as_ref()).0)
        }))
    }
}

/// A put or a delete at the destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) key: Bytes,
    /// `None` deletes the key.
    pub(super) value: Option<Bytes>,
    /// The key as the mirror has left it.
    pub(super) before: Digest,
}

/// What becomes of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Write,
    /// The destination has it: from a source transaction that was written in part, or from a mirror in the other direction.
    Skip,
    /// It would undo the write of another client.
    Stop,
}

impl Change {
    /// `found` is the key at the destination, and `last_write` the revision of the mirror's last write there. The mirror attaches
    /// no leases.
    pub(super) fn action(&self, found: Option<&KeyValue>, last_write: i64) -> Action {
        let value = found.map(|pair| &pair.value);
        let is_untouched = found.is_none_or(|pair| pair.lease == 0 && pair.mod_revision <= last_write);
        if is_untouched && Digest::of(&self.key, value) == self.before {
            Action::Write
        } else if value == self.value.as_ref() {
            Action::Skip
        } else {
            Action::Stop
        }
    }
}

/// What a transaction at the destination still has room for.
#[derive(Clone, Copy, Debug)]
pub(super) struct TxnRoom {
    keys: usize,
    bytes: usize,
    key_bytes: usize,
}

impl TxnRoom {
    pub(super) fn new(keys: usize) -> Self {
        Self { keys, bytes: TXN_BYTES_MAX, key_bytes: TXN_KEY_BYTES_MAX }
    }

    /// What is left after these changes, if they fit.
    pub(super) fn after<'a>(self, changes: impl IntoIterator<Item = &'a Change>) -> Option<Self> {
        changes.into_iter().try_fold(self, |room, Change { key, value, .. }| {
            Some(Self {
                keys: room.keys.checked_sub(1)?,
                bytes: room.bytes.checked_sub(key.len() + value.as_ref().map_or(0, Bytes::len))?,
                key_bytes: room.key_bytes.checked_sub(key.len())?,
            })
        })
    }

    /// Splits changes into transactions. One that does not fit at all gets its own.
    pub(super) fn split(self, mut changes: &[Change]) -> Vec<&[Change]> {
        let mut parts = Vec::new();
        while !changes.is_empty() {
            let fitting =
                changes.iter().scan(self, |room, change| room.after([change]).map(|left| *room = left));
            let (part, rest) = changes.split_at(fitting.count().max(1));
            parts.push(part);
            changes = rest;
        }
        parts
    }
}

/// The changes of one or more whole revisions of the source, with one change for each key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Batch {
    /// The last of the revisions.
    pub(super) revision: i64,
    pub(super) changes: Vec<Change>,
}

impl Batch {
    /// Takes the first revision of the queue, and the following ones that fit into the same transaction. A transaction can
    /// write a key only once: with `merges_keys` it gets the last value, and otherwise the batch ends there.
    pub(super) fn take_from(queue: &mut VecDeque<Self>, room: TxnRoom, merges_keys: bool) -> Option<Self> {
        let mut batch = queue.pop_front()?;
        let Some(mut room) = room.after(&batch.changes) else { return Some(batch) };
        let mut places: BTreeMap<Bytes, usize> =
            batch.changes.iter().enumerate().map(|(at, change)| (change.key.clone(), at)).collect();
        while let Some(next) = queue.front() {
            let repeated = next.changes.iter().filter(|change| places.contains_key(&change.key)).count();
            let left = TxnRoom { keys: room.keys + repeated, ..room }.after(&next.changes);
            let Some(left) = left.filter(|_| merges_keys || repeated == 0) else { break };
            let Some(next) = queue.pop_front() else { break };
            (room, batch.revision) = (left, next.revision);
            for change in next.changes {
                if let Some(earlier) = places.get(&change.key).and_then(|at| batch.changes.get_mut(*at)) {
                    earlier.value = change.value;
                } else {
                    places.insert(change.key.clone(), batch.changes.len());
                    batch.changes.push(change);
                }
            }
        }
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(key: &'static str, before: Option<&'static str>, value: Option<&'static str>) -> Change {
        let before = Digest::of(key.as_bytes(), before.map(Bytes::from).as_ref());
        Change { key: key.into(), value: value.map(Bytes::from), before }
    }

    fn pair(key: &'static str, value: &'static str) -> KeyValue {
        KeyValue { key: key.into(), value: value.into(), mod_revision: 5, ..Default::default() }
    }

    #[test]
    fn txns_are_split_by_count_and_size() {
        let put = |bytes: usize| Change { value: Some(vec![0; bytes].into()), ..change("k", None, None) };
        let sizes = |changes: Vec<Change>| -> Vec<usize> {
            TxnRoom::new(3).split(&changes).iter().map(|part| part.len()).collect()
        };
        assert_eq!(sizes(vec![put(1); 7]), [3, 3, 1]);
        assert_eq!(sizes(vec![put(600 * 1024); 3]), [1, 1, 1]);
        assert_eq!(sizes(vec![put(2 * TXN_BYTES_MAX), put(1)]), [1, 1]);
        assert_eq!(sizes(vec![Change { key: vec![1; 200 * 1024].into(), ..put(1) }; 2]), [1, 1]);
        assert!(sizes(Vec::new()).is_empty());
    }

    #[test]
    fn batches_have_whole_revisions_and_each_key_once() {
        let queue = VecDeque::from([
            Batch { revision: 2, changes: vec![change("a", Some("0"), Some("1"))] },
            Batch { revision: 3, changes: vec![change("b", None, Some("1"))] },
            Batch { revision: 4, changes: vec![change("a", Some("1"), None)] },
            Batch { revision: 5, changes: vec![change("c", None, Some("1")), change("d", None, Some("1"))] },
            Batch {
                revision: 6,
                changes: ["e", "f", "g", "h"].map(|key| change(key, None, Some(""))).into(),
            },
            Batch { revision: 7, changes: vec![change("i", None, Some("1"))] },
        ]);
        let batches = |merges_keys| -> Vec<Batch> {
            let mut queue = queue.clone();
            std::iter::from_fn(|| Batch::take_from(&mut queue, TxnRoom::new(3), merges_keys)).collect()
        };
        let ends =
            |merges_keys| -> Vec<i64> { batches(merges_keys).iter().map(|batch| batch.revision).collect() };
        assert_eq!([ends(true), ends(false)], [[4, 5, 6, 7], [3, 5, 6, 7]]);
        assert_eq!(batches(true)[0].changes, [change("a", Some("0"), None), change("b", None, Some("1"))]);
    }

    #[test]
    fn digest_follows_changes() {
        let of = |pairs: &[KeyValue]| {
            let mut digest = Digest::default();
            for pair in pairs {
                digest.add(pair);
            }
            digest
        };
        let changes =
            [change("a", Some("0"), None), change("b", Some("0"), Some("")), change("c", None, Some("1"))];
        assert_eq!(
            of(&[pair("a", "0"), pair("b", "0")]).after(&changes),
            of(&[pair("c", "1"), pair("b", "")])
        );
        assert_ne!(of(&[pair("a", "b")]), of(&[pair("ab", "")]));
        assert_ne!(of(&[pair("a", "")]), of(&[]));
    }

    #[test]
    fn only_the_mirrors_own_value_is_replaced() {
        let update = change("k", Some("old"), Some("new"));
        for (change, found, last_write, action) in [
            (&update, Some(pair("k", "old")), 5, Action::Write),
            (&update, Some(pair("k", "new")), 4, Action::Skip),
            (&update, Some(pair("k", "other")), 9, Action::Stop),
            (&update, Some(pair("k", "old")), 4, Action::Stop),
            (&update, Some(KeyValue { lease: 1, ..pair("k", "old") }), 9, Action::Stop),
            (&update, None, 9, Action::Stop),
            (&change("k", None, Some("new")), None, 9, Action::Write),
            (&change("k", None, Some("new")), Some(pair("k", "")), 9, Action::Stop),
            (&change("k", Some("old"), None), Some(pair("k", "old")), 9, Action::Write),
            (&change("k", Some("old"), None), Some(pair("k", "other")), 9, Action::Stop),
            (&change("k", Some("old"), None), None, 9, Action::Skip),
        ] {
            assert_eq!(change.action(found.as_ref(), last_write), action, "{change:?} {found:?}");
        }
    }
}

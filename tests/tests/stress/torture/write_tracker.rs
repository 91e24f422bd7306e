//! Records acknowledged and pending writes, and compares them with the data after a restart.
//!
//! Each key belongs to one writer, which sends one write at a time. After a kill, a key has either its last
//! acknowledged value, or that of the pending write.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};

/// A value and the revision (in v2 the index) at which it was written. `None` if the key does not exist.
pub(crate) type KeyState = Option<(String, u64)>;

/// A write without a response: all its keys with their new values, or `None` for a delete. Either all of them are
/// changed or none.
pub(crate) type PendingWrite = Vec<(String, Option<String>)>;

/// The data of a restarted server.
#[derive(Debug, Default)]
pub(crate) struct RecoveredData {
    /// The revision of the v3 keyspace.
    pub(crate) revision: u64,
    /// The index of the v2 keyspace.
    pub(crate) v2_index: u64,
    /// All keys of both keyspaces. v2 keys start with a slash.
    pub(crate) keys: BTreeMap<String, (String, u64)>,
}

/// The knowledge of the clients.
#[derive(Debug, Default)]
pub(crate) struct WriteTracker {
    acknowledged: BTreeMap<String, KeyState>,
    pending: Vec<PendingWrite>,
    revision_max: u64,
    v2_index_max: u64,
}

impl WriteTracker {
    /// The highest revision that a client has received.
    pub(crate) fn revision_max(&self) -> u64 {
        self.revision_max
    }

    /// The last acknowledged state of a key.
    pub(crate) fn acknowledged_key_state(&self, key: &str) -> KeyState {
        self.acknowledged.get(key).cloned().flatten()
    }

    /// A client received this revision of the v3 keyspace.
    pub(crate) fn record_revision(&mut self, revision: u64) {
        self.revision_max = self.revision_max.max(revision);
    }

    /// A write was acknowledged at revision `at`. Fails if the revision was used before.
    pub(crate) fn acknowledge(&mut self, write: PendingWrite, at: u64) -> anyhow::Result<()> {
        for (key, value) in write {
            let before = self.acknowledged.get(&key).and_then(|state| state.as_ref().map(|(_, at)| *at));
            ensure!(
                before.is_none_or(|before| before < at),
                "{key} was written at {before:?}, and again at {at}"
            );
            if key.starts_with('/') {
                self.v2_index_max = self.v2_index_max.max(at);
            } else {
                self.record_revision(at);
            }
            self.acknowledged.insert(key, value.map(|value| (value, at)));
        }
        Ok(())
    }

    /// The process was killed before it responded to this write.
    pub(crate) fn add_pending(&mut self, write: PendingWrite) {
        self.pending.push(write);
    }

    /// Compares with the data after a restart, and accepts pending writes that were executed.
    pub(crate) fn check_recovered_data(&mut self, found: &RecoveredData) -> anyhow::Result<()> {
        ensure!(
            found.revision >= self.revision_max,
            "revision {} after the restart, but clients had received {}",
            found.revision,
            self.revision_max
        );
        ensure!(
            found.v2_index >= self.v2_index_max,
            "v2 index {} after the restart, but clients had received {}",
            found.v2_index,
            self.v2_index_max
        );
        for write in std::mem::take(&mut self.pending) {
            self.resolve_pending_write(&write, found)?;
        }
        for (key, state) in &self.acknowledged {
            let now = found.keys.get(key);
            ensure!(now == state.as_ref(), "{key} was acknowledged as {state:?}, and is now {now:?}");
        }
        for (key, (value, at)) in &found.keys {
            ensure!(self.acknowledged.contains_key(key), "{key} = {value} at {at}: this was never written");
        }
        self.revision_max = found.revision;
        self.v2_index_max = found.v2_index;
        Ok(())
    }

    fn resolve_pending_write(&mut self, write: &PendingWrite, found: &RecoveredData) -> anyhow::Result<()> {
        let unchanged =
            write.iter().all(|(key, _)| found.keys.get(key) == self.acknowledged_key_state(key).as_ref());
        if unchanged {
            return Ok(());
        }
        let mut at = None;
        for (key, wanted) in write {
            let now = found.keys.get(key);
            let before = self.acknowledged_key_state(key);
            match (now, wanted) {
                (Some((value, revision)), Some(wanted)) if value == wanted => {
                    ensure!(at.is_none_or(|at| at == *revision), "{write:?} was executed at two revisions");
                    let limit = if key.starts_with('/') { self.v2_index_max } else { self.revision_max };
                    let fresh = before.as_ref().is_none_or(|(_, before)| before < revision);
                    ensure!(
                        fresh,
                        "{key} = {value} at {revision}, a revision used before (seen up to {limit})"
                    );
                    at = Some(*revision);
                }
                (None, None) => {}
                _ => bail!("{write:?} was only partly executed: {key} was {before:?} and is {now:?}"),
            }
        }
        for (key, _) in write {
            let state = found.keys.get(key).cloned();
            self.acknowledged.insert(key.clone(), state);
        }
        Ok(())
    }
}

/// Parses a number returned by a server.
pub(crate) fn parse_number(text: Option<&str>, what: &str) -> anyhow::Result<u64> {
    let text = text.with_context(|| format!("{what} is missing"))?;
    text.parse().with_context(|| format!("{what} is no number: {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recovered_data(keys: &[(&str, &str, u64)]) -> RecoveredData {
        let keys =
            keys.iter().map(|(key, value, at)| ((*key).to_owned(), ((*value).to_owned(), *at))).collect();
        RecoveredData { revision: 9, v2_index: 9, keys }
    }

    fn pending_write(keys: &[(&str, Option<&str>)]) -> PendingWrite {
        keys.iter().map(|(key, value)| ((*key).to_owned(), value.map(str::to_owned))).collect()
    }

    fn sample_tracker() -> WriteTracker {
        let mut ledger = WriteTracker::default();
        ledger.acknowledge(pending_write(&[("a", Some("1"))]), 5).expect("fresh");
        ledger.acknowledge(pending_write(&[("/b", Some("1"))]), 4).expect("fresh");
        ledger
    }

    #[test]
    fn pending_write_may_be_applied_or_not() {
        let same = [("a", "1", 5), ("/b", "1", 4)];
        sample_tracker().check_recovered_data(&recovered_data(&same)).expect("nothing changed");
        let mut twice = sample_tracker();
        twice.add_pending(pending_write(&[("a", Some("2")), ("c", Some("2"))]));
        twice
            .check_recovered_data(&recovered_data(&[("a", "2", 8), ("c", "2", 8), ("/b", "1", 4)]))
            .expect("it happened");
        let mut removed = sample_tracker();
        removed.add_pending(pending_write(&[("a", None)]));
        removed.check_recovered_data(&recovered_data(&[("/b", "1", 4)])).expect("it happened");
    }

    #[test]
    fn each_kind_of_data_loss_is_detected() {
        let loses = |found: &RecoveredData| sample_tracker().check_recovered_data(found).is_err();
        assert!(loses(&recovered_data(&[("/b", "1", 4)])), "a key is gone");
        assert!(loses(&recovered_data(&[("a", "0", 3), ("/b", "1", 4)])), "an old value is back");
        assert!(loses(&recovered_data(&[("a", "1", 6), ("/b", "1", 4)])), "the revision changed");
        assert!(loses(&recovered_data(&[("a", "1", 5)])), "a v2 key is gone");
        assert!(loses(&recovered_data(&[("a", "1", 5), ("/b", "1", 4), ("x", "1", 7)])), "an unknown key");
        let low = RecoveredData { revision: 4, ..recovered_data(&[("a", "1", 5), ("/b", "1", 4)]) };
        assert!(loses(&low), "the revision decreased");
        let mut half = sample_tracker();
        half.add_pending(pending_write(&[("a", Some("2")), ("c", Some("2"))]));
        assert!(
            half.check_recovered_data(&recovered_data(&[("a", "2", 8), ("/b", "1", 4)])).is_err(),
            "half a transaction"
        );
        assert!(
            sample_tracker().acknowledge(pending_write(&[("a", Some("2"))]), 5).is_err(),
            "a revision used twice"
        );
    }
}

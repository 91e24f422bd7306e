//! Copies all keys at one revision of the source.
//!
//! With `--overwrite` or `--position`, a first copy owns the destination, and writes several transactions at once. Any other
//! copy with a position first checks that it would lose nothing. Then it writes one transaction after the other, each with the
//! new digest, so that a repeated copy can tell its own keys from those of other clients.
//!
//! INVARIANT: a copy saves the position before it writes, so that delayed transactions of an earlier run fail.
//! INVARIANT: a copy that has checked the destination replaces and deletes only keys that are as it has checked them.
//! INVARIANT: a later copy that is refused by its checks has written nothing.

use std::sync::Arc;

use bytes::Bytes;
use proto::mvccpb::KeyValue;
use tokio::task::JoinSet;

use super::change::{Change, Digest, TxnRoom};
use super::history::HistoryError;
use super::keys::{FoundKeys, KeyPair};
use super::position::{MirrorPosition, MirrorState};
use super::write::ModRevisions;
use super::{COMPACTED_TEXT, Mirror, foreign_write_error, refusal_to_overwrite};
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::eprint_line;

/// The maximum number of transactions in flight.
const WRITES_MAX: usize = 4;

/// A restore, a recovery or a forced start raises the revision by at least this much.
pub(super) const REVISION_BUMP_MIN: i64 = 1_000_000_000;

/// Collects the changes of a copy into transactions, and writes them.
struct CopyWriter<'a> {
    mirror: &'a Arc<Mirror>,
    position: Option<&'a mut MirrorPosition>,
    changes: Vec<Change>,
    expected: ModRevisions,
    room: Option<TxnRoom>,
    writes: JoinSet<CliResult>,
}

/// What a later copy has found before it writes.
#[derive(Debug, Default)]
struct Survey {
    /// The source's revision that would be copied.
    revision: i64,
    digest: Digest,
    has_differences: bool,
    /// Whether keys were left out because of `--keep-other-keys`.
    has_other_keys: bool,
    /// The first key that would be deleted.
    surplus: Option<KeyValue>,
    /// The first key that would be changed, and is certainly another client's.
    foreign: Option<KeyValue>,
    /// The oldest revision at which the source has written a key that differs.
    oldest_difference: Option<i64>,
}

impl Survey {
    fn add(&mut self, (here, there): KeyPair, last_write: i64) {
        let differs = differ(here.as_ref(), there.as_ref());
        self.has_differences |= differs;
        let written = here.as_ref().filter(|_| differs).map(|pair| pair.mod_revision);
        self.oldest_difference = self.oldest_difference.into_iter().chain(written).min();
        let Some(there) = there else { return };
        self.digest.add(&there);
        if differs && (there.lease != 0 || there.mod_revision > last_write) {
            self.foreign.get_or_insert(there.clone());
        }
        if here.is_none() {
            self.surplus.get_or_insert(there);
        }
    }

    /// Fails if the copy could lose something. Each write of another client is a difference that it would undo.
    fn check(&self, state: &MirrorState, is_same_history: bool) -> CliResult {
        if let Some(pair) = self.foreign.as_ref().filter(|_| has_first_copy(state)) {
            return Err(foreign_write_error(&pair.key));
        }
        let has_changed = state.digest.is_some_and(|digest| digest != self.digest);
        if self.has_other_keys && has_changed {
            let text = "the source has deleted mirrored keys, or another client has changed them, and with --keep-other-keys \
                        the mirror cannot tell which: delete the outdated keys at the destination yourself";
            return Err(refusal_to_overwrite(text.to_owned()));
        }
        if self.has_differences && has_changed {
            let text = "another client has changed keys at the destination, and a new copy would undo that";
            return Err(refusal_to_overwrite(text.to_owned()));
        }
        // The mirrored history has no such key, as a source that was restored from a backup has.
        if state.is_complete && self.oldest_difference.is_some_and(|oldest| oldest <= state.revision) {
            return Err(HistoryError::Keys(state.revision).into());
        }
        if self.has_differences && !is_same_history && self.revision - state.revision >= REVISION_BUMP_MIN {
            return Err(HistoryError::Bump { mirrored: state.revision, now: self.revision }.into());
        }
        match self.surplus.as_ref().filter(|_| !is_same_history) {
            None => Ok(()),
            Some(pair) => Err(refusal_to_overwrite(format!(
                "a new copy would delete keys at the destination, such as {}, but the source cannot show that it still has \
                 the mirrored history: it may have been emptied or restored",
                go::quote(&pair.key)
            ))),
        }
    }
}

fn has_first_copy(state: &MirrorState) -> bool {
    state.is_complete || state.digest.is_some()
}

fn differ(here: Option<&KeyValue>, there: Option<&KeyValue>) -> bool {
    here.map(|pair| &pair.value) != there.map(|pair| &pair.value)
}

/// Whether a copy may write a key that differs, if it was read after the destination's revision `checked` was compacted. The error is
/// a key that another client has changed since then. `was_found` tells whether the check has found it at the destination.
fn may_write_unchecked(pair: &KeyPair, checked: i64, was_found: bool) -> Result<bool, &Bytes> {
    match pair {
        (None, Some(there)) if there.create_revision > checked => Ok(false),
        (_, Some(there)) if there.mod_revision > checked => Err(&there.key),
        (Some(here), None) if was_found => Err(&here.key),
        _ => Ok(true),
    }
}

impl Mirror {
    /// Writes all keys of the source without a position, and returns their revision. Only `--overwrite` deletes keys.
    pub(super) async fn copy_all_keys(self: &Arc<Self>) -> Result<i64, CliError> {
        self.progress.start_copy();
        let (mut source, mut writer) = (self.source_keys(0), CopyWriter::new(self, None));
        let revision = source.revision().await?;
        if self.flags.overwrite && !self.flags.keep_other_keys {
            let mut target = self.target_keys(0);
            while let Some(pair) = source.next_pair(&mut target).await? {
                writer.push(pair).await?;
            }
        } else {
            if !self.flags.no_position {
                self.check_copy_leaves_no_surplus(revision).await?;
            }
            while let Some(pair) = source.next().await? {
                writer.push((Some(pair), None)).await?;
            }
        }
        writer.finish().await?;
        Ok(revision)
    }

    /// Fails if the destination lacks a key that was mirrored, and that the source has had ever since. An operator who deletes
    /// the copy may not know of the default key, and the mirror would report an incomplete copy as up to date.
    pub(super) async fn check_no_key_is_missing(&self, position: &mut MirrorPosition) -> CliResult {
        let mirrored = position.state().map_or(0, |state| state.revision);
        let (mut source, mut target) = (self.source_keys(0).skipping_compaction(), self.target_keys(0));
        while let Some(pair) = source.next_pair(&mut target).await? {
            if let (Some(here), None) = pair
                && here.create_revision <= mirrored
            {
                // A source with another history is the more important cause.
                self.check_history(position).await?;
                return Err(refusal_to_overwrite(format!(
                    "the destination lacks mirrored keys, such as {}: another client has deleted them",
                    go::quote(&here.key)
                )));
            }
        }
        Ok(())
    }

    /// Makes the destination equal to the current revision of the source.
    pub(super) async fn copy_differences(self: &Arc<Self>, position: &mut MirrorPosition) -> CliResult {
        loop {
            match Box::pin(self.copy_current_revision(position)).await {
                Err(failure) if failure.text.as_deref() == Some(COMPACTED_TEXT) => {
                    eprint_line(
                        "the source has compacted the revision of the copy: continuing with its current one",
                    );
                }
                done => return done,
            }
        }
    }

    /// It can fail at any point, and be repeated.
    async fn copy_current_revision(self: &Arc<Self>, position: &mut MirrorPosition) -> CliResult {
        self.progress.start_copy();
        let history = self.identify_source().await?.history;
        let (mut source, mut target) = (self.source_keys(0), self.target_keys(0));
        let mut state = MirrorState { revision: source.revision().await?, history, ..MirrorState::default() };
        let mut found = FoundKeys::default();
        if position.state().is_some() {
            let mut survey = Survey { revision: state.revision, ..Survey::default() };
            while let Some(pair) = source.next_pair(&mut target).await? {
                found.record(&pair);
                if self.flags.keep_other_keys && pair.0.is_none() {
                    survey.has_other_keys = true;
                } else {
                    survey.add(pair, position.mod_revision());
                }
            }
            // Asked after the reading, so that the answer also covers a source that was replaced meanwhile.
            let is_same_history = self.check_history(position).await?;
            let saved = position.state().cloned().unwrap_or_default();
            survey.check(&saved, is_same_history)?;
            state.digest = has_first_copy(&saved).then_some(survey.digest);
            (source, target) = (self.source_keys(state.revision), self.target_keys(target.revision().await?));
        } else if !self.flags.overwrite && self.flags.position.is_none() {
            let existing = self.check_copy_only_adds(state.revision).await?;
            (target, state.digest) = (self.target_keys(existing.revision), Some(existing.digest));
            found = existing.found;
        }
        self.write_if_unchanged(&[], &ModRevisions::new(), position, state.clone()).await?;

        let is_first = state.digest.is_none();
        let (mut writer, mut digest) = (CopyWriter::new(self, Some(&mut *position)), Digest::default());
        while let Some((here, there)) = source.next_pair(&mut target).await? {
            let was_found = here.is_some() && found.take_next();
            if let Some(here) = &here {
                digest.add(here);
            } else if self.flags.keep_other_keys {
                continue;
            }
            let has_lease = there.as_ref().is_some_and(|pair| pair.lease != 0);
            if !(differ(here.as_ref(), there.as_ref()) || is_first && has_lease) {
                continue;
            }
            let pair = (here, there);
            if let Some(checked) = target.compacted_revision().filter(|_| !is_first)
                && !may_write_unchecked(&pair, checked, was_found).map_err(|key| foreign_write_error(key))?
            {
                continue;
            }
            writer.push(pair).await?;
        }
        writer.finish().await?;
        let state = MirrorState { is_complete: true, digest: Some(digest), ..state };
        self.write_if_unchanged(&[], &ModRevisions::new(), position, state).await.map(drop)
    }
}

impl<'a> CopyWriter<'a> {
    fn new(mirror: &'a Arc<Mirror>, position: Option<&'a mut MirrorPosition>) -> Self {
        let (changes, expected, writes) = (Vec::new(), ModRevisions::new(), JoinSet::new());
        Self { mirror, position, changes, expected, room: None, writes }
    }

    async fn push(&mut self, (here, there): KeyPair) -> CliResult {
        let key = here.as_ref().or(there.as_ref()).map_or_default(|pair| pair.key.clone());
        let before = Digest::of(&key, there.as_ref().map(|pair| &pair.value));
        let change = Change { key, value: here.map(|pair| pair.value), before };
        self.room = self.room.and_then(|room| room.after([&change]));
        if self.room.is_none() {
            self.flush().await?;
            self.room = self.mirror.txn_room().after([&change]);
        }
        self.expected.extend(there.map(|pair| (pair.key, pair.mod_revision)));
        self.changes.push(change);
        Ok(())
    }

    async fn flush(&mut self) -> CliResult {
        let (changes, expected) = (std::mem::take(&mut self.changes), std::mem::take(&mut self.expected));
        if changes.is_empty() {
            return Ok(());
        }
        if let Some(position) = self.position.as_deref_mut() {
            // Keys that exist are about to be replaced or deleted.
            if !expected.is_empty() {
                self.mirror.check_source_ids(position).await?;
            }
            if let Some(state) = position.state().filter(|state| state.digest.is_some()) {
                let state = MirrorState {
                    digest: state.digest.map(|digest| digest.after(&changes)),
                    ..state.clone()
                };
                return self.mirror.write_if_unchanged(&changes, &expected, position, state).await.map(drop);
            }
        }
        self.wait_until_at_most(WRITES_MAX - 1).await?;
        let (mirror, position) = (Arc::clone(self.mirror), self.position.as_deref().cloned());
        self.writes.spawn(async move { mirror.overwrite(&changes, position.as_ref()).await });
        Ok(())
    }

    async fn finish(mut self) -> CliResult {
        self.flush().await?;
        self.wait_until_at_most(0).await
    }

    async fn wait_until_at_most(&mut self, writes: usize) -> CliResult {
        while self.writes.len() > writes
            && let Some(done) = self.writes.join_next().await
        {
            done.map_err(|error| CliError::general(error.to_string()))??;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error of a later copy. The mirror has left `a=1` and `b=1`, and last wrote at revision 5. The
    /// source has written a value `0` by the mirrored revision, and the others after it.
    fn refusal(
        source: &[(&str, &str)],
        target: &[(&str, &str, i64)],
        is_same_history: bool,
    ) -> Option<String> {
        let pair = |key: &str, value: &str, mod_revision| KeyValue {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            mod_revision,
            ..Default::default()
        };
        let (mut survey, mut digest) = (Survey::default(), Digest::default());
        digest.add(&pair("a", "1", 0));
        digest.add(&pair("b", "1", 0));
        for key in ["a", "b", "c"] {
            let here = source
                .iter()
                .find(|found| found.0 == key)
                .map(|found| pair(key, found.1, if found.1 == "0" { 10 } else { 11 }));
            let there = target.iter().find(|found| found.0 == key).map(|found| pair(key, found.1, found.2));
            survey.add((here, there), 5);
        }
        let state =
            MirrorState { revision: 10, is_complete: true, digest: Some(digest), ..Default::default() };
        survey.check(&state, is_same_history).err().map(|error| error.to_text())
    }

    #[test]
    fn copy_after_a_compaction_undoes_no_change_since_its_check() {
        let key = Bytes::from("k");
        let pair = |(create_revision, mod_revision)| KeyValue {
            key: key.clone(),
            create_revision,
            mod_revision,
            ..Default::default()
        };
        // The destination was checked at revision 5.
        for (here, there, was_found, verdict) in [
            (Some((11, 11)), None, false, Ok(true)),
            (Some((10, 11)), Some((4, 5)), true, Ok(true)),
            (None, Some((4, 5)), false, Ok(true)),
            (None, Some((6, 6)), false, Ok(false)),
            (None, Some((4, 6)), false, Err(&key)),
            (Some((11, 11)), Some((6, 6)), false, Err(&key)),
            (Some((11, 11)), None, true, Err(&key)),
        ] {
            let pair = (here.map(pair), there.map(pair));
            assert_eq!(may_write_unchecked(&pair, 5, was_found), verdict, "{here:?} {there:?}");
        }
    }

    #[test]
    fn raised_revision_stops_a_copy_unless_the_history_is_known_or_nothing_differs() {
        let state = MirrorState { revision: 10, is_complete: true, ..Default::default() };
        let is_refused = |revision, has_differences, is_same_history| {
            Survey { revision, has_differences, ..Default::default() }.check(&state, is_same_history).is_err()
        };
        let raised = 10_i64.pow(13);
        assert!(is_refused(raised, true, false));
        assert!(
            !is_refused(raised, true, true)
                && !is_refused(raised, false, false)
                && !is_refused(1000, true, false)
        );
    }

    #[test]
    fn later_copy_undoes_no_foreign_write_and_deletes_only_for_the_same_history() {
        let own = [("a", "1", 4), ("b", "1", 5)];
        let (changed, shrunk) = ([("a", "2"), ("b", "1"), ("c", "1")], [("a", "1")]);
        assert_eq!([refusal(&changed, &own, true), refusal(&changed, &own, false)], [None, None]);
        assert_eq!(refusal(&shrunk, &own, true), None);
        assert!(refusal(&shrunk, &own, false).is_some_and(|text| text.contains("such as \"b\"")));
        let restored = refusal(&[("a", "0"), ("b", "1")], &own, true);
        assert!(restored.is_some_and(|text| text.contains("another history")));
        for (target, reason) in [
            (&[("a", "mine", 6), ("b", "1", 5)][..], "changed \"a\""),
            (&[("a", "1", 6), ("b", "1", 5)], "changed \"a\""),
            (&[("a", "mine", 4), ("b", "1", 5)], "changed keys"),
            (&[("a", "1", 3), ("b", "1", 5), ("c", "mine", 4)], "changed keys"),
            (&[("a", "1", 4)], "changed keys"),
        ] {
            let text = refusal(&changed, target, true).unwrap_or_default();
            assert!(text.contains(reason) && text.contains("--overwrite"), "{target:?}: {text}");
        }
    }
}

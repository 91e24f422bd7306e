//! What a mirror checks at a destination for which it has no position.
//!
//! A key that only the destination has may belong to another client, or the source may have deleted it after an earlier mirror
//! had copied it. A key with another value may be older or newer than the source's. Only the operator can tell.
//!
//! INVARIANT: a first copy that is refused has written nothing.

use bytes::Bytes;
use client::Code;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

use super::Mirror;
use super::change::Digest;
use super::copy::REVISION_BUMP_MIN;
use super::keys::FoundKeys;
use super::position::has_endpoint;
use crate::commands::support::common::key_range;
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::eprint_line;

/// A number of keys, and the first of them.
#[derive(Debug, Default)]
struct KeyCount {
    count: u64,
    first: Option<Bytes>,
}

impl KeyCount {
    fn add(&mut self, key: &Bytes) {
        self.count += 1;
        self.first.get_or_insert_with(|| key.clone());
    }

    /// Names the keys in a sentence, if there are any.
    fn describe(&self) -> Option<String> {
        let first = go::quote(self.first.as_ref()?);
        Some(if self.count == 1 {
            format!("the key {first}")
        } else {
            format!("{} keys, such as {first},", self.count)
        })
    }
}

/// The keys that the destination has before a first copy.
#[derive(Default)]
pub(super) struct ExistingKeys {
    /// The destination's revision at which they were read.
    pub(super) revision: i64,
    /// That of the keys which the source has too.
    pub(super) digest: Digest,
    pub(super) found: FoundKeys,
    /// Whether the source has any of them.
    has_common: bool,
    /// Keys that the source does not have.
    surplus: KeyCount,
    /// Keys with another value, or with a lease, which a mirror never attaches.
    different: KeyCount,
}

impl Mirror {
    /// Fails unless a copy of this revision of the source only adds keys.
    pub(super) async fn check_copy_only_adds(&self, revision: i64) -> Result<ExistingKeys, CliError> {
        self.refuse_copy_of_another_source(revision).await?;
        let existing = self.read_existing_keys(revision).await?;
        self.refuse_surplus(&existing)?;
        let Some(keys) = existing.different.describe() else {
            return Ok(existing);
        };
        Err(self.first_copy_refusal(format!(
            "the destination has {keys} with another value or with a lease, and the mirror cannot tell which side is newer"
        )))
    }

    /// The check under the name `etcdctl`. Each of its starts is a first copy, so it has to replace values.
    pub(super) async fn check_copy_leaves_no_surplus(&self, revision: i64) -> CliResult {
        let existing = self.read_existing_keys(revision).await?;
        self.refuse_surplus(&existing)?;
        if let Some(keys) = existing.different.describe() {
            eprint_line(&format!(
                "replacing {keys} with what the source has; the old values are at revision {} of the destination",
                existing.revision
            ));
        }
        Ok(())
    }

    async fn read_existing_keys(&self, revision: i64) -> Result<ExistingKeys, CliError> {
        let (mut source, mut target) = (self.source_keys(revision), self.target_keys(0));
        let revision = target.revision().await.map_err(|error| {
            let hint = (error.code() == Some(Code::PermissionDenied)).then(|| {
                "hint: the mirror reads the destination before it writes. Let --dest-user read the mirrored keys, or mirror \
                 without any check with --no-position"
                    .to_owned()
            });
            let mut failure = CliError::from(error);
            failure.details.extend(hint);
            failure
        })?;
        let mut existing = ExistingKeys { revision, ..ExistingKeys::default() };
        while target.has_next().await?
            && let Some(pair) = source.next_pair(&mut target).await?
        {
            existing.found.record(&pair);
            match pair {
                (None, Some(there)) => existing.surplus.add(&there.key),
                (Some(here), Some(there)) => {
                    existing.digest.add(&there);
                    existing.has_common = true;
                    if here.value != there.value || there.lease != 0 {
                        existing.different.add(&there.key);
                    }
                }
                _ => {}
            }
        }
        Ok(existing)
    }

    fn refuse_surplus(&self, existing: &ExistingKeys) -> CliResult {
        let Some(keys) = existing.surplus.describe().filter(|_| !self.flags.keep_other_keys) else {
            return Ok(());
        };
        Err(self.first_copy_refusal(format!(
            "the destination has {keys} which the source lacks: the source may have deleted or lost what is missing, or \
             another client may have written it"
        )))
    }

    /// A source that was restored with another cluster id has another default key. Its copy would bring deleted keys back.
    pub(super) async fn refuse_copy_of_another_source(&self, revision: i64) -> CliResult {
        let (key, range_end) = key_range(self.flags.default_position_prefix().into(), true, false);
        let reply =
            self.call_with_retry(&self.target, RangeRequest { key, range_end, ..Default::default() }).await;
        let positions = reply.map_err(|error| self.position_access_error(error))?.kvs;
        let other = if self.flags.keep_other_keys {
            self.find_predecessor(&positions, revision).await?
        } else {
            positions.first()
        };
        let Some(other) = other else { return Ok(()) };
        let reason = format!(
            "these keys were mirrored from another cluster, as the position {} at the destination shows: the source may have \
             been replaced or restored",
            go::quote(&other.key)
        );
        if !self.flags.keep_other_keys && self.flags.rev <= 0 {
            return Err(self.first_copy_refusal(reason));
        }
        let mut failure = CliError::general(reason);
        failure.details.push(
            "hint: the mirror could bring deleted keys back, and replace newer values. --verify, without --rev, lists the keys that \
             differ. If you want that, or if the position belongs to the mirror of an unrelated source, run this mirror once with \
             --overwrite"
                .to_owned(),
        );
        Err(failure)
    }

    /// Among the positions of other clusters at a shared destination, one whose cluster this source may have replaced. An unrelated
    /// source has other endpoints and other keys. Any source whose revision was raised may be a restored one.
    async fn find_predecessor<'a>(
        &self,
        positions: &'a [KeyValue],
        revision: i64,
    ) -> Result<Option<&'a KeyValue>, CliError> {
        let endpoints = self.source_endpoints();
        let at_same_endpoint = positions.iter().find(|saved| has_endpoint(&saved.value, &endpoints));
        if positions.is_empty() || at_same_endpoint.is_some() {
            return Ok(at_same_endpoint);
        }
        let may_be_restored =
            revision >= REVISION_BUMP_MIN || self.read_existing_keys(revision).await?.has_common;
        Ok(positions.first().filter(|_| may_be_restored))
    }

    fn first_copy_refusal(&self, reason: String) -> CliError {
        let mut failure = CliError::general(reason);
        let range = match self.flags.target_prefix() {
            "" => "the whole destination".to_owned(),
            prefix => format!("{} at the destination", go::quote(prefix.as_bytes())),
        };
        let choices = if self.flags.keep_other_keys {
            "To replace their values, run the mirror once with --overwrite".to_owned()
        } else {
            format!(
                "To make {range} equal to the source, which deletes and replaces keys, run the mirror once with --overwrite. \
                 To leave the keys that only the destination has, always pass --keep-other-keys"
            )
        };
        failure.details.push(format!("hint: --verify lists the keys that differ. {choices}"));
        failure
    }
}

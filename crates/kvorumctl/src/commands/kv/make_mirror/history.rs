//! Whether the source still has the history that was mirrored. A cluster that starts empty, or from a backup, can have the
//! same cluster id, and uses the same revisions for other changes.
//!
//! The keys at the mirrored revision are compared with the digest in the position. Where that revision is compacted, only the
//! id of the history can tell, which Kvorum has. It is not enough by itself, because an older copy of a data directory keeps it.

use client::Code;
use proto::kvorumpb::HistoryRequest;

use super::position::{MirrorPosition, MirrorState};
use super::write::ModRevisions;
use super::{Mirror, is_compacted, refusal_to_overwrite};
use crate::error::CliError;

/// What a source says about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SourceIdentity {
    cluster: u64,
    pub(super) revision: i64,
    pub(super) history: Option<String>,
}

/// Why the source is not the one that was mirrored.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum HistoryError {
    #[error("the source is now cluster {now:x}, not {mirrored:x}")]
    Cluster { mirrored: u64, now: u64 },
    #[error("the source has another history ({now}, not {mirrored}): it was emptied, restored or forced")]
    Id { mirrored: String, now: String },
    #[error(
        "the source has another history: the mirror is at revision {mirrored}, but the source only at {now}"
    )]
    Revision { mirrored: i64, now: i64 },
    #[error("the source has another history: its keys at revision {0} are not those that were mirrored")]
    Keys(i64),
    #[error(
        "the source's revision has jumped from {mirrored} to {now}: it was probably restored, recovered or forced"
    )]
    Bump { mirrored: i64, now: i64 },
}

impl From<HistoryError> for CliError {
    fn from(error: HistoryError) -> Self {
        refusal_to_overwrite(error.to_string())
    }
}

impl SourceIdentity {
    /// Whether the ids say that this is the mirrored history.
    fn continues(&self, cluster: u64, state: &MirrorState) -> Result<bool, HistoryError> {
        if self.cluster != cluster {
            return Err(HistoryError::Cluster { mirrored: cluster, now: self.cluster });
        }
        match (&state.history, &self.history) {
            (Some(mirrored), Some(now)) if mirrored != now => {
                Err(HistoryError::Id { mirrored: mirrored.clone(), now: now.clone() })
            }
            _ if self.revision < state.revision => {
                Err(HistoryError::Revision { mirrored: state.revision, now: self.revision })
            }
            (mirrored, now) => Ok(mirrored.is_some() && now.is_some()),
        }
    }
}

impl Mirror {
    pub(super) async fn identify_source(&self) -> Result<SourceIdentity, CliError> {
        let reply = self.call_with_retry(&self.source, self.source_revision_request()).await?;
        let header = reply.header.unwrap_or_default();
        let history = match self.call_with_retry(&self.source, HistoryRequest {}).await {
            Ok(reply) => Some(reply.id).filter(|id| !id.is_empty()),
            Err(error) if error.code() == Some(Code::Unimplemented) => None,
            Err(error) => return Err(error.into()),
        };
        Ok(SourceIdentity { cluster: header.cluster_id, revision: header.revision, history })
    }

    /// Fails if the source has another history than the position. Returns false if that cannot be told.
    pub(super) async fn check_history(&self, position: &mut MirrorPosition) -> Result<bool, CliError> {
        let Some(state) = position.state().cloned() else { return Ok(true) };
        let keys =
            if state.is_complete { Some(self.source_keys(state.revision).into_digest().await) } else { None };
        // Asked last, because the reading waits for a source that is down, which may return as another one.
        let source = self.identify_source().await?;
        let error = match (source.continues(position.cluster(), &state), keys) {
            (Err(error), _) => error,
            (Ok(has_same_id), None) => return Ok(has_same_id),
            (Ok(has_same_id), Some(Err(error))) if is_compacted(&error) => return Ok(has_same_id),
            // It had not reached the mirrored revision.
            (_, Some(Err(error))) if error.code() == Some(Code::OutOfRange) => {
                HistoryError::Keys(state.revision)
            }
            (_, Some(Err(error))) => return Err(error.into()),
            (_, Some(Ok(digest))) if state.digest.is_some_and(|mirrored| mirrored != digest) => {
                HistoryError::Keys(state.revision)
            }
            // A position without a digest may be of another history. The destination then differs from this digest, and from the
            // values before each change, so its keys count as those of another client.
            (_, Some(Ok(digest))) => {
                position.learn(MirrorState { history: source.history, digest: Some(digest), ..state });
                return Ok(true);
            }
        };
        // This id must prove nothing to a later run, when a compaction has removed the evidence.
        if state.history.is_some() && state.history == source.history {
            let state = MirrorState { history: None, ..state };
            self.write_if_unchanged(&[], &ModRevisions::new(), position, state).await?;
        }
        Err(error.into())
    }

    /// Fails if the ids show that the source was replaced.
    pub(super) async fn check_source_ids(&self, position: &MirrorPosition) -> Result<(), CliError> {
        let Some(state) = position.state() else { return Ok(()) };
        self.identify_source().await?.continues(position.cluster(), state)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_ids_count_as_the_same_history() {
        let ids = [None, Some("a".to_owned()), Some("b".to_owned())];
        for (mirrored, now) in ids.iter().flat_map(|one| ids.iter().map(move |other| (one, other))) {
            let state = MirrorState { revision: 10, history: mirrored.clone(), ..Default::default() };
            let source = |cluster, revision| SourceIdentity { cluster, revision, history: now.clone() };
            let expected = if mirrored.is_some() && now.is_some() {
                (mirrored == now).then_some(true)
            } else {
                Some(false)
            };
            assert_eq!(source(1, 10).continues(1, &state).ok(), expected, "{mirrored:?} {now:?}");
            assert!(
                source(1, 9).continues(1, &state).is_err() && source(2, 10).continues(1, &state).is_err()
            );
        }
    }
}

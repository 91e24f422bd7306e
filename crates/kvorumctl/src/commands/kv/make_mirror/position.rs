//! The position of a mirror, saved in a key at the destination and updated in the same transactions as the mirrored
//! keys.
//!
//! INVARIANT: if the saved position is not the one last written by this process, nothing is written.

use std::time::Duration;

use bytes::Bytes;
use client::Client;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, PutRequest, RangeRequest};
use serde_json::{Value, json};

use crate::error::CliError;

/// The progress of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MirrorStage {
    /// The keys at this revision are being copied. Each copy saves this first, so that delayed writes of an earlier
    /// copy fail.
    Copying(i64),
    /// All changes up to this revision have been mirrored.
    At(i64),
}

/// The position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MirrorPosition {
    key: Bytes,
    /// The ID of the source cluster in hex, and the prefix there.
    cluster: String,
    prefix: String,
    /// The prefix at the destination.
    dest_prefix: String,
    /// The last known value of the key; `None` if it does not exist.
    stored: Option<Bytes>,
    stage: Option<MirrorStage>,
}

impl MirrorPosition {
    /// The position of a mirror of `prefix` in `cluster` to `dest_prefix`, saved in `key`. It is not read yet.
    pub(super) fn new(key: &str, cluster: u64, prefix: &str, dest_prefix: &str) -> Self {
        Self {
            key: Bytes::copy_from_slice(key.as_bytes()),
            cluster: format!("{cluster:x}"),
            prefix: prefix.to_owned(),
            dest_prefix: dest_prefix.to_owned(),
            stored: None,
            stage: None,
        }
    }

    /// The key of the position. The mirror does not write other data to it.
    pub(super) fn key(&self) -> &Bytes {
        &self.key
    }

    /// The mirrored revision, or `None` if a copy was not completed.
    pub(super) fn mirrored_revision(&self) -> Option<i64> {
        match self.stage {
            Some(MirrorStage::At(revision)) => Some(revision),
            Some(MirrorStage::Copying(_)) | None => None,
        }
    }

    /// Reads the position from the destination.
    pub(super) async fn load(&mut self, target: &Client, timeout: Option<Duration>) -> Result<(), CliError> {
        self.load_with_revision(target, timeout).await.map(drop)
    }

    /// Reads the position from the destination. Returns the revision at which it was read.
    pub(super) async fn load_with_revision(
        &mut self,
        target: &Client,
        timeout: Option<Duration>,
    ) -> Result<i64, CliError> {
        let request = RangeRequest { key: self.key.clone(), ..Default::default() };
        let reply = target.call(request, timeout).await?;
        let revision = reply.header.map_or(0, |header| header.revision);
        let stored = reply.kvs.into_iter().next().map(|pair| pair.value);
        self.stage = stored.as_ref().map(|stored| self.decode(stored)).transpose()?;
        self.stored = stored;
        Ok(revision)
    }

    /// Whether the last known value is this stage.
    pub(super) fn is_at_stage(&self, stage: MirrorStage) -> bool {
        self.stored.as_ref() == Some(&self.encode(stage))
    }

    /// A comparison that fails if the position was changed by another process.
    pub(super) fn unchanged_txn_compare(&self) -> Compare {
        let (target, union) = match &self.stored {
            Some(stored) => (CompareTarget::Value, TargetUnion::Value(stored.clone())),
            None => (CompareTarget::Version, TargetUnion::Version(0)),
        };
        Compare {
            result: CompareResult::Equal.into(),
            target: target.into(),
            key: self.key.clone(),
            target_union: Some(union),
            ..Default::default()
        }
    }

    /// A request that saves a new stage.
    pub(super) fn put_request(&self, stage: MirrorStage) -> Request {
        Request::RequestPut(PutRequest {
            key: self.key.clone(),
            value: self.encode(stage),
            ..Default::default()
        })
    }

    /// Records that the stage was saved.
    pub(super) fn mark_saved(&mut self, stage: MirrorStage) {
        self.stored = Some(self.encode(stage));
        self.stage = Some(stage);
    }

    /// The error if another process has changed the position.
    pub(super) fn conflict_error(&self) -> CliError {
        let key = self.key.escape_ascii();
        CliError::general(format!(
            "another mirror uses the position {key} at the destination; this one stops"
        ))
    }

    fn encode(&self, stage: MirrorStage) -> Bytes {
        let (name, revision) = match stage {
            MirrorStage::Copying(revision) => ("copying", revision),
            MirrorStage::At(revision) => ("revision", revision),
        };
        json!({"cluster": self.cluster, "prefix": self.prefix, "destPrefix": self.dest_prefix, name: revision})
            .to_string()
            .into()
    }

    fn decode(&self, stored: &[u8]) -> Result<MirrorStage, CliError> {
        let key = self.key.escape_ascii().to_string();
        let value: Value = serde_json::from_slice(stored).unwrap_or_default();
        let (cluster, prefix) = (value["cluster"].as_str(), value["prefix"].as_str());
        let stage = value["revision"].as_i64().map(MirrorStage::At);
        let stage = stage.or_else(|| value["copying"].as_i64().map(MirrorStage::Copying));
        let Some(((cluster, prefix), stage)) = cluster.zip(prefix).zip(stage) else {
            let text = format!(
                "{key} at the destination does not contain the position of a mirror: use another key"
            );
            return Err(CliError::general(text));
        };
        // Older positions lack this field.
        let dest_prefix = value["destPrefix"].as_str().unwrap_or(&self.dest_prefix);
        if dest_prefix != self.dest_prefix {
            return Err(CliError::general(format!(
                "{key} at the destination is the position of a mirror to {dest_prefix:?}, not to {:?}: use another key, \
                 or delete this one to copy everything again",
                self.dest_prefix
            )));
        }
        if (cluster, prefix) == (self.cluster.as_str(), self.prefix.as_str()) {
            return Ok(stage);
        }
        Err(CliError::general(format!(
            "{key} at the destination is the position of another mirror, of {prefix:?} of cluster {cluster}, not of {:?} of {}: \
             use another key, or delete this one to copy everything again",
            self.prefix, self.cluster
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_of_another_mirror_is_refused() {
        let position = MirrorPosition::new("mirror/app", 0xcafe, "app/", "copy/");
        let stored = position.encode(MirrorStage::At(7));
        assert_eq!(position.decode(&stored).ok(), Some(MirrorStage::At(7)));
        let older = br#"{"cluster":"cafe","prefix":"app/","copying":5}"#;
        assert_eq!(position.decode(older).ok(), Some(MirrorStage::Copying(5)));
        for other in [
            MirrorPosition::new("mirror/app", 0xcafe, "app/", "new/"),
            MirrorPosition::new("mirror/app", 0xcafe, "", "copy/"),
            MirrorPosition::new("mirror/app", 1, "app/", "copy/"),
        ] {
            let refused = other.decode(&stored).expect_err("another mirror");
            let text = refused.text.unwrap_or_default();
            assert!(text.contains("delete this one to copy everything again"), "{text}");
        }
    }
}

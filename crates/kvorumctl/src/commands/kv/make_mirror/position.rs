//! The position of a mirror, saved in a key at the destination and updated in the same transactions as the mirrored
//! keys.
//!
//! INVARIANT: if the saved position is not the one last written by this process, nothing is written.

use bytes::Bytes;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use serde_json::{Value, json};

use super::change::Digest;
use super::refusal_to_overwrite;
use crate::error::{CliError, CliResult};

/// The progress of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MirrorState {
    /// The revision of the source.
    pub(super) revision: i64,
    /// Whether the destination has everything up to that revision. Otherwise its keys are being copied.
    pub(super) is_complete: bool,
    /// The id of the source's history, if the source tells it.
    pub(super) history: Option<String>,
    /// What the mirror has left at the destination. It is unknown during the first copy, and in positions of 0.3.
    pub(super) digest: Option<Digest>,
}

/// The position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MirrorPosition {
    key: Bytes,
    /// The ID of the source cluster, and the prefix there.
    cluster: u64,
    prefix: String,
    /// The prefix at the destination.
    dest_prefix: String,
    /// The destination's revision of the key; 0 if it does not exist.
    mod_revision: i64,
    state: Option<MirrorState>,
    was_written: bool,
}

impl MirrorPosition {
    /// The position of a mirror of `prefix` in `cluster` to `dest_prefix`, saved in `key`. It is not read yet.
    pub(super) fn new(key: &str, cluster: u64, prefix: &str, dest_prefix: &str) -> Self {
        Self {
            key: Bytes::copy_from_slice(key.as_bytes()),
            cluster,
            prefix: prefix.to_owned(),
            dest_prefix: dest_prefix.to_owned(),
            mod_revision: 0,
            state: None,
            was_written: false,
        }
    }

    pub(super) fn key(&self) -> &Bytes {
        &self.key
    }

    pub(super) fn cluster(&self) -> u64 {
        self.cluster
    }

    /// The revision of the mirror's last write at the destination, apart from those of a first copy.
    pub(super) fn mod_revision(&self) -> i64 {
        self.mod_revision
    }

    /// `None` before the first copy begins.
    pub(super) fn state(&self) -> Option<&MirrorState> {
        self.state.as_ref()
    }

    /// Whether this process has saved it.
    pub(super) fn was_written(&self) -> bool {
        self.was_written
    }

    pub(super) fn read_request(&self) -> RangeRequest {
        RangeRequest { key: self.key.clone(), ..Default::default() }
    }

    /// Takes the reply to [`Self::read_request`]. With `is_discarded`, any mirror's position counts as none.
    pub(super) fn load(&mut self, reply: &RangeResponse, is_discarded: bool) -> CliResult {
        let Some(pair) = reply.kvs.first() else { return Ok(()) };
        let (key, value) = (self.key.escape_ascii(), serde_json::from_slice(&pair.value).unwrap_or_default());
        let Some((cluster, prefix, state)) = decode(&value) else {
            let text = format!(
                "{key} at the destination does not contain the position of a mirror: use another key"
            );
            return Err(CliError::general(text));
        };
        self.mod_revision = pair.mod_revision;
        if is_discarded {
            return Ok(());
        }
        // Older positions lack this field.
        let dest_prefix = value["destPrefix"].as_str().unwrap_or(&self.dest_prefix);
        if (prefix, dest_prefix) != (self.prefix.as_str(), self.dest_prefix.as_str()) {
            return Err(CliError::general(format!(
                "{key} at the destination is the position of another mirror, from {prefix:?} to {dest_prefix:?}, not from \
                 {:?} to {:?}: use another key, or --overwrite to copy everything again",
                self.prefix, self.dest_prefix
            )));
        }
        if cluster != format!("{:x}", self.cluster) {
            return Err(refusal_to_overwrite(format!(
                "{key} at the destination is the position of another mirror, of cluster {cluster}, not of {:x}",
                self.cluster
            )));
        }
        self.state = Some(state);
        Ok(())
    }

    /// Records what was found out about the source. It is saved with the next write.
    pub(super) fn learn(&mut self, state: MirrorState) {
        self.state = Some(state);
    }

    /// Records that the state was saved at this revision of the destination.
    pub(super) fn mark_saved(&mut self, state: MirrorState, mod_revision: i64) {
        (self.state, self.mod_revision, self.was_written) = (Some(state), mod_revision, true);
    }

    /// The error if another process has changed the position.
    pub(super) fn conflict_error(&self) -> CliError {
        let key = self.key.escape_ascii();
        CliError::general(format!(
            "another mirror uses the position {key} at the destination, or the destination was restored; this one stops"
        ))
    }

    pub(super) fn encode(&self, state: &MirrorState) -> Bytes {
        let stage = if state.is_complete { "revision" } else { "copying" };
        let cluster = format!("{:x}", self.cluster);
        let mut value = json!({"cluster": cluster, "prefix": self.prefix, "destPrefix": self.dest_prefix, stage: state.revision});
        if let Some(history) = &state.history {
            value["history"] = history.as_str().into();
        }
        if let Some(Digest(digest)) = state.digest {
            value["digest"] = format!("{digest:032x}").into();
        }
        value.to_string().into()
    }
}

/// The cluster, the prefix and the state.
fn decode(value: &Value) -> Option<(&str, &str, MirrorState)> {
    let complete = value["revision"].as_i64();
    let state = MirrorState {
        revision: complete.or_else(|| value["copying"].as_i64())?,
        is_complete: complete.is_some(),
        history: value["history"].as_str().map(str::to_owned),
        digest: value["digest"].as_str().and_then(|digits| u128::from_str_radix(digits, 16).ok()).map(Digest),
    };
    Some((value["cluster"].as_str()?, value["prefix"].as_str()?, state))
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::KeyValue;

    use super::*;

    fn load(
        mut position: MirrorPosition,
        value: impl Into<Bytes>,
        is_discarded: bool,
    ) -> Result<Option<MirrorState>, String> {
        let kvs = vec![KeyValue { value: value.into(), mod_revision: 3, ..Default::default() }];
        let loaded = position.load(&RangeResponse { kvs, ..Default::default() }, is_discarded);
        loaded.map(|()| position.state).map_err(|error| error.to_text())
    }

    fn own() -> MirrorPosition {
        MirrorPosition::new("mirror/app", 0xcafe, "app/", "copy/")
    }

    #[test]
    fn positions_of_all_releases_are_read() {
        let state = MirrorState {
            revision: 7,
            is_complete: true,
            history: Some("ab".into()),
            digest: Some(Digest(9)),
        };
        assert_eq!(load(own(), own().encode(&state), false), Ok(Some(state)));
        for (older, is_complete) in [
            (r#"{"cluster":"cafe","prefix":"app/","copying":5}"#, false),
            (r#"{"cluster":"cafe","prefix":"app/","destPrefix":"copy/","revision":5}"#, true),
        ] {
            let state = MirrorState { revision: 5, is_complete, ..Default::default() };
            assert_eq!(load(own(), older, false), Ok(Some(state)));
        }
    }

    #[test]
    fn position_of_another_mirror_is_refused_unless_it_is_discarded() {
        let stored = own().encode(&MirrorState::default());
        for other in [
            MirrorPosition::new("mirror/app", 0xcafe, "app/", "new/"),
            MirrorPosition::new("mirror/app", 0xcafe, "", "copy/"),
            MirrorPosition::new("mirror/app", 1, "app/", "copy/"),
        ] {
            let text = load(other.clone(), stored.clone(), false).expect_err("another mirror");
            assert!(text.contains("another mirror") && text.contains("--overwrite"), "{text}");
            assert_eq!(load(other, stored.clone(), true), Ok(None));
        }
        assert!(load(own(), "somebody's value", true).is_err());
    }
}

//! The position of a mirror, saved in a key at the destination and updated in the same transactions as the mirrored
//! keys.
//!
//! INVARIANT: if the saved position is not the one last written by this process, nothing is written.

use bytes::Bytes;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use serde_json::{Value, json};
use stdx::Sha256;

use super::change::Digest;
use super::refusal_to_overwrite;
use crate::error::{CliError, CliResult};

/// The default keys of all mirrors start with this. No mirror copies, compares or deletes such a key.
pub(super) const DEFAULT_KEYS_PREFIX: &str = "__kvorumctl/mirror/";

/// The default key of a mirror with these flags, up to the id of its source.
pub(super) fn default_key_prefix(prefix: &str, dest_prefix: &str, start_revision: i64) -> String {
    let mut hash = Sha256::new();
    for text in [prefix, dest_prefix] {
        hash.update(&(text.len() as u64).to_be_bytes());
        hash.update(text.as_bytes());
    }
    hash.update(&start_revision.to_be_bytes());
    format!("{DEFAULT_KEYS_PREFIX}{}/", hex::encode(&hash.finalize()[..8]))
}

/// The progress of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MirrorState {
    /// The revision of the source.
    pub(super) revision: i64,
    /// Whether the destination has everything up to that revision. Otherwise its keys are being copied.
    pub(super) is_complete: bool,
    /// The id of the source's history, if the source tells it.
    pub(super) history: Option<String>,
    /// What the mirror has left at the destination. It is unknown during a first copy that overwrites, with `--rev`, and in
    /// positions of 0.3.
    pub(super) digest: Option<Digest>,
    /// With `--rev`, the destination's revision at the first start. Keys that are not newer may have any value.
    pub(super) dest_start_revision: Option<i64>,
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
    /// That of `--rev`, or 0.
    start_revision: i64,
    /// The endpoints of the source.
    endpoints: Vec<String>,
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
            start_revision: 0,
            endpoints: Vec::new(),
            mod_revision: 0,
            state: None,
            was_written: false,
        }
    }

    pub(super) fn with_start_revision(self, start_revision: i64) -> Self {
        Self { start_revision, ..self }
    }

    pub(super) fn with_endpoints(self, endpoints: Vec<String>) -> Self {
        Self { endpoints, ..self }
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
        let start_revision = value["startRevision"].as_i64().unwrap_or(0);
        if start_revision != self.start_revision {
            return Err(CliError::general(format!(
                "{key} at the destination is the position of another mirror, with --rev={start_revision}: use another key, or \
                 --overwrite to start again"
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
        value["endpoints"] = self.endpoints.clone().into();
        if let Some(history) = &state.history {
            value["history"] = history.as_str().into();
        }
        if let Some(Digest(digest)) = state.digest {
            value["digest"] = format!("{digest:032x}").into();
        }
        if let Some(revision) = state.dest_start_revision {
            value["startRevision"] = self.start_revision.into();
            value["destStartRevision"] = revision.into();
        }
        value.to_string().into()
    }
}

/// Whether a saved position names one of these endpoints as its source.
pub(super) fn has_endpoint(saved: &[u8], endpoints: &[String]) -> bool {
    let value: Value = serde_json::from_slice(saved).unwrap_or_default();
    value["endpoints"]
        .as_array()
        .is_some_and(|saved| endpoints.iter().any(|url| saved.iter().any(|old| old == url)))
}

/// The cluster, the prefix and the state.
fn decode(value: &Value) -> Option<(&str, &str, MirrorState)> {
    let complete = value["revision"].as_i64();
    let state = MirrorState {
        revision: complete.or_else(|| value["copying"].as_i64())?,
        is_complete: complete.is_some(),
        history: value["history"].as_str().map(str::to_owned),
        digest: value["digest"].as_str().and_then(|digits| u128::from_str_radix(digits, 16).ok()).map(Digest),
        dest_start_revision: value["destStartRevision"].as_i64(),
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
            dest_start_revision: None,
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

    /// A later release that computes another key would lose every position.
    #[test]
    fn default_key_is_stable_and_differs_with_each_flag() {
        let key = default_key_prefix("app/", "copy/", 0);
        assert_eq!(key, "__kvorumctl/mirror/b1ba44484e77f5ad/");
        for (prefix, dest_prefix, revision) in
            [("app/c", "opy/", 0), ("app/", "app/", 0), ("app/", "copy/", 1)]
        {
            assert_ne!(default_key_prefix(prefix, dest_prefix, revision), key);
        }
    }

    #[test]
    fn position_of_another_mirror_is_refused_unless_it_is_discarded() {
        let stored = own().encode(&MirrorState::default());
        for other in [
            MirrorPosition::new("mirror/app", 0xcafe, "app/", "new/"),
            MirrorPosition::new("mirror/app", 0xcafe, "", "copy/"),
            MirrorPosition::new("mirror/app", 1, "app/", "copy/"),
            own().with_start_revision(7),
        ] {
            let text = load(other.clone(), stored.clone(), false).expect_err("another mirror");
            assert!(text.contains("another mirror") && text.contains("--overwrite"), "{text}");
            assert_eq!(load(other, stored.clone(), true), Ok(None));
        }
        assert!(load(own(), "somebody's value", true).is_err());
    }
}

//! `make-mirror --verify`: checks whether both clusters have the same keys and values.
//!
//! With `--position`, the destination is read at one revision, and the source at the revision of the position at that
//! time. So later changes are not included on either side. Otherwise both are read in their current state, so that
//! "equal" also means that the mirror has no lag. A side whose revision is compacted is read on in its current state.

use client::ClientError;
use proto::mvccpb::KeyValue;
use serde_json::{Value, json};
use stdx::Sha256;
use tokio::time::sleep;

use super::{Mirror, RETRY_DELAY};
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{Fields, Output, Printable};
use crate::session::Session;

/// The maximum number of differences that are listed.
const LISTED_MAX: usize = 20;
/// The number of attempts. A source transaction that exceeds the limits of the destination may be written only partly.
const ATTEMPTS_MAX: usize = 3;

/// The summary of one side.
#[derive(Clone, Debug, Default)]
struct KeySummary {
    revision: i64,
    keys: u64,
    bytes: u64,
    hasher: Sha256,
}

/// The result of a comparison.
#[derive(Default)]
struct KeyComparison {
    source: KeySummary,
    target: KeySummary,
    different: u64,
    /// The first differences, with a description.
    differences: Vec<String>,
    /// Whether a compaction has made it read keys that the mirror may have written after the compared position.
    is_outdated: bool,
}

impl Mirror {
    /// Compares both sides and prints the result. Fails if they differ.
    pub(super) async fn verify(&self, session: &Session) -> CliResult {
        let mut attempts = 1;
        let compared = loop {
            let compared = self.compare_clusters().await?;
            if compared.different == 0 || attempts == ATTEMPTS_MAX || self.flags.position.is_none() {
                break compared;
            }
            attempts += 1;
            sleep(RETRY_DELAY).await;
        };
        if compared.different > 0 && compared.is_outdated {
            return Err(CliError::general(
                "the destination was compacted during each attempt to compare it, while the mirror wrote there: stop the \
                 mirror, or keep more history at the destination",
            ));
        }
        session.show(&compared)?;
        if compared.different == 0 {
            return Ok(());
        }
        let mut failure = CliError::general(format!("{} keys differ", compared.different));
        if self.flags.position.is_none() {
            failure.details.push(
                "hint: if the source is changing, compare both at the same revision: use --position with the key that the \
                 mirror prints when it starts"
                    .to_owned(),
            );
        }
        Err(failure)
    }

    async fn compare_clusters(&self) -> Result<KeyComparison, CliError> {
        if self.flags.position.is_none() {
            return Ok(self.compare_at_revisions(0, 0).await?.0);
        }
        let (position, read_at) = self.load_position().await?;
        let state = position.state().filter(|state| state.is_complete).ok_or_else(|| {
            CliError::general(format!(
                "the first copy is not complete yet, so there is nothing to compare (position {})",
                position.key().escape_ascii()
            ))
        })?;
        let (mut compared, was_compacted) = self.compare_at_revisions(state.revision, read_at).await?;
        compared.is_outdated =
            was_compacted && self.load_position().await?.0.mod_revision() != position.mod_revision();
        Ok(compared)
    }

    /// Also returns whether `target_at` was compacted meanwhile.
    async fn compare_at_revisions(
        &self,
        source_at: i64,
        target_at: i64,
    ) -> Result<(KeyComparison, bool), ClientError> {
        // The prefix may have had no changes since a revision that is compacted.
        let mut source = self.source_keys(source_at).skipping_compaction();
        let mut target = self.target_keys(target_at);
        let mut compared = KeyComparison::default();
        (compared.source.revision, compared.target.revision) =
            (source.revision().await?, target.revision().await?);
        let name = |pair: &KeyValue| pair.key.slice(self.flags.target_prefix().len().min(pair.key.len())..);
        while let Some((here, there)) = source.next_pair(&mut target).await? {
            if self.flags.keep_other_keys && here.is_none() {
                continue;
            }
            for (summary, pair) in [(&mut compared.source, &here), (&mut compared.target, &there)] {
                if let Some(pair) = pair {
                    summary.add(&name(pair), &pair.value);
                }
            }
            let (pair, how) = match (here, there) {
                (Some(here), None) => (here, "missing at the destination"),
                (None, Some(there)) => (there, "only at the destination"),
                (Some(here), Some(there)) if here.value != there.value => (here, "different value"),
                _ => continue,
            };
            compared.different += 1;
            if compared.differences.len() < LISTED_MAX {
                compared.differences.push(format!("{how}: {}", go::quote(&name(&pair))));
            }
        }
        Ok((compared, target.compacted_revision().is_some()))
    }
}

impl KeySummary {
    /// Adds a key, without its prefix.
    fn add(&mut self, key: &[u8], value: &[u8]) {
        for part in [key, value] {
            self.hasher.update(&(part.len() as u64).to_be_bytes());
            self.hasher.update(part);
            self.bytes += part.len() as u64;
        }
        self.keys += 1;
    }

    fn sha256(&self) -> String {
        hex::encode(self.hasher.clone().finalize())
    }

    fn format_line(&self, name: &str) -> String {
        let (size, sha256, Self { revision, keys, .. }) = (go::format_size(self.bytes), self.sha256(), self);
        format!("{name:<11} {keys} keys, {size}, at revision {revision}, sha256 {sha256}\n")
    }

    fn json(&self) -> Value {
        json!({"revision": self.revision, "keys": self.keys, "bytes": self.bytes, "sha256": self.sha256()})
    }
}

impl Printable for KeyComparison {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let verdict = if self.different == 0 { "equal\n" } else { "different\n" };
        let named = self.differences.iter().map(|line| format!("{line}\n")).collect::<Vec<_>>().concat();
        (self.source.format_line("source") + &self.target.format_line("destination") + &named + verdict)
            .into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        json!({
            "equal": self.different == 0,
            "source": self.source.json(),
            "destination": self.target.json(),
            "different": self.different,
            "named": self.differences,
        })
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.push_value("Equal", self.different == 0);
        for (name, found) in [("Source", &self.source), ("Destination", &self.target)] {
            fields.push_value(&format!("{name}Revision"), found.revision);
            fields.push_value(&format!("{name}Keys"), found.keys);
            fields.push_value(&format!("{name}Bytes"), found.bytes);
            fields.push_quoted(&format!("{name}SHA256"), found.sha256().as_bytes());
        }
        fields.push_value("Different", self.different);
        fields
    }
}

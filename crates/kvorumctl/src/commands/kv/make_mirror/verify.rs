//! `make-mirror --verify`: checks whether both clusters have the same keys and values.
//!
//! With a position, the destination is read at one revision, and the source at the revision of the position at that
//! time. So later changes are not included on either side. Without a position, both are read in their current state.

use bytes::Bytes;
use client::Client;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::time::sleep;

use super::copy::next_key;
use super::position::MirrorPosition;
use super::{Mirror, RETRY_DELAY};
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{Fields, Output, Printable};
use crate::session::Session;

/// The number of keys per read.
const PAGE_KEYS: i64 = 256;
/// The maximum number of differences that are listed.
const LISTED_MAX: usize = 20;
/// The number of attempts. A source transaction that exceeds the limits of the destination may be written only partly.
const ATTEMPTS_MAX: usize = 3;

/// One side of the comparison, read in order.
struct KeyReader<'a> {
    mirror: &'a Mirror,
    client: &'a Client,
    /// The prefix of its keys.
    prefix: &'a [u8],
    /// A key that is not part of the mirror.
    skipped: Option<&'a Bytes>,
    next: Option<Bytes>,
    range_end: Bytes,
    page: std::vec::IntoIter<KeyValue>,
    hasher: Sha256,
    summary: KeySummary,
}

/// The summary of one side.
#[derive(Clone, Debug, Default)]
struct KeySummary {
    revision: i64,
    keys: u64,
    bytes: u64,
    sha256: String,
}

/// The result of a comparison.
struct KeyComparison {
    source: KeySummary,
    target: KeySummary,
    different: u64,
    /// The first differences, with a description.
    differences: Vec<String>,
}

impl Mirror {
    /// Compares both sides and prints the result. Fails if they differ.
    pub(super) async fn verify(&mut self, session: &Session) -> CliResult {
        if let Some(key) = self.flags.position.clone() {
            self.init_position(&key).await?;
        }
        let mut attempts = 1;
        let compared = loop {
            let compared = self.compare_clusters().await?;
            if compared.different == 0 || attempts == ATTEMPTS_MAX || self.position.is_none() {
                break compared;
            }
            attempts += 1;
            sleep(RETRY_DELAY).await;
        };
        session.show(&compared)?;
        if compared.different == 0 {
            return Ok(());
        }
        let mut failure = CliError::general(format!("{} keys differ", compared.different));
        if self.position.is_none() {
            failure.details.push(
                "hint: if the source is changing, use --position to compare both at the same revision"
                    .to_owned(),
            );
        }
        Err(failure)
    }

    async fn init_position(&mut self, key: &str) -> CliResult {
        let header =
            self.source.call(self.source_revision_request(), self.timeout).await?.header.unwrap_or_default();
        self.position =
            Some(MirrorPosition::new(key, header.cluster_id, &self.flags.prefix, self.flags.target_prefix()));
        Ok(())
    }

    async fn compare_clusters(&self) -> Result<KeyComparison, CliError> {
        let (mut source_at, mut target_at) = (0, 0);
        if let Some(position) = &self.position {
            let (mut position, name) = (position.clone(), position.key().escape_ascii().to_string());
            target_at = position.load_with_revision(&self.target, self.timeout).await?;
            source_at = position.mirrored_revision().ok_or_else(|| {
                CliError::general(format!(
                    "the first copy is not complete yet, so there is nothing to compare (position {name})"
                ))
            })?;
        }
        let compacted = |failure: &CliError| {
            failure.text.as_ref().is_some_and(|text| text.contains("required revision has been compacted"))
        };
        match self.compare_at_revisions(source_at, target_at).await {
            // The revision is compacted. There may have been no later changes with this prefix, so compare with the
            // current state.
            Err(failure) if compacted(&failure) && source_at > 0 => {
                self.compare_at_revisions(0, target_at).await
            }
            compared => compared,
        }
    }

    async fn compare_at_revisions(&self, source_at: i64, target_at: i64) -> Result<KeyComparison, CliError> {
        let skipped = self.position.as_ref().map(MirrorPosition::key);
        let target_prefix = self.flags.target_prefix().as_bytes();
        let mut source = KeyReader::new(
            self,
            &self.source,
            self.flags.prefix.as_bytes(),
            None,
            self.source_range(),
            source_at,
        );
        let mut target =
            KeyReader::new(self, &self.target, target_prefix, skipped, self.target_range(), target_at);
        let (mut here, mut there) = (source.next().await?, target.next().await?);
        let (mut different, mut differences) = (0, Vec::new());
        let mut differs = |key: &[u8], how: &str| {
            different += 1;
            if differences.len() < LISTED_MAX {
                differences.push(format!("{how}: {}", go::quote(key)));
            }
        };
        loop {
            let order = match (&here, &there) {
                (None, None) => break,
                (Some(_), None) => std::cmp::Ordering::Less,
                (None, Some(_)) => std::cmp::Ordering::Greater,
                (Some((here, _)), Some((there, _))) => here.cmp(there),
            };
            match (order, &here, &there) {
                (std::cmp::Ordering::Less, Some((key, _)), _) => differs(key, "missing at the destination"),
                (std::cmp::Ordering::Greater, _, Some((key, _))) => differs(key, "only at the destination"),
                (_, Some((key, value)), Some((_, other))) if value != other => {
                    differs(key, "different value");
                }
                _ => {}
            }
            if order.is_le() {
                here = source.next().await?;
            }
            if order.is_ge() {
                there = target.next().await?;
            }
        }
        Ok(KeyComparison {
            source: source.into_summary(),
            target: target.into_summary(),
            different,
            differences,
        })
    }
}

impl<'a> KeyReader<'a> {
    fn new(
        mirror: &'a Mirror,
        client: &'a Client,
        prefix: &'a [u8],
        skipped: Option<&'a Bytes>,
        range: (Bytes, Bytes),
        at: i64,
    ) -> Self {
        let summary = KeySummary { revision: at, ..KeySummary::default() };
        let (next, page) = (Some(range.0), Vec::new().into_iter());
        Self {
            mirror,
            client,
            prefix,
            skipped,
            next,
            range_end: range.1,
            page,
            hasher: Sha256::new(),
            summary,
        }
    }

    /// The next key without its prefix, and its value.
    async fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, CliError> {
        loop {
            for pair in self.page.by_ref() {
                if self.skipped == Some(&pair.key) {
                    continue;
                }
                let rest = pair.key.strip_prefix(self.prefix).unwrap_or(&pair.key);
                let rest = pair.key.slice_ref(rest);
                for part in [&rest, &pair.value] {
                    self.hasher.update((part.len() as u64).to_be_bytes());
                    self.hasher.update(part);
                    self.summary.bytes += part.len() as u64;
                }
                self.summary.keys += 1;
                return Ok(Some((rest, pair.value)));
            }
            let Some(key) = self.next.take() else { return Ok(None) };
            let request = RangeRequest {
                key,
                range_end: self.range_end.clone(),
                limit: PAGE_KEYS,
                revision: self.summary.revision,
                ..Default::default()
            };
            let reply = self.mirror.call_with_retry(self.client, request).await?;
            if self.summary.revision == 0 {
                self.summary.revision = reply.header.map_or(0, |header| header.revision);
            }
            self.next = reply.kvs.last().filter(|_| reply.more).map(|last| next_key(&last.key));
            self.page = reply.kvs.into_iter();
        }
    }

    fn into_summary(self) -> KeySummary {
        let sha256 =
            self.hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        KeySummary { sha256, ..self.summary }
    }
}

impl KeySummary {
    fn format_line(&self, name: &str) -> String {
        let (size, Self { revision, keys, sha256, .. }) = (go::format_size(self.bytes), self);
        format!("{name:<11} {keys} keys, {size}, at revision {revision}, sha256 {sha256}\n")
    }

    fn json(&self) -> Value {
        json!({"revision": self.revision, "keys": self.keys, "bytes": self.bytes, "sha256": self.sha256})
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
            fields.push_quoted(&format!("{name}SHA256"), found.sha256.as_bytes());
        }
        fields.push_value("Different", self.different);
        fields
    }
}

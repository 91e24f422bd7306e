//! What an import has done with each key, or would do: the counts, and the differences of a dry run.

use std::cell::RefCell;

use serde_json::{Map, Value, json};

use super::Api;
use super::format::insert_bytes_field;
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{Fields, Format, Output, Printable, eprint_line, print, print_line, to_go_json_line};

/// The maximum number of keys that a real run names for one reason.
pub(super) const NAMED_MAX: u64 = 20;
/// The limit for the keys and values of a dry run whose format needs them all at once.
const CHANGES_BYTES_MAX: usize = 64 * 1024 * 1024;

/// What happens to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Create,
    Update,
    Delete,
    Same,
    /// It has a lease or a TTL in the source.
    Leased,
    /// It has a lease or a TTL now, but none in the source, which may also lack the key.
    LeasedNow,
    /// Another client has written it since the import began.
    ChangedMeanwhile,
    /// A v2 file is in the place of a directory, or the reverse.
    Blocked,
    /// The cluster refuses its size, or the depth of its v2 path.
    TooLarge,
}

impl Outcome {
    pub(super) fn is_write(self) -> bool {
        matches!(self, Self::Create | Self::Update | Self::Delete)
    }
}

/// A key with its outcome.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    pub(super) api: Api,
    pub(super) key: &'a [u8],
    pub(super) outcome: Outcome,
    /// The values in the source and in the cluster.
    pub(super) value: Option<&'a [u8]>,
    pub(super) current: Option<&'a [u8]>,
}

/// Collects the outcomes of requests that run concurrently in one task.
pub(super) struct Reporter {
    output: Output,
    shows_values: bool,
    report: RefCell<ImportReport>,
}

/// The number of changes, made or simulated.
#[derive(Debug, Default)]
struct ImportReport {
    dry_run: bool,
    created: u64,
    updated: u64,
    deleted: u64,
    same: u64,
    /// This includes `leased_now`.
    leased: u64,
    leased_now: u64,
    changed_meanwhile: u64,
    blocked: u64,
    too_large: u64,
    revision: i64,
    changes: Vec<Value>,
    changes_bytes: usize,
}

impl Reporter {
    pub(super) fn new(output: Output, dry_run: bool, shows_values: bool) -> Self {
        Self {
            output,
            shows_values,
            report: RefCell::new(ImportReport { dry_run, ..ImportReport::default() }),
        }
    }

    pub(super) fn is_dry_run(&self) -> bool {
        self.report.borrow().dry_run
    }

    pub(super) fn record_revision(&self, revision: i64) {
        let mut report = self.report.borrow_mut();
        report.revision = report.revision.max(revision);
    }

    pub(super) fn record(&self, change: Change<'_>) -> CliResult {
        let report = &mut *self.report.borrow_mut();
        report.leased += u64::from(change.outcome == Outcome::LeasedNow);
        let count = match change.outcome {
            Outcome::Create => &mut report.created,
            Outcome::Update => &mut report.updated,
            Outcome::Delete => &mut report.deleted,
            Outcome::Same => &mut report.same,
            Outcome::Leased => &mut report.leased,
            Outcome::LeasedNow => &mut report.leased_now,
            Outcome::ChangedMeanwhile => &mut report.changed_meanwhile,
            Outcome::Blocked => &mut report.blocked,
            Outcome::TooLarge => &mut report.too_large,
        };
        *count += 1;
        let count = *count;
        let change = if self.shows_values { change } else { Change { value: None, current: None, ..change } };
        if !report.dry_run {
            let is_surprise = change.skip_reason().is_some() && change.outcome != Outcome::Leased;
            if is_surprise && count <= NAMED_MAX {
                eprint_line(&change.to_line());
            }
            return Ok(());
        }
        match self.output.format {
            _ if change.outcome == Outcome::Same => Ok(()),
            Format::Simple => print_line(&change.to_line()),
            Format::JsonLines => print(to_go_json_line(&change.to_json()).as_bytes()),
            Format::Json | Format::Yaml => report.keep_change(change),
            Format::Fields | Format::Protobuf | Format::Table => Ok(()),
        }
    }

    pub(super) fn summary(&self) -> String {
        self.report.borrow().summary()
    }

    /// Prints the report. Fails if keys still differ for a reason that the user has to remove, also after a dry run.
    pub(super) fn finish(&self) -> CliResult {
        let report = self.report.borrow();
        self.output.show(&*report)?;
        let failures = [
            (
                report.blocked,
                "some v2 nodes were not imported, because the cluster has a file where the source has a directory, or the reverse: \
                 delete those nodes, or add --delete",
            ),
            (
                report.leased_now,
                "some keys still differ from the source, because they have a lease or TTL now and may be locks: if no client needs \
                 them, delete them and import again",
            ),
            (
                report.too_large,
                "some keys were not imported, because they exceed --max-request-bytes or the limits of a v2 path",
            ),
        ];
        let mut texts = failures.into_iter().filter(|(count, _)| *count > 0).map(|(_, text)| text.to_owned());
        let Some(first) = texts.next() else { return Ok(()) };
        Err(CliError { details: texts.collect(), ..CliError::general(first) })
    }
}

impl Change<'_> {
    fn skip_reason(&self) -> Option<&'static str> {
        match self.outcome {
            Outcome::Leased => Some("it has a lease or TTL"),
            Outcome::LeasedNow => Some("it has a lease or TTL now, but had none in the source"),
            Outcome::TooLarge => Some("it is too large or too deep for the cluster"),
            Outcome::ChangedMeanwhile => Some("another client has changed it meanwhile"),
            Outcome::Blocked => Some("a file is in the place of a directory, or the reverse"),
            Outcome::Create | Outcome::Update | Outcome::Delete | Outcome::Same => None,
        }
    }

    fn sign_and_action(&self) -> (char, &'static str) {
        match self.outcome {
            Outcome::Create => ('+', "create"),
            Outcome::Update => ('~', "update"),
            Outcome::Delete => ('-', "delete"),
            _ => ('!', "skip"),
        }
    }

    fn to_line(self) -> String {
        let api = if self.api == Api::V2 { "v2 " } else { "" };
        let value = self.value.map_or_default(|value| format!(" = {}", go::quote(value)));
        let current = self.current.map_or_default(|value| format!(" (now {})", go::quote(value)));
        let reason = self.skip_reason().map_or_default(|reason| format!(": {reason}"));
        format!("{} {api}{}{value}{current}{reason}", self.sign_and_action().0, go::quote(self.key))
    }

    fn to_json(self) -> Value {
        let mut object = Map::new();
        object.insert("action".to_owned(), self.sign_and_action().1.into());
        object.insert("api".to_owned(), if self.api == Api::V2 { "v2" } else { "v3" }.into());
        for (name, bytes) in [("key", Some(self.key)), ("value", self.value), ("current", self.current)] {
            if let Some(bytes) = bytes {
                insert_bytes_field(&mut object, name, bytes);
            }
        }
        object.extend(self.skip_reason().map(|reason| ("reason".to_owned(), reason.into())));
        Value::Object(object)
    }
}

impl ImportReport {
    fn keep_change(&mut self, change: Change<'_>) -> CliResult {
        let json = change.to_json();
        self.changes_bytes += json.to_string().len();
        if self.changes_bytes > CHANGES_BYTES_MAX {
            return Err(CliError::general("there are too many differences for one document: use -w jsonl"));
        }
        self.changes.push(json);
        Ok(())
    }

    fn summary(&self) -> String {
        let begin = if self.dry_run { "dry run: " } else { "" };
        let always = [
            (self.created, "created"),
            (self.updated, "updated"),
            (self.deleted, "deleted"),
            (self.same, "unchanged"),
        ];
        let skipped = [
            (self.leased, "skipped for a lease or TTL"),
            (self.changed_meanwhile, "changed meanwhile"),
            (self.blocked, "blocked"),
            (self.too_large, "too large"),
        ];
        let counts = always.into_iter().chain(skipped.into_iter().filter(|(count, _)| *count > 0));
        format!(
            "{begin}{}",
            counts.map(|(count, what)| format!("{count} {what}")).collect::<Vec<_>>().join(", ")
        )
    }
}

impl Printable for ImportReport {
    fn simple(&self, _output: Output) -> Vec<u8> {
        format!("{}\n", self.summary()).into_bytes()
    }

    fn json(&self, output: Output) -> Value {
        let mut report = json!({
            "dryRun": self.dry_run,
            "created": self.created,
            "updated": self.updated,
            "deleted": self.deleted,
            "same": self.same,
            "leased": self.leased,
            "leasedNow": self.leased_now,
            "changedMeanwhile": self.changed_meanwhile,
            "blocked": self.blocked,
            "tooLarge": self.too_large,
            "revision": self.revision,
        });
        if self.dry_run && output.format != Format::JsonLines {
            report["changes"] = self.changes.clone().into();
        }
        report
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.push_value("DryRun", self.dry_run);
        fields.push_value("Created", self.created);
        fields.push_value("Updated", self.updated);
        fields.push_value("Deleted", self.deleted);
        fields.push_value("Same", self.same);
        fields.push_value("Leased", self.leased);
        fields.push_value("LeasedNow", self.leased_now);
        fields.push_value("ChangedMeanwhile", self.changed_meanwhile);
        fields.push_value("Blocked", self.blocked);
        fields.push_value("TooLarge", self.too_large);
        fields.push_value("Revision", self.revision);
        fields
    }
}

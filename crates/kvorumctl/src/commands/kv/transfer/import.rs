//! `import_batch`: changes the keys with a prefix to the content of a file, or shows what that would change.
//!
//! The file is read twice: first completely, so that nothing is written if it is damaged or incomplete.
//!
//! INVARIANT: a key that another client changes between the comparison and the write is not changed.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use serde_json::{Value, json};
use stdx::Sha256;

use super::{ExportLine, ExportedKeyValue, parse_line};
use crate::commands::support::common::{key_range, unchanged_txn_compare};
use crate::commands::support::pages::RangePager;
use crate::commands::support::progress;
use crate::commands::support::signal::run_until_signal;
use crate::commands::support::stream::input_path;
use crate::error::{CliError, CliResult, exit};
use crate::go;
use crate::output::{Fields, Output, Printable, print_line};
use crate::session::Session;

/// The limits of one transaction, in keys and bytes. Members reject more than 128 operations or 1.5 MiB.
const TXN_KEYS_MAX: usize = 100;
const TXN_BYTES_MAX: usize = 1024 * 1024;
/// The maximum length of a line in bytes: two values of the maximum size in base64.
const LINE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The maximum number of keys in a file that can be remembered for `--delete`, or to find duplicates.
const KEYS_MAX: usize = 10_000_000;

#[derive(Debug, Args)]
#[command(
    after_help = "Keys that already have the same value are not written again. Imported keys have no lease.\n\nExamples:\n  kvorumctl import \
                  --dry-run app.jsonl\n  kvorumctl import app.jsonl\n  kvorumctl import --delete --prefix app/ \
                  --dest-prefix copy/ app.jsonl"
)]
pub(crate) struct ImportArgs {
    /// File that `export` wrote.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Only import keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PREFIX")]
    prefix: String,
    /// Replace --prefix by this prefix.
    #[arg(long, value_name = "PREFIX")]
    dest_prefix: Option<String>,
    /// Delete keys with the prefix that are not in the file.
    #[arg(long)]
    delete: bool,
    /// Show what would change, key by key, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Accept a file that was edited: ignore the checksum and the number of keys in its last line.
    #[arg(long)]
    skip_hash_check: bool,
}

/// The number of changes, made or simulated.
#[derive(Debug, Default)]
struct ImportReport {
    dry_run: bool,
    created: u64,
    updated: u64,
    deleted: u64,
    same: u64,
    revision: i64,
}

/// The result of checking a file.
struct FileSummary {
    prefix: Vec<u8>,
    keys: u64,
}

impl ImportArgs {
    pub(crate) async fn run(mut self, session: &Session) -> CliResult {
        self.file = input_path(&self.file)?;
        let summary = self.check_file()?;
        let (exported, wanted) = (&summary.prefix[..], self.prefix.as_bytes());
        if self.delete && !exported.starts_with(wanted) && !wanted.starts_with(exported) {
            return Err(self.file_error(format!(
                "it contains no keys with the prefix {}, but those with {}, so --delete would delete everything there; \
                 --dest-prefix imports keys under another prefix",
                go::quote(wanted),
                go::quote(exported)
            )));
        }
        if self.delete
            && self.target_prefix(exported).is_empty()
            && !(exported.is_empty() && wanted.is_empty())
        {
            return Err(self.file_error(
                "--delete with an empty --dest-prefix would delete all other keys of the cluster",
            ));
        }
        let report = std::sync::Mutex::new(ImportReport { dry_run: self.dry_run, ..ImportReport::default() });
        let locked = || report.lock().expect("not poisoned");
        let on_signal = || format!("import stopped: {}; run it again to continue", locked().summary());
        let work = async {
            let result = self.import_all(session, &summary, &report).await;
            result.map_err(|mut failure| {
                failure
                    .details
                    .push(format!("before that, {}; run it again to continue", locked().summary()));
                failure
            })?;
            session.show(&*locked())
        };
        run_until_signal(Box::pin(work), on_signal).await
    }

    fn file_error(&self, text: impl std::fmt::Display) -> CliError {
        CliError::new(exit::INVALID_INPUT, format!("{}: {text}; nothing was imported", self.file.display()))
    }

    /// The lines of the file with their numbers, as `export` wrote them: without what editors and Git may have added.
    fn numbered_lines(&self) -> Result<impl Iterator<Item = Result<(u64, String), CliError>>, CliError> {
        if !self.file.metadata().map_err(|error| self.file_error(error))?.is_file() {
            return Err(self.file_error("it is read twice, so it must be a regular file and not a pipe"));
        }
        let file = File::open(&self.file).map_err(|error| self.file_error(error))?;
        let (mut reader, mut decoder) = (BufReader::new(file), stdx::LineDecoder::default());
        let lines = std::iter::from_fn(move || {
            decoder.read_line(&mut (&mut reader).take(LINE_BYTES_MAX)).transpose()
        });
        let name = self.file.display().to_string();
        Ok(lines.zip(1..).filter_map(move |(line, number)| {
            let refused = |why: String| CliError::new(exit::INVALID_INPUT, format!("{name}:{number}: {why}"));
            Some(match line {
                Ok(line) if line.trim().is_empty() => return None,
                Ok(line) if line.ends_with('\n') || parse_line(&line).is_ok() => {
                    Ok((number, format!("{}\n", line.trim())))
                }
                Ok(_) => Err(refused("the line is truncated".to_owned())),
                Err(error) => Err(refused(error.to_string())),
            })
        }))
    }

    /// Reads the whole file, so that nothing is written if it is damaged or incomplete.
    fn check_file(&self) -> Result<FileSummary, CliError> {
        let edited = |what: &str| {
            self.file_error(format!("{what}; if you have edited the file, add --skip-hash-check"))
        };
        let (mut sum, mut prefix, mut keys, mut is_complete) = (Sha256::new(), None, 0, false);
        let mut seen = HashMap::new();
        for line in self.numbered_lines()? {
            let (number, text) = line?;
            let parsed =
                parse_line(&text).map_err(|reason| self.file_error(format!("line {number}: {reason}")))?;
            match parsed {
                ExportLine::Head { prefix: exported } if prefix.is_none() => prefix = Some(exported),
                _ if prefix.is_none() => {
                    return Err(self.file_error("the first line is not an export header"));
                }
                ExportLine::Head { .. } => {
                    return Err(self.file_error(format!("line {number} is another header")));
                }
                _ if is_complete && !self.skip_hash_check => {
                    return Err(edited(&format!("line {number} is after the end")));
                }
                ExportLine::Key(ExportedKeyValue { key, .. }) => {
                    keys += 1;
                    // `export` writes no key twice.
                    if self.skip_hash_check
                        && seen.len() < KEYS_MAX
                        && let Some(first) = seen.insert(key, number)
                    {
                        return Err(self.file_error(format!("lines {first} and {number} have the same key")));
                    }
                }
                ExportLine::End { keys: count, sha256 } => {
                    if !self.skip_hash_check
                        && (count != keys || sha256 != hex::encode(sum.clone().finalize()))
                    {
                        return Err(edited("the checksum does not match: a line was changed or is missing"));
                    }
                    is_complete = true;
                }
            }
            sum.update(text.as_bytes());
        }
        // Also with --skip-hash-check: with a file that is cut off, --delete would delete the remaining keys.
        let prefix = prefix.filter(|_| is_complete).ok_or_else(|| {
            self.file_error(
                "the file is incomplete: its last line is missing. If you have removed it, append {\"end\":true} and add \
                 --skip-hash-check",
            )
        })?;
        Ok(FileSummary { prefix, keys })
    }

    /// The key at the destination, or `None` if it does not have the prefix.
    fn dest_key(&self, key: &[u8]) -> Option<Bytes> {
        let rest = key.strip_prefix(self.prefix.as_bytes())?;
        let begin = self.dest_prefix.as_ref().unwrap_or(&self.prefix);
        Some([begin.as_bytes(), rest].concat().into())
    }

    /// The prefix at the destination of everything that is imported, from a file with the prefix `exported`.
    fn target_prefix(&self, exported: &[u8]) -> Bytes {
        let wanted = self.prefix.as_bytes();
        self.dest_key(if exported.starts_with(wanted) { exported } else { wanted }).unwrap_or_default()
    }

    async fn import_all(
        &self,
        session: &Session,
        summary: &FileSummary,
        report: &std::sync::Mutex<ImportReport>,
    ) -> CliResult {
        let bar = progress::counting_spinner("keys");
        let (mut batch, mut bytes, mut known) = (Vec::new(), 0, BTreeSet::new());
        let mut keys = 0;
        for line in self.numbered_lines()? {
            let Ok(ExportLine::Key(ExportedKeyValue { key, value })) = parse_line(&line?.1) else { continue };
            keys += 1;
            let Some(key) = self.dest_key(&key) else { continue };
            if self.delete {
                if known.len() >= KEYS_MAX {
                    return Err(CliError::general(format!(
                        "--delete supports at most {KEYS_MAX} keys: import one prefix at a time"
                    )));
                }
                known.insert(key.clone());
            }
            let more = key.len() + value.len();
            if batch.len() >= TXN_KEYS_MAX || bytes + more > TXN_BYTES_MAX && !batch.is_empty() {
                bar.inc(batch.len() as u64);
                self.import_batch(session, std::mem::take(&mut batch), report).await?;
                bytes = 0;
            }
            bytes += more;
            batch.push((key, Bytes::from(value)));
        }
        if keys != summary.keys {
            return Err(CliError::general(format!("{} was changed during the import", self.file.display())));
        }
        if !batch.is_empty() {
            self.import_batch(session, batch, report).await?;
        }
        if self.delete {
            self.delete_keys_not_in_file(session, summary, &known, report).await?;
        }
        bar.finish_and_clear();
        Ok(())
    }

    /// Compares some keys and writes those that differ.
    async fn import_batch(
        &self,
        session: &Session,
        batch: Vec<(Bytes, Bytes)>,
        report: &std::sync::Mutex<ImportReport>,
    ) -> CliResult {
        let get =
            |key: &Bytes| Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
        let gets = batch.iter().map(|(key, _)| RequestOp { request: Some(get(key)) }).collect();
        let seen = session.call(TxnRequest { success: gets, ..Default::default() }).await?;
        let (mut compare, mut success) = (Vec::new(), Vec::new());
        let (mut created, mut updated, mut same) = (0, 0, 0);
        for ((key, value), seen) in batch.into_iter().zip(seen.responses) {
            let Some(Response::ResponseRange(found)) = seen.response else { continue };
            let known = found.kvs.first();
            match known {
                Some(known) if known.value == value => {
                    same += 1;
                    continue;
                }
                Some(_) => updated += 1,
                None => created += 1,
            }
            self.print_change(if known.is_some() { '~' } else { '+' }, &key)?;
            compare.push(unchanged_txn_compare(key.clone(), known.map_or(0, |known| known.mod_revision)));
            let put = PutRequest { key, value, ..Default::default() };
            success.push(RequestOp { request: Some(Request::RequestPut(put)) });
        }
        let revision = self.write_txn(session, compare, success).await?;
        let mut report = report.lock().expect("not poisoned");
        report.created += created;
        report.updated += updated;
        report.same += same;
        report.revision = report.revision.max(revision);
        Ok(())
    }

    async fn delete_keys_not_in_file(
        &self,
        session: &Session,
        summary: &FileSummary,
        known: &BTreeSet<Bytes>,
        report: &std::sync::Mutex<ImportReport>,
    ) -> CliResult {
        let begin = self.target_prefix(&summary.prefix);
        let mut pages =
            RangePager::new(&session.client, key_range(begin, true, false), 0, session.timeout()).keys_only();
        while let Some(page) = pages.next().await? {
            let others: Vec<_> = page.into_iter().filter(|pair| !known.contains(&pair.key)).collect();
            for batch in others.chunks(TXN_KEYS_MAX) {
                let (mut compare, mut success) = (Vec::new(), Vec::new());
                for pair in batch {
                    self.print_change('-', &pair.key)?;
                    compare.push(unchanged_txn_compare(pair.key.clone(), pair.mod_revision));
                    let delete = DeleteRangeRequest { key: pair.key.clone(), ..Default::default() };
                    success.push(RequestOp { request: Some(Request::RequestDeleteRange(delete)) });
                }
                let revision = self.write_txn(session, compare, success).await?;
                let mut report = report.lock().expect("not poisoned");
                report.deleted += batch.len() as u64;
                report.revision = report.revision.max(revision);
            }
        }
        Ok(())
    }

    /// Prints a change in a dry run.
    fn print_change(&self, sign: char, key: &[u8]) -> CliResult {
        if self.dry_run { print_line(&format!("{sign} {}", go::quote(key))) } else { Ok(()) }
    }

    async fn write_txn(
        &self,
        session: &Session,
        compare: Vec<Compare>,
        success: Vec<RequestOp>,
    ) -> Result<i64, CliError> {
        if self.dry_run || success.is_empty() {
            return Ok(0);
        }
        let reply = session.call(TxnRequest { compare, success, ..Default::default() }).await?;
        if reply.succeeded {
            return Ok(reply.header.map_or(0, |header| header.revision));
        }
        Err(CliError::general("some keys were changed by other clients at the same time and were skipped"))
    }
}

impl ImportReport {
    fn summary(&self) -> String {
        let Self { created, updated, deleted, same, .. } = self;
        let begin = if self.dry_run { "dry run: " } else { "" };
        format!("{begin}{created} created, {updated} updated, {deleted} deleted, {same} unchanged")
    }
}

impl Printable for ImportReport {
    fn simple(&self, _output: Output) -> Vec<u8> {
        format!("{}\n", self.summary()).into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        json!({
            "dryRun": self.dry_run,
            "created": self.created,
            "updated": self.updated,
            "deleted": self.deleted,
            "same": self.same,
            "revision": self.revision,
        })
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.push_value("DryRun", self.dry_run);
        fields.push_value("Created", self.created);
        fields.push_value("Updated", self.updated);
        fields.push_value("Deleted", self.deleted);
        fields.push_value("Same", self.same);
        fields.push_value("Revision", self.revision);
        fields
    }
}

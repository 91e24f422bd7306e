//! `export`: writes the keys with a prefix, of the cluster or of a backup, to a file.
//!
//! INVARIANT: a file gets its name only when it is complete and synced to disk.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use indicatif::ProgressBar;
use serde_json::Value;
use stdx::Sha256;
use tempfile::NamedTempFile;

use super::cluster::{Cluster, transfer_session};
use super::content::{BackupInput, Content, SourceKey, read_backup};
use super::format::{Header, header_line, key_line, node_line, trailer_line};
use super::scope::Scope;
use super::v2_tree::Tree;
use super::{Api, SelectionArgs, v2_prefix};
use crate::commands::maintenance::snapshot::source::is_backup;
use crate::commands::support::progress;
use crate::commands::support::signal::StopSignal;
use crate::commands::support::stream::OutputStream;
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{eprint_line, pluralize, print};
use crate::session::Session;

/// Lines are written when they have this many bytes.
const BUFFER_BYTES: usize = 256 * 1024;

#[derive(Debug, Args)]
#[command(
    after_help = "Keys and values that are not text are written as base64. Leases are not exported; a line only names the lease of its key. \
                  Values are not encrypted: keep the file where only you can read it.\n\n\
                  Examples:\n  kvorumctl export --prefix app/ app.jsonl\n  kvorumctl export --rev 4711 | jq -r .key\n  \
                  kvorumctl export --from /backups --to-time=2027-01-05T09:00:00Z --prefix=/app/ app.jsonl"
)]
pub(crate) struct ExportArgs {
    /// File or pipe to write. Default, or -: stdout.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Read this backup instead of the cluster: a snapshot, a directory or s3://bucket/prefix with backups, or - for stdin.
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    #[command(flatten)]
    selection: SelectionArgs,
}

/// The selected v2 nodes.
#[derive(Default)]
struct ExportedNodes {
    tree: Tree,
    /// `None` if v2 was not read.
    includes_hidden: Option<bool>,
}

/// Writes the lines of an export, and counts them for the last one.
struct ExportWriter {
    sink: ExportSink,
    buffer: Vec<u8>,
    sum: Sha256,
    lines: u64,
    bar: ProgressBar,
}

/// The destination of the lines.
enum ExportSink {
    Stdout,
    /// A pipe or a device.
    Stream(File),
    /// A temporary file, which is renamed when it is complete and removed on drop.
    File(NamedTempFile),
}

impl ExportArgs {
    pub(crate) async fn run(mut self, session: &Session) -> CliResult {
        let path = self.regular_file().map(|file| file.display().to_string());
        let stopped = || match &path {
            Some(path) => format!("export stopped: {path} was not written"),
            None => "export stopped: the output is incomplete and has no last line".to_owned(),
        };
        let is_from_backup = self.from.is_some() || self.selection.backup.names_backup();
        if !is_from_backup {
            self.selection.refuse_backup_flags("the cluster's history")?;
        }
        // `import` takes the backup at this place, so it is an easy slip.
        if let Some(file) = self.regular_file().filter(|file| is_backup(file)) {
            let text = format!(
                "{} is a backup or a directory, and would be replaced: name a source with --from",
                file.display()
            );
            return Err(CliError::bad_arguments(text));
        }
        let mut stop = StopSignal::listen()?;
        let sink = stop.run(ExportSink::open(self.file.as_deref()), stopped).await?;
        let bar = progress::counting_spinner("keys");
        let writer = ExportWriter { sink, buffer: Vec::new(), sum: Sha256::new(), lines: 0, bar };
        if !is_from_backup {
            return stop.run(Box::pin(self.export_cluster(session, writer)), stopped).await;
        }
        let bridge = self.selection.named_bridge().map(<[u8]>::to_vec);
        // This has temporary files to remove, so it handles signals itself.
        let reading = read_backup(
            BackupInput::Path(self.from.as_deref()),
            &mut self.selection,
            bridge.as_deref(),
            &session.environment,
        );
        let (content, facts) = Box::pin(reading).await?;
        let (cluster, revision) = (facts.cluster.map_or(0, |id| id.0), facts.revision.0 as i64);
        stop.run(Box::pin(self.export_backup(content, cluster, revision, writer)), stopped).await
    }

    async fn export_cluster(&self, session: &Session, mut writer: ExportWriter) -> CliResult {
        let incomplete = |failure| self.note_incomplete_export(failure);
        let (selection, revision) = (&self.selection, self.selection.revision()?);
        let session = &transfer_session(session, selection).await;
        let cluster = Cluster::connect(session, selection, selection.prefix()).await.map_err(incomplete)?;
        let mut keys = cluster.read_keys(selection, revision).await.map_err(incomplete)?;
        let mut page = keys.next().await.map_err(incomplete)?;
        let has_own_tree = selection.includes(Api::V2) && cluster.bridge.is_none() && revision.is_none();
        let nodes = if has_own_tree {
            self.list_nodes(&cluster).await.map_err(incomplete)?
        } else {
            ExportedNodes::default()
        };
        let header = self.header(keys.prefixes.clone(), false);
        writer
            .add(&header_line(&header, keys.cluster, keys.revision, !nodes.tree.nodes().is_empty()))
            .await?;
        let scope = Scope::new(selection, selection.prefix(), cluster.bridge.as_deref(), false);
        let mut selector = scope.selector();
        while let Some(pairs) = page {
            for pair in pairs {
                let expiration = cluster.read_deadline(&pair).await.map_err(incomplete)?;
                if let Some(key) = selector.select(SourceKey { pair, expiration }) {
                    writer.add(&key_line(&key.pair, key.expiration)).await?;
                }
            }
            page = keys.next().await.map_err(incomplete)?;
        }
        writer.finish(&nodes, keys.revision, self.file.as_deref()).await
    }

    async fn list_nodes(&self, cluster: &Cluster<'_>) -> Result<ExportedNodes, CliError> {
        let prefix = v2_prefix(self.selection.prefix());
        let Some((_, listing)) = cluster.list_nodes(&prefix, self.selection.api == Some(Api::V2)).await?
        else {
            return Ok(ExportedNodes::default());
        };
        let tree = listing.tree.select(&prefix, &prefix).map_err(CliError::general)?;
        if listing.lacks_hidden {
            eprint_line(
                "note: this server does not list hidden v2 keys; --from reads them from the data directory of a stopped member",
            );
        }
        let mangled: Vec<_> = listing.non_utf8.iter().filter(|path| path.starts_with(&prefix)).collect();
        if let Some(first) = mangled.first() {
            let (count, first) = (pluralize(mangled.len() as u64, "v2 node"), go::quote(first.as_bytes()));
            let details = vec![
                "hint: --from exports them unchanged from a snapshot, and --api=v3 leaves v2 out".to_owned(),
            ];
            let text =
                format!("v2 cannot send bytes that are not UTF-8, which are in {count}, such as {first}");
            return Err(CliError { details, ..CliError::general(text) });
        }
        Ok(ExportedNodes { tree, includes_hidden: Some(!listing.lacks_hidden) })
    }

    async fn export_backup(
        &self,
        mut content: Content,
        cluster: u64,
        revision: i64,
        mut writer: ExportWriter,
    ) -> CliResult {
        let prefix = v2_prefix(self.selection.prefix());
        let nodes = ExportedNodes {
            tree: content.nodes.select(&prefix, &prefix).map_err(CliError::general)?,
            includes_hidden: content.coverage.v2.map(|covered| covered.includes_hidden),
        };
        let (selection, bridge) = (&self.selection, self.selection.named_bridge());
        let header = self.header(selection.v3_prefixes(bridge), content.coverage.is_bridge_unknown);
        if header.is_bridge_unknown && nodes.includes_hidden.is_some() {
            eprint_line(
                "note: if the members of this backup had --v2-bridge-prefix, pass it here too, or v2's keys are outdated or missing",
            );
        }
        writer.add(&header_line(&header, cluster, revision, !nodes.tree.nodes().is_empty())).await?;
        let scope = Scope::new(selection, selection.prefix(), bridge, false);
        for key in scope.select_keys(content.keys.read()?) {
            let key = key?;
            writer.add(&key_line(&key.pair, key.expiration)).await?;
        }
        writer.finish(&nodes, revision, self.file.as_deref()).await
    }

    fn header(&self, v3_prefixes: Vec<Bytes>, is_bridge_unknown: bool) -> Header {
        Header { prefix: self.selection.prefix().to_owned().into(), v3_prefixes, is_bridge_unknown }
    }

    /// The file that gets its name at the end; `None` for a stream.
    fn regular_file(&self) -> Option<&Path> {
        self.file.as_deref().filter(|file| OutputStream::named(file).is_none())
    }

    fn note_incomplete_export(&self, mut failure: CliError) -> CliError {
        failure.details.push(match self.regular_file() {
            Some(file) => format!("{} was not written", file.display()),
            None => "the output is incomplete".to_owned(),
        });
        failure
    }
}

impl ExportWriter {
    async fn add(&mut self, line: &Value) -> CliResult {
        let line = format!("{line}\n");
        self.sum.update(line.as_bytes());
        self.buffer.extend(line.bytes());
        self.lines += 1;
        if self.buffer.len() >= BUFFER_BYTES {
            self.sink.write(&std::mem::take(&mut self.buffer))?;
            self.bar.set_position(self.lines);
            // A backup is read without waiting, and a signal is noticed only between two steps of the task.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Follows the header and the v3 keys.
    async fn finish(mut self, nodes: &ExportedNodes, revision: i64, path: Option<&Path>) -> CliResult {
        let keys = self.lines - 1;
        for (name, node) in nodes.tree.nodes() {
            self.add(&node_line(name, node)).await?;
        }
        let trailer = trailer_line(self.lines - 1, &hex::encode(self.sum.finalize()), nodes.includes_hidden);
        self.buffer.extend(format!("{trailer}\n").bytes());
        self.sink.write(&self.buffer)?;
        self.sink.finish(path)?;
        self.bar.finish_and_clear();
        let of_v2 = Some(nodes.tree.nodes().len())
            .filter(|count| *count > 0)
            .map(|count| format!(" and {count} v2 nodes"));
        let at = Some(revision)
            .filter(|revision| *revision > 0)
            .map(|revision| format!(" at revision {revision}"));
        eprint_line(&format!("exported {keys} keys{}{}", of_v2.unwrap_or_default(), at.unwrap_or_default()));
        Ok(())
    }
}

fn write_error(path: &Path, error: &std::io::Error) -> CliError {
    CliError::io(format!("{} was not written: {error}", path.display()))
}

impl ExportSink {
    async fn open(file: Option<&Path>) -> Result<Self, CliError> {
        let Some(path) = file else { return Ok(Self::Stdout) };
        match OutputStream::named(path) {
            Some(OutputStream::Stdout) => return Ok(Self::Stdout),
            Some(stream) => return Ok(Self::Stream(stream.open().await?)),
            None => {}
        }
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let made = NamedTempFile::with_prefix_in(".export-", dir);
        Ok(Self::File(made.map_err(|error| write_error(path, &error))?))
    }

    fn write(&mut self, lines: &[u8]) -> CliResult {
        match self {
            Self::Stdout => print(lines),
            Self::Stream(file) => file
                .write_all(lines)
                .map_err(|error| CliError::io(format!("the output is incomplete: {error}"))),
            Self::File(file) => {
                let done = stdx::Appender(file.as_file()).write_all(lines);
                done.map_err(|error| CliError::io(format!("nothing was exported: {error}")))
            }
        }
    }

    fn finish(self, path: Option<&Path>) -> CliResult {
        let (Self::File(file), Some(path)) = (self, path) else { return Ok(()) };
        file.as_file().sync_all().map_err(|error| write_error(path, &error))?;
        file.persist(path).map_err(|error| write_error(path, &error.error))?;
        Ok(())
    }
}

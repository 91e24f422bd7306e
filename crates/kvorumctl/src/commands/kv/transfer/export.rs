//! `export`: writes the keys with a prefix, at one revision, to a file.
//!
//! INVARIANT: a file gets its name only when it is complete and synced to disk.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::{Map, Value};
use stdx::Sha256;
use tempfile::NamedTempFile;

use super::{header_line, insert_bytes_field, trailer_line};
use crate::commands::support::common::key_range;
use crate::commands::support::pages::RangePager;
use crate::commands::support::progress;
use crate::commands::support::signal::run_until_signal;
use crate::commands::support::stream::OutputStream;
use crate::commands::support::v2_stats::has_v2_keys;
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{eprint_line, print};
use crate::session::Session;

#[derive(Debug, Args)]
#[command(
    after_help = "Keys and values that are not text are written as base64. Leases are not exported; a line only names the lease of its key. \
                  Values are not encrypted: keep the file where only you can read it.\n\n\
                  Examples:\n  kvorumctl export --prefix app/ app.jsonl\n  kvorumctl export --rev 4711 | jq -r .key"
)]
pub(crate) struct ExportArgs {
    /// File or pipe to write. Default, or -: stdout.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Only export keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PREFIX")]
    prefix: String,
    /// Export the state at this revision; 0 means the latest.
    #[arg(long, default_value = "0", value_parser = go::parse_int, value_name = "REVISION")]
    rev: i64,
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
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let path = self.regular_file().map(|file| file.display().to_string());
        let on_signal = || match &path {
            Some(path) => {
                format!("export stopped: {path} was not written")
            }
            None => "export stopped: the output is incomplete and has no last line".to_owned(),
        };
        run_until_signal(Box::pin(self.write_export(session)), on_signal).await
    }

    async fn write_export(&self, session: &Session) -> CliResult {
        let mut sink = ExportSink::open(self.file.as_deref()).await?;
        let range = key_range(self.prefix.clone().into_bytes().into(), true, false);
        let mut pages = RangePager::new(&session.client, range, self.rev, session.timeout());
        let (mut sum, mut keys, mut has_head) = (Sha256::new(), 0_u64, false);
        let bar = progress::counting_spinner("keys");
        while let Some(page) =
            pages.next().await.map_err(|failure| self.note_incomplete_export(failure.into()))?
        {
            let mut lines = Vec::new();
            if !has_head {
                has_head = true;
                lines.extend(json_line(&header_line(pages.cluster, pages.revision, self.prefix.as_bytes())));
            }
            for pair in &page {
                let mut object = Map::new();
                insert_bytes_field(&mut object, "key", &pair.key);
                insert_bytes_field(&mut object, "value", &pair.value);
                for (name, number) in [
                    ("createRevision", pair.create_revision),
                    ("modRevision", pair.mod_revision),
                    ("version", pair.version),
                ] {
                    object.insert(name.to_owned(), number.into());
                }
                if pair.lease != 0 {
                    object.insert("lease".to_owned(), format!("{:x}", pair.lease).into());
                }
                lines.extend(json_line(&Value::Object(object)));
            }
            sum.update(&lines);
            sink.write(&lines)?;
            keys += page.len() as u64;
            bar.inc(page.len() as u64);
        }
        bar.finish_and_clear();
        if has_v2_keys(&session.client, session.timeout()).await {
            eprint_line(
                "note: v2 keys are left out of an export; `kvorumctl snapshot save` keeps those of Kvorum, and \
                 `kvorumctl migrate` copies them to v3",
            );
        }
        sink.write(&json_line(&trailer_line(keys, &hex::encode(sum.finalize()))))?;
        sink.finish(self.file.as_deref())?;
        eprint_line(&format!("exported {keys} keys at revision {}", pages.revision));
        Ok(())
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

fn json_line(value: &Value) -> Vec<u8> {
    format!("{value}\n").into_bytes()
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

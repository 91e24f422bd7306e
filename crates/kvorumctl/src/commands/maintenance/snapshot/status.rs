//! `snapshot status`: checks a snapshot file and summarizes it. Works offline.

use std::collections::BTreeMap;

use clap::Args;
use restore::{Digest, SourceError};
use serde_json::{Value, json};

use super::location::{IdentityArgs, off_thread, resolve_snapshot};
use crate::commands::support::blocking::inspect_snapshot;
use crate::commands::support::stream::input_path;
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{Fields, Output, Printable, Table};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  kvorumctl snapshot status backup.db -w table")]
pub(crate) struct StatusArgs {
    /// Snapshot file, s3://bucket/key, or - for stdin. Given a directory or an S3 prefix, it checks the newest snapshot there.
    #[arg(value_name = "FILE")]
    args: Vec<String>,
    #[command(flatten)]
    identities: IdentityArgs,
}

impl StatusArgs {
    pub(crate) async fn run(self, output: Output, environment: &BTreeMap<String, String>) -> CliResult {
        let [name] = self.args.as_slice() else {
            return Err(CliError::bad_arguments("snapshot status requires exactly one argument"));
        };
        let (name, access) = (input_path(name)?, self.identities.access(environment)?);
        let (path, access) = off_thread(move || Ok((resolve_snapshot(&name, &access)?, access))).await?;
        // The file is read twice: to check it, and to summarize it.
        let found = inspect_snapshot(path, access, 2, |source, _| {
            Ok::<_, SourceError>(StatusOutput(source.digest()?, source.storage_version()?))
        });
        output.show(&found.await?)
    }
}

/// The summary, printed like etcdutl. Files from before 3.6 have no storage version, and are shown as they were then.
struct StatusOutput(Digest, Option<String>);

impl StatusOutput {
    fn table_row(&self) -> Vec<String> {
        let Digest { hash, revision, rows, bytes, .. } = &self.0;
        let cells = [format!("{hash:x}"), revision.to_string(), rows.to_string(), go::format_size(*bytes)];
        cells.into_iter().chain(self.1.clone()).collect()
    }
}

impl Printable for StatusOutput {
    fn simple(&self, _output: Output) -> Vec<u8> {
        (self.table_row().join(", ") + "\n").into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        let Digest { hash, revision, rows, bytes, .. } = self.0;
        let mut json = json!({ "hash": hash, "revision": revision.0, "totalKey": rows, "totalSize": bytes });
        if let Some(version) = &self.1 {
            json["version"] = version.as_str().into();
        }
        json
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.push_value("Hash", self.0.hash);
        fields.push_value("Revision", self.0.revision.0);
        fields.push_value("Keys", self.0.rows);
        fields.push_value("Size", self.0.bytes);
        if let Some(version) = &self.1 {
            fields.push_value("Version", version);
        }
        fields
    }

    fn table(&self, _output: Output) -> Option<Table> {
        let cells = self.table_row();
        let mut table =
            Table::new(["Hash", "Revision", "Total Keys", "Total Size", "Version"].get(..cells.len())?);
        table.push_row(cells);
        Some(table)
    }
}

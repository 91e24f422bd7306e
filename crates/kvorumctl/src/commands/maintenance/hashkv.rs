//! `hashkv FILE`: prints the hash of the history in a snapshot, as `endpoint hashkv` does for its cluster. Works
//! offline.

use clap::Args;
use restore::{FileHash, hash_file};
use serde_json::{Value, json};
use types::Revision;

use crate::commands::support::blocking::inspect_snapshot;
use crate::commands::support::stream::input_path;
use crate::error::{CliError, CliResult};
use crate::output::{Fields, Output, Printable, Table};

#[derive(Debug, Args)]
#[command(
    after_help = "The number is the one that `endpoint hashkv` shows for the cluster that made the snapshot.\n\n\
                  Example:\n  kvorumctl hashkv backup.db --rev 4711"
)]
pub(crate) struct HashKvArgs {
    #[arg(value_name = "FILE")]
    args: Vec<String>,
    /// Hash up to this revision; 0 means the latest.
    #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "N")]
    rev: u64,
}

impl HashKvArgs {
    pub(crate) async fn run(self, output: Output) -> CliResult {
        let [name] = self.args.as_slice() else {
            return Err(CliError::bad_arguments("hashkv requires exactly one argument"));
        };
        let at = Some(Revision(self.rev)).filter(|at| at.0 > 0);
        let hash = inspect_snapshot(
            input_path(name)?,
            backup_store::Access::default(),
            1,
            move |source, temp_dir| hash_file(source, at, temp_dir),
        )
        .await?;
        output.show(&HashOutput(hash))
    }
}

/// The hash, printed like etcdutl.
struct HashOutput(FileHash);

impl HashOutput {
    /// Like etcd, -1 if there was no compaction.
    fn compact_revision(&self) -> i64 {
        self.0.compacted.and_then(|compacted| i64::try_from(compacted.0).ok()).unwrap_or(-1)
    }

    fn table_row(&self) -> Vec<String> {
        vec![self.0.hash.to_string(), self.0.revision.to_string(), self.compact_revision().to_string()]
    }
}

impl Printable for HashOutput {
    fn simple(&self, _output: Output) -> Vec<u8> {
        (self.table_row().join(", ") + "\n").into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        json!({ "hash": self.0.hash, "hashRevision": self.0.revision.0, "compactRevision": self.compact_revision() })
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.push_value("Hash", self.0.hash);
        fields.push_value("Hash revision", self.0.revision.0);
        fields.push_value("Compact revision", self.compact_revision());
        fields
    }

    fn table(&self, _output: Output) -> Option<Table> {
        let mut table = Table::new(&["Hash", "Hash Revision", "Compact Revision"]);
        table.push_row(self.table_row());
        Some(table)
    }
}

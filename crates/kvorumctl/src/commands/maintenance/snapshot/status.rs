//! `snapshot status`: checks a snapshot file and summarizes it. Works offline.

use clap::Args;
use restore::{Digest, digest};
use serde_json::{Map, Value};

use crate::commands::look_into;
use crate::failure::{Done, Failure};
use crate::go;
use crate::output::{Fields, Output, Shown, Table};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  kvorumctl snapshot status backup.db -w table")]
pub(crate) struct Status {
    #[arg(value_name = "FILE")]
    args: Vec<String>,
}

impl Status {
    pub(crate) async fn run(self, output: Output) -> Done {
        let [name] = self.args.as_slice() else {
            return Err(Failure::arguments("snapshot status requires exactly one argument"));
        };
        // The file is read twice: to check it, and to summarize it.
        let digest = look_into(name, 2, digest).await?;
        output.show(&Found(digest))
    }
}

/// The summary, printed like etcdutl.
struct Found(Digest);

impl Found {
    fn cells(&self) -> Vec<String> {
        let Digest { hash, revision, rows, bytes, .. } = &self.0;
        vec![format!("{hash:x}"), revision.to_string(), rows.to_string(), go::size(*bytes)]
    }
}

impl Shown for Found {
    fn simple(&self, _output: Output) -> Vec<u8> {
        (self.cells().join(", ") + "\n").into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        let Digest { hash, revision, rows, bytes, .. } = self.0;
        let numbers =
            [("hash", u64::from(hash)), ("revision", revision.0), ("totalKey", rows), ("totalSize", bytes)];
        Value::Object(
            numbers.map(|(name, number)| (name.to_owned(), number.into())).into_iter().collect::<Map<_, _>>(),
        )
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.value("Hash", self.0.hash);
        fields.value("Revision", self.0.revision.0);
        fields.value("Keys", self.0.rows);
        fields.value("Size", self.0.bytes);
        fields
    }

    fn table(&self, _output: Output) -> Option<Table> {
        let mut table = Table::new(&["Hash", "Revision", "Total Keys", "Total Size"]);
        table.row(self.cells());
        Some(table)
    }
}

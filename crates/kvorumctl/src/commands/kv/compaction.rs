//! `compaction`: discards the history before a revision.

use clap::Args;
use proto::etcdserverpb::{CompactionRequest, StatusRequest};

use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::print_line;
use crate::session::Session;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  kvorumctl compaction 1234 --physical")]
pub(crate) struct CompactionArgs {
    /// Oldest revision to keep.
    #[arg(value_name = "REVISION", allow_negative_numbers = true)]
    args: Vec<String>,
    /// Wait until the old revisions are removed from the database.
    #[arg(long)]
    physical: bool,
}

impl CompactionArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let [revision] = self.args.as_slice() else {
            return Err(CliError::bad_arguments("compaction command needs 1 argument"));
        };
        let revision = go::parse_int(revision).map_err(CliError::general)?;
        let request = CompactionRequest { revision, physical: self.physical };
        let timeout = if self.physical {
            // Removing a large history takes longer than other commands. So first check that a member answers.
            session.call(StatusRequest {}).await?;
            session.long_command_timeout()
        } else {
            session.timeout()
        };
        session.client.call(request, timeout).await?;
        print_line(&format!("compacted revision {revision}"))
    }
}

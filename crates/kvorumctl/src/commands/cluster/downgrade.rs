//! `downgrade`: checks, starts or cancels a downgrade of the cluster.

use clap::{Args, Subcommand};
use proto::etcdserverpb::DowngradeRequest;
use proto::etcdserverpb::downgrade_request::DowngradeAction;

use crate::commands::support::common::TextReply;
use crate::error::{CliError, CliResult};
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum DowngradeCommand {
    /// Check whether the cluster could be downgraded.
    Validate(TargetVersionArgs),
    /// Start the downgrade to this version.
    Enable(TargetVersionArgs),
    /// Cancel the downgrade.
    Cancel(TargetVersionArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TargetVersionArgs {
    #[arg(value_name = "VERSION")]
    args: Vec<String>,
}

impl DowngradeCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let (action, verb, args) = match self {
            Self::Validate(target) => (DowngradeAction::Validate, "validate", target.args),
            Self::Enable(target) => (DowngradeAction::Enable, "enable", target.args),
            Self::Cancel(_) => (DowngradeAction::Cancel, "cancel", vec![String::new()]),
        };
        let version = match args.as_slice() {
            [] => return Err(CliError::bad_arguments("no target version inputs")),
            [version] => version.clone(),
            _ => return Err(CliError::bad_arguments("too many arguments")),
        };
        let request = DowngradeRequest { action: action.into(), version };
        let reply = session.call(request).await?;
        let sentence = format!("Downgrade {verb} success, cluster version {}", reply.version);
        let text = TextReply::new(sentence, "etcdserverpb.DowngradeResponse", reply.header, &reply);
        session.show(&text.with_fields("Version", [reply.version.into_bytes()]))
    }
}

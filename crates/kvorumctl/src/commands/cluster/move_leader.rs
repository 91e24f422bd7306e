//! `move-leader`: transfers the leadership to another member.

use clap::Args;
use proto::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use crate::error::{CliError, CliResult};
use crate::output::print_line;
use crate::session::Session;

#[derive(Debug, Args)]
#[command(
    after_help = "--endpoints must include the current leader.\n\nExample:\n  kvorumctl move-leader c89feb932daef420"
)]
pub(crate) struct MoveLeaderArgs {
    /// Name or ID of the new leader.
    #[arg(value_name = "NAME|ID")]
    args: Vec<String>,
}

fn with_hint(error: client::ClientError) -> CliError {
    // The leader has just answered, so a timeout is that of the transfer, whichever side notices it first.
    let is_timeout = matches!(error, client::ClientError::Deadline { .. });
    let mut error = CliError::from(error);
    if is_timeout || error.details.is_empty() {
        error.details.retain(|line| !line.starts_with("hint:"));
        error
            .details
            .push("hint: the new leader must run, and be up to date: check it with `status`".to_owned());
    }
    error
}

impl MoveLeaderArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let [target] = self.args.as_slice() else {
            return Err(CliError::bad_arguments("move-leader command needs 1 argument"));
        };
        let target_id =
            super::member::resolve_member_id(session, target).await?.map_err(CliError::bad_arguments)?;
        let mut endpoints = Vec::new();
        for endpoint in session.client.endpoints() {
            let client = session.client.for_endpoint(endpoint);
            let status = client.call(StatusRequest {}, session.timeout()).await?;
            let member = status.header.map_or(0, |header| header.member_id);
            if status.leader == member {
                client.call(MoveLeaderRequest { target_id }, session.timeout()).await.map_err(with_hint)?;
                return print_line(&format!("Leadership transferred from {member:x} to {target_id:x}"));
            }
            endpoints.push(endpoint.to_string());
        }
        Err(CliError::bad_arguments(format!("no leader endpoint given at [{}]", endpoints.join(" "))))
    }
}

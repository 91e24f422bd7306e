//! `auth`: enables and disables authentication.

use clap::Subcommand;
use prost::Message as _;
use proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest, AuthStatusResponse,
    AuthUserGrantRoleRequest,
};
use serde_json::Value;

use crate::commands::support::common::{NoArguments, TextReply};
use crate::error::{CliError, CliResult};
use crate::output::{Fields, Output, Printable, message_to_json};
use crate::session::Session;

/// The user and the role with all permissions.
const ROOT: &str = "root";

/// The error if the user `root` exists but does not have the role `root`.
const NO_ROOT_ROLE: &str = "etcdserver: root user does not have root role";

#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Require users to authenticate, also in v2 unless that has its own users.
    Enable(NoArguments),
    /// Allow everything without authentication.
    Disable(NoArguments),
    /// Show whether authentication is on.
    Status(NoArguments),
}

impl AuthCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let (verb, args) = match &self {
            Self::Enable(NoArguments { args }) => ("enable", args),
            Self::Disable(NoArguments { args }) => ("disable", args),
            Self::Status(NoArguments { args }) => ("status", args),
        };
        if !args.is_empty() {
            return Err(CliError::bad_arguments(format!(
                "auth {verb} command does not accept any arguments"
            )));
        }
        match self {
            Self::Enable(_) => enable_auth(session).await,
            Self::Disable(_) => {
                let reply = session.call(AuthDisableRequest {}).await?;
                let name = "etcdserverpb.AuthDisableResponse";
                session.show(&TextReply::new("Authentication Disabled", name, reply.header, &reply))
            }
            Self::Status(_) => session.show(&session.call(AuthStatusRequest {}).await?),
        }
    }
}

/// Enables authentication. Grants the role `root` to the user `root` if this is the only obstacle.
async fn enable_auth(session: &Session) -> CliResult {
    let enabled = match session.call(AuthEnableRequest {}).await {
        Err(failure) if failure.text.as_deref() == Some(NO_ROOT_ROLE) => {
            session.call(AuthRoleAddRequest { name: ROOT.to_owned() }).await?;
            let grant = AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
            session.call(grant).await?;
            session.call(AuthEnableRequest {}).await
        }
        enabled => enabled,
    };
    let reply = enabled?;
    let name = "etcdserverpb.AuthEnableResponse";
    session.show(&TextReply::new("Authentication Enabled", name, reply.header, &reply))
}

impl Printable for AuthStatusResponse {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let Self { enabled, auth_revision, .. } = self;
        format!("Authentication Status: {enabled}\nAuthRevision: {auth_revision}\n").into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        message_to_json("etcdserverpb.AuthStatusResponse", self)
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        fields.push_value("Enabled", self.enabled);
        fields.push_value("AuthRevision", self.auth_revision);
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

//! `downgrade`: checks, starts or cancels a downgrade of the cluster.

use clap::{Args, Subcommand};
use prost::Message as _;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use serde_json::Value;

use crate::error::{CliError, CliResult};
use crate::output::{Fields, Output, Printable, message};
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum Downgrade {
    /// Check whether the cluster could be downgraded.
    Validate(TargetVersion),
    /// Start the downgrade to this version.
    Enable(TargetVersion),
    /// Cancel the downgrade.
    Cancel(TargetVersion),
}

#[derive(Debug, Args)]
pub(crate) struct TargetVersion {
    #[arg(value_name = "VERSION")]
    args: Vec<String>,
}

struct DowngradeOutput(&'static str, DowngradeResponse);

impl Downgrade {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let (action, verb, args) = match self {
            Self::Validate(target) => (DowngradeAction::Validate, "validate", target.args),
            Self::Enable(target) => (DowngradeAction::Enable, "enable", target.args),
            Self::Cancel(_) => (DowngradeAction::Cancel, "cancel", vec![String::new()]),
        };
        let version = match args.as_slice() {
            [] => return Err(CliError::arguments("no target version inputs")),
            [version] => version.clone(),
            _ => return Err(CliError::arguments("too many arguments")),
        };
        let request = DowngradeRequest { action: action.into(), version };
        session.show(&DowngradeOutput(verb, session.call(request).await?))
    }
}

impl Printable for DowngradeOutput {
    fn simple(&self, _output: Output) -> Vec<u8> {
        format!("Downgrade {} success, cluster version {}\n", self.0, self.1.version).into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        message("etcdserverpb.DowngradeResponse", &self.1)
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.1.header.as_ref());
        fields.quoted("Version", self.1.version.as_bytes());
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.1.encode_to_vec())
    }
}

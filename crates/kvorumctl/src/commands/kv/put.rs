//! `put`: writes a key, with a value from the arguments or from stdin.

use std::ffi::OsString;
use std::io::Read as _;

use bytes::Bytes;
use clap::Args;
use prost::Message as _;
use proto::etcdserverpb::{LeaseGrantRequest, PutRequest, PutResponse};
use serde_json::Value;

use crate::commands::support::{common, slips};
use crate::error::{CliError, CliResult, exit};
use crate::flags::parse_seconds;
use crate::go;
use crate::output::{Fields, Output, Printable, message_to_json};
use crate::session::Session;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvorumctl put greeting hello\n  kvorumctl put config < config.json\n  \
                  kvorumctl put session x --ttl=5m")]
#[allow(clippy::struct_excessive_bools, reason = "each is a separate flag")]
pub(crate) struct PutArgs {
    /// Key and value. Without a value, it is read from stdin.
    #[arg(value_name = "KEY [VALUE]")]
    args: Vec<OsString>,
    /// Attach the key to this lease (its ID in hex).
    #[arg(long, value_name = "ID")]
    lease: Option<String>,
    /// Delete the key after this time, such as 30 or 5m. It gets a lease of its own.
    #[arg(long, value_parser = parse_seconds, value_name = "TIME")]
    pub(crate) ttl: Option<i64>,
    /// Print the previous key and value, too.
    #[arg(long)]
    prev_kv: bool,
    /// Keep the current value.
    #[arg(long)]
    ignore_value: bool,
    /// Keep the current lease.
    #[arg(long)]
    ignore_lease: bool,
}

impl PutArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let mut request = self.build_request()?;
        if let Some(ttl) = self.ttl {
            if ttl <= 0 || self.lease.is_some() || self.ignore_lease {
                return Err(CliError::bad_arguments(
                    "--ttl must be positive, and excludes --lease and --ignore-lease",
                ));
            }
            // If the put fails, the lease expires by itself.
            request.lease = session.call(LeaseGrantRequest { ttl, id: 0 }).await?.id;
        }
        session.show(&session.call(request).await?)
    }

    /// The request for the arguments.
    pub(crate) fn build_request(&self) -> Result<PutRequest, CliError> {
        let mut args = self.args.clone().into_iter().map(common::arg_bytes);
        let key = args.next().ok_or_else(usage_error)?;
        let given = args.next();
        if self.ignore_value && given.is_some() {
            return Err(CliError::bad_arguments(
                "put command needs only 1 argument when 'ignore-value' is set",
            ));
        }
        slips::refuse_extra_args(&self.args, 2)?;
        let lease = self.lease.as_deref().map_or(Ok(0), go::parse_hex).map_err(|reason| {
            CliError::bad_arguments(format!("bad lease ID ({reason}), expecting ID in Hex"))
        })?;
        let value = match given {
            Some(value) => value,
            None if self.ignore_value => Bytes::new(),
            None => read_stdin()?,
        };
        Ok(PutRequest {
            key,
            value,
            lease,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }
}

fn usage_error() -> CliError {
    CliError::bad_arguments("put command needs 1 argument and input from stdin or 2 arguments")
}

/// The value from stdin. As in etcdctl, it must not be empty: the program before the pipe may have failed.
fn read_stdin() -> Result<Bytes, CliError> {
    let mut value = Vec::new();
    std::io::stdin()
        .read_to_end(&mut value)
        .map_err(|error| CliError::new(exit::IO, format!("cannot read the value from stdin: {error}")))?;
    if value.is_empty() { Err(usage_error()) } else { Ok(value.into()) }
}

impl Printable for PutResponse {
    fn simple(&self, output: Output) -> Vec<u8> {
        let mut text = b"OK\n".to_vec();
        text.extend(self.prev_kv.iter().flat_map(|pair| common::format_key_value(output, pair)));
        text
    }

    fn json(&self, _output: Output) -> Value {
        message_to_json("etcdserverpb.PutResponse", self)
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        if let Some(pair) = &self.prev_kv {
            fields.push_key_value("Prev", pair);
        }
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

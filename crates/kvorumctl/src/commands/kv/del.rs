//! `del`: deletes a key or a range of keys.

use std::ffi::OsString;

use clap::Args;
use prost::Message as _;
use proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};
use serde_json::Value;

use crate::commands::support::common;
use crate::error::{CliError, CliResult};
use crate::output::{Fields, Output, Printable, message_to_json};
use crate::session::Session;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvorumctl del greeting\n  kvorumctl del users/ --prefix --prev-kv")]
#[allow(clippy::struct_excessive_bools, reason = "each is a separate flag")]
pub(crate) struct DelArgs {
    /// Key, or a range of keys; RANGE_END itself is not in it.
    #[arg(value_name = "KEY [RANGE_END]")]
    args: Vec<OsString>,
    /// Delete all keys with this prefix.
    #[arg(long)]
    prefix: bool,
    /// Delete all keys from this one on.
    #[arg(long)]
    from_key: bool,
    /// Print the deleted keys and values.
    #[arg(long)]
    prev_kv: bool,
    /// Accepted for etcdctl 3.6; two arguments always mean a range.
    #[arg(long)]
    range: bool,
}

impl DelArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let request = self.build_request()?;
        session.show(&session.call(request).await?)
    }

    /// The request for the arguments.
    pub(crate) fn build_request(&self) -> Result<DeleteRangeRequest, CliError> {
        let (key, range_end) = common::parse_range("del", self.args.clone(), self.prefix, self.from_key)?;
        Ok(DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv })
    }
}

impl Printable for DeleteRangeResponse {
    fn simple(&self, output: Output) -> Vec<u8> {
        let mut text = format!("{}\n", self.deleted).into_bytes();
        text.extend(self.prev_kvs.iter().flat_map(|pair| common::format_key_value(output, pair)));
        text
    }

    fn json(&self, _output: Output) -> Value {
        message_to_json("etcdserverpb.DeleteRangeResponse", self)
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        fields.push_value("Deleted", self.deleted);
        for pair in &self.prev_kvs {
            fields.push_key_value("Prev", pair);
        }
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

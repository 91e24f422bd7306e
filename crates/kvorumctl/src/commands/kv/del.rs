//! `del`: deletes a key or a range of keys.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use clap::Args;
use prost::Message as _;
use proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};
use serde_json::Value;

use crate::commands::support::{common, slips};
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{Fields, Output, Printable, eprint_line, etcdctl_compat, message_to_json};
use crate::session::Session;

/// How long etcdctl lets its user interrupt the deletion of a range.
const ETCDCTL_RANGE_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvorumctl del greeting\n  kvorumctl del users/ --prefix --prev-kv\n  \
                  kvorumctl del log/2024 log/2025 --range")]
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
    /// Confirm a range: all keys from KEY to RANGE_END, or all keys if the prefix is empty.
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
        self.check_range()?;
        Ok(DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv })
    }

    /// Two keys look like a list, and an empty one comes from a variable that is not set. Neither becomes a range by itself.
    fn check_range(&self) -> CliResult {
        match self.args.as_slice() {
            [key, end] if !self.range => {
                let (key, end) = (go::quote(key.as_bytes()), go::quote(end.as_bytes()));
                if !etcdctl_compat::is_active() {
                    return Err(CliError::bad_arguments(format!(
                        "two keys mean the range from {key} to {end}: add --range to delete all keys in it, or run del \
                         once for each key"
                    )));
                }
                eprint_line(&format!(
                    "Warning: Keys between {key} and {end} will be deleted. Please interrupt the command within next 2 \
                     seconds to cancel. You can provide `--range` flag to avoid the delay."
                ));
                std::thread::sleep(ETCDCTL_RANGE_DELAY);
                Ok(())
            }
            [_, end] if end.is_empty() => {
                slips::refuse("the end of the range is empty: name it, or use --from-key")
            }
            [key] if key.is_empty() && (self.prefix || self.from_key) && !self.range => slips::refuse(
                "the key is empty, which means all keys of the cluster: add --range if you want to delete them all",
            ),
            _ => Ok(()),
        }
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

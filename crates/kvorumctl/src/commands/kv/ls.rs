//! `ls`: lists one level of the keys below a prefix. It skips over the content of each deeper level.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use client::prefix_end;
use proto::etcdserverpb::RangeRequest;
use serde_json::Value;

use crate::commands::support::common;
use crate::error::CliResult;
use crate::output::{Fields, Format, Output, Printable};
use crate::session::Session;

const PAGE_KEYS: i64 = 200;

#[derive(Debug, Args)]
#[command(
    after_help = "A line that ends with / stands for all keys that begin with it.\n\nExamples:\n  kvorumctl ls\n  \
                  kvorumctl ls config/"
)]
pub(crate) struct LsArgs {
    /// The beginning of the keys. Default: all.
    #[arg(value_name = "PREFIX")]
    prefix: Option<OsString>,
}

struct LsOutput(Vec<Bytes>);

impl LsArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let prefix = self.prefix.map(common::arg_bytes).unwrap_or_default();
        let (key, range_end) = common::key_range(prefix.clone(), true, false);
        let mut request =
            RangeRequest { key, range_end, limit: PAGE_KEYS, keys_only: true, ..Default::default() };
        let mut entries = LsOutput(Vec::new());
        loop {
            let page = session.call(request.clone()).await?;
            for key in page.kvs.iter().map(|pair| &pair.key) {
                if *key < request.key {
                    continue;
                }
                let slash = key[prefix.len()..].iter().position(|byte| *byte == b'/');
                let entry = slash.map_or_else(|| key.clone(), |at| key.slice(..=prefix.len() + at));
                request.key =
                    if slash.is_some() { prefix_end(&entry) } else { [&key[..], b"\0"].concat().into() };
                entries.0.push(entry);
            }
            if !page.more {
                return session.show(&entries);
            }
            if session.output.format == Format::Simple {
                session.show(&LsOutput(std::mem::take(&mut entries.0)))?;
            }
        }
    }
}

impl Printable for LsOutput {
    fn simple(&self, output: Output) -> Vec<u8> {
        self.0.iter().flat_map(|entry| output.format_bytes(entry).into_iter().chain(*b"\n")).collect()
    }

    fn json(&self, output: Output) -> Value {
        self.json_lines(output).into()
    }

    fn json_lines(&self, output: Output) -> Vec<Value> {
        self.0.iter().map(|entry| String::from_utf8_lossy(&output.format_bytes(entry)).into()).collect()
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        self.0.iter().for_each(|entry| fields.push_quoted("Key", entry));
        fields
    }
}

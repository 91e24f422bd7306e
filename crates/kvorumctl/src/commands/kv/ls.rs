//! `ls`: lists one level of the keys below a prefix, at one revision. It skips over the content of each deeper level.
//!
//! INVARIANT: every key with the prefix is listed, or begins with a listed entry that ends with a slash.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use client::{Code, prefix_end};
use serde_json::Value;

use crate::commands::support::common;
use crate::commands::support::pages::RangePager;
use crate::error::CliResult;
use crate::go;
use crate::output::{Fields, Output, Printable, Table, eprint_line, line_text};
use crate::session::Session;

#[derive(Debug, Args)]
#[command(
    after_help = "A line that ends with / stands for all keys that begin with it. `ls config` lists the level below config/, and \
                  other names that begin with config. A key that is not plain text is printed in quotes.\n\nExamples:\n  \
                  kvorumctl ls\n  kvorumctl ls config/\n  kvorumctl ls config/ --rev=42"
)]
pub(crate) struct LsArgs {
    /// The beginning of the keys. Default: all.
    #[arg(value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// List the keys at this revision; 0 means the latest.
    #[arg(long, default_value = "0", value_parser = go::parse_int, value_name = "REVISION")]
    rev: i64,
}

struct LsOutput(Vec<Bytes>);

impl LsArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let mut prefix = self.prefix.map_or_default(common::arg_bytes);
        let pager = |prefix: &Bytes| {
            let range = common::key_range(prefix.clone(), true, false);
            RangePager::new(&session.client, range, self.rev.max(0), session.timeout()).keys_only()
        };
        let mut pages = pager(&prefix);
        let mut page = match pages.next().await {
            // Permissions are usually granted for a prefix with its slash.
            Err(error) if error.code() == Some(Code::PermissionDenied) && !prefix.ends_with(b"/") => {
                prefix = [&prefix[..], b"/"].concat().into();
                pages = pager(&prefix);
                let page = pages.next().await?;
                eprint_line(&format!(
                    "note: only the keys below {} are listed, because you may not read all others",
                    line_text(&prefix)
                ));
                page
            }
            page => page?,
        };
        let (mut entries, mut unlisted) = (LsOutput(Vec::new()), Bytes::new());
        while let Some(pairs) = page {
            for key in pairs.iter().map(|pair| &pair.key) {
                if *key >= unlisted {
                    let group = group_of(key, &prefix);
                    // A copy does not keep the whole page in memory.
                    entries.0.push(Bytes::copy_from_slice(group.unwrap_or(key)));
                    unlisted = group.map_or_default(prefix_end);
                }
            }
            if session.output.prints_in_parts() {
                session.show(&LsOutput(std::mem::take(&mut entries.0)))?;
            }
            pages.skip_to(&unlisted);
            page = pages.next().await?;
        }
        session.show(&entries)
    }
}

/// The beginning of `key` up to the slash that ends the listed level, if it has one.
fn group_of<'a>(key: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    // If the prefix lacks its slash, that slash begins the level.
    let start = prefix.len() + usize::from(!prefix.ends_with(b"/"));
    let slash = key.get(start..)?.iter().position(|byte| *byte == b'/')?;
    Some(&key[..=start + slash])
}

impl Printable for LsOutput {
    fn simple(&self, output: Output) -> Vec<u8> {
        self.0.iter().flat_map(|entry| (output.format_text(entry) + "\n").into_bytes()).collect()
    }

    fn json(&self, output: Output) -> Value {
        self.json_lines(output).into()
    }

    fn json_lines(&self, output: Output) -> Vec<Value> {
        let text = |entry: &Bytes| {
            String::from_utf8(output.format_bytes(entry)).unwrap_or_else(|_| go::quote(entry))
        };
        self.0.iter().map(|entry| text(entry).into()).collect()
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        self.0.iter().for_each(|entry| fields.push_quoted("Key", entry));
        fields
    }

    fn table(&self, output: Output) -> Option<Table> {
        let mut table = Table::new(&["key"]);
        self.0.iter().for_each(|entry| table.push_row(vec![output.format_text(entry)]));
        Some(table)
    }
}

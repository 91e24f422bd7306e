//! `get`: reads a key or a range of keys, now or at an earlier revision.

use std::ffi::OsString;

use clap::Args;
use prost::Message as _;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;
use serde_json::Value;

use crate::commands::support::common;
use crate::error::{CliError, CliResult, exit};
use crate::go;
use crate::output::{
    Fields, Format, Output, Printable, Table, etcdctl_compat, message_to_json, push_key_value_json,
    to_go_json_line,
};
use crate::session::Session;

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  kvorumctl get greeting\n  kvorumctl get users/ --prefix --keys-only\n  \
                  kvorumctl get a b --rev=42 -w json"
)]
#[allow(clippy::struct_excessive_bools, reason = "each is a separate flag")]
pub(crate) struct GetArgs {
    /// Key, or a range of keys; RANGE_END itself is not in it.
    #[arg(value_name = "KEY [RANGE_END]")]
    args: Vec<OsString>,
    /// Linearizable (l), or serializable (s): faster, but perhaps not the latest state.
    #[arg(long, default_value = "l", value_name = "l|s")]
    consistency: String,
    /// Sort order: ASCEND or DESCEND.
    #[arg(long, default_value = "", value_name = "ORDER", hide_default_value = true)]
    order: String,
    /// Sort by CREATE, KEY, MODIFY, VALUE or VERSION.
    #[arg(long, default_value = "", value_name = "TARGET", hide_default_value = true)]
    sort_by: String,
    /// Maximum number of keys; 0 means all.
    #[arg(long, default_value = "0", value_parser = go::parse_int, allow_negative_numbers = true, value_name = "COUNT")]
    limit: i64,
    /// Get all keys with this prefix.
    #[arg(long)]
    prefix: bool,
    /// Get all keys from this one on.
    #[arg(long)]
    from_key: bool,
    /// Read the state at this revision; 0 means the latest.
    #[arg(long, default_value = "0", value_parser = go::parse_int, allow_negative_numbers = true, value_name = "REVISION")]
    rev: i64,
    /// Print keys without values.
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys; needs `-w fields` or `-w json`.
    #[arg(long)]
    count_only: bool,
    /// Print values without keys; needs `-w simple`.
    #[arg(long)]
    print_value_only: bool,
    /// Only keys created at this revision or later.
    #[arg(long, default_value = "0", value_parser = go::parse_int, value_name = "REVISION", hide_default_value = true)]
    min_create_rev: i64,
    /// Only keys created at this revision or earlier.
    #[arg(long, default_value = "0", value_parser = go::parse_int, value_name = "REVISION", hide_default_value = true)]
    max_create_rev: i64,
    /// Only keys last changed at this revision or later.
    #[arg(long, default_value = "0", value_parser = go::parse_int, value_name = "REVISION", hide_default_value = true)]
    min_mod_rev: i64,
    /// Only keys last changed at this revision or earlier.
    #[arg(long, default_value = "0", value_parser = go::parse_int, value_name = "REVISION", hide_default_value = true)]
    max_mod_rev: i64,
    /// Read a large range in pages and print each as it arrives; needs `-w simple` or `-w jsonl`.
    #[arg(long)]
    stream: bool,
}

/// The number of keys per page.
const PAGE_KEYS: i64 = 1000;

/// A response that is printed without keys.
struct ValuesOnlyOutput(RangeResponse);

impl GetArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let request = self.build_request()?;
        if self.count_only && matches!(session.output.format, Format::Simple | Format::Table) {
            return Err(CliError::bad_arguments("--count-only is only for `--write-out=fields`"));
        }
        if self.print_value_only && session.output.format != Format::Simple {
            return Err(CliError::bad_arguments("print-value-only is only for `--write-out=simple`"));
        }
        let is_in_order = self.order.is_empty() && self.sort_by.is_empty();
        let is_by_line = matches!(session.output.format, Format::Simple | Format::JsonLines);
        if self.stream && is_in_order && is_by_line && !request.range_end.is_empty() {
            return self.stream(session, request).await;
        }
        let reply = session.call(request).await?;
        if self.print_value_only { session.show(&ValuesOnlyOutput(reply)) } else { session.show(&reply) }
    }
}

impl GetArgs {
    /// Reads and prints page by page, so that neither side holds the whole result.
    async fn stream(&self, session: &Session, mut request: RangeRequest) -> CliResult {
        let mut left = if request.limit > 0 { request.limit } else { i64::MAX };
        loop {
            request.limit = left.min(PAGE_KEYS);
            let reply = session.call(request.clone()).await?;
            if request.revision == 0 {
                request.revision = reply.header.map_or(0, |header| header.revision);
            }
            left = left.saturating_sub_unsigned(reply.kvs.len() as u64);
            let next = reply.kvs.last().filter(|_| reply.more && left > 0);
            let next = next.map(|last| [&last.key[..], b"\0"].concat());
            if self.print_value_only {
                session.show(&ValuesOnlyOutput(reply))?;
            } else {
                session.show(&reply)?;
            }
            let Some(next) = next else { return Ok(()) };
            request.key = next.into();
        }
    }

    /// The request for the arguments.
    pub(crate) fn build_request(&self) -> Result<RangeRequest, CliError> {
        let (key, range_end) = common::parse_range("get", self.args.clone(), self.prefix, self.from_key)?;
        if self.keys_only && self.count_only {
            return Err(CliError::bad_arguments(
                "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
            ));
        }
        let serializable = match self.consistency.as_str() {
            "s" => true,
            "l" => false,
            other => {
                return Err(CliError::new(exit::BAD_FEATURE, format!("unknown consistency flag {other:?}")));
            }
        };
        for (kind, min, max) in [
            ("Create", self.min_create_rev, self.max_create_rev),
            ("Mod", self.min_mod_rev, self.max_mod_rev),
        ] {
            if max > 0 && min > max {
                let text = format!("getMin{kind}Rev(={min}) > getMax{kind}Rev(={max})");
                return Err(CliError::new(exit::BAD_FEATURE, text));
            }
        }
        let (sort_order, sort_target) = parse_sort(&self.order, &self.sort_by)?;
        Ok(RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision: self.rev,
            sort_order: sort_order.into(),
            sort_target: sort_target.into(),
            serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision: self.min_mod_rev.max(0),
            max_mod_revision: self.max_mod_rev.max(0),
            min_create_revision: self.min_create_rev.max(0),
            max_create_revision: self.max_create_rev.max(0),
        })
    }
}

fn parse_sort(order: &str, target: &str) -> Result<(SortOrder, SortTarget), CliError> {
    let bad = |what: &str, word: &str| CliError::new(exit::BAD_FEATURE, format!("bad sort {what} {word}"));
    let given = match order.to_ascii_uppercase().as_str() {
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        "" => SortOrder::None,
        _ => return Err(bad("order", order)),
    };
    let target = match target.to_ascii_uppercase().as_str() {
        "CREATE" => SortTarget::Create,
        "KEY" => SortTarget::Key,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        "" => return Ok((given, SortTarget::Key)),
        _ => return Err(bad("target", target)),
    };
    // If only the sort target is given, sort in ascending order.
    let is_plain = given == SortOrder::None && target != SortTarget::Key;
    Ok((if is_plain { SortOrder::Ascend } else { given }, target))
}

impl Printable for RangeResponse {
    fn simple(&self, output: Output) -> Vec<u8> {
        output.format_lines(self.kvs.iter().flat_map(|pair| [&pair.key, &pair.value]))
    }

    fn json(&self, _output: Output) -> Value {
        message_to_json("etcdserverpb.RangeResponse", self)
    }

    fn json_text(&self, output: Output) -> String {
        // One empty pair marks the place of the others.
        let kvs = self.kvs.iter().take(1).map(|_| KeyValue::default()).collect();
        let frame = to_go_json_line(&Self { kvs, ..*self }.json(output));
        let Some((before, after)) = frame.split_once("[{}]") else { return frame };
        let mut text = before.to_owned();
        for (at, pair) in self.kvs.iter().enumerate() {
            text.push(if at == 0 { '[' } else { ',' });
            push_key_value_json(pair, &mut text);
        }
        text + "]" + after
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        for pair in &self.kvs {
            fields.push_key_value("", pair);
        }
        fields.push_value("More", self.more);
        fields.push_value("Count", self.count);
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self, output: Output) -> Option<Table> {
        let mut table = Table::new(&["key", "value", "version", "revision", "lease"]);
        for pair in &self.kvs {
            let lease = if pair.lease == 0 { String::new() } else { format!("{:x}", pair.lease) };
            table.push_row(vec![
                output.format_text(&pair.key),
                output.format_text(&pair.value),
                pair.version.to_string(),
                pair.mod_revision.to_string(),
                lease,
            ]);
        }
        (!etcdctl_compat::is_active()).then_some(table)
    }

    fn json_lines_text(&self, _output: Output) -> String {
        let mut text = String::new();
        for pair in &self.kvs {
            push_key_value_json(pair, &mut text);
            text.push('\n');
        }
        text
    }
}

impl Printable for ValuesOnlyOutput {
    fn simple(&self, output: Output) -> Vec<u8> {
        output.format_lines(self.0.kvs.iter().map(|pair| &pair.value))
    }

    fn json(&self, output: Output) -> Value {
        self.0.json(output)
    }

    fn fields(&self, output: Output) -> Fields {
        self.0.fields(output)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_text_of_a_range_equals_that_by_reflection() {
        let output = Output { format: Format::Json, hex: false };
        let full = KeyValue {
            key: "<k>".into(),
            create_revision: 2,
            mod_revision: i64::MAX,
            version: 1,
            value: vec![0xfb, 0xff].into(),
            lease: -7,
        };
        let pairs = [full.clone(), KeyValue::default(), KeyValue { value: "".into(), lease: 0, ..full }];
        for header in [None, Some(proto::etcdserverpb::ResponseHeader::default())] {
            for count in 0..=pairs.len() {
                let reply =
                    RangeResponse { header, kvs: pairs[..count].to_vec(), more: count == 1, count: 3 };
                assert_eq!(reply.json_text(output), to_go_json_line(&reply.json(output)));
                let lines =
                    reply.kvs.iter().map(|pair| to_go_json_line(&message_to_json("mvccpb.KeyValue", pair)));
                assert_eq!(reply.json_lines_text(output), lines.collect::<String>());
            }
        }
    }
}

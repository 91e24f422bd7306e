//! Common code for arguments and output of several commands.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use clap::Args;
use client::{ClientError, Code, prefix_end};
use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::{Compare, ResponseHeader};
use proto::mvccpb::KeyValue;
use serde_json::Value;

use crate::commands::support::slips;
use crate::error::CliError;
use crate::output::{Fields, Output, Printable, message_to_json};

// For commands that report an argument with the message of etcdctl. A doc comment would become their help.
#[derive(Debug, Args)]
pub(crate) struct NoArguments {
    #[arg(hide = true)]
    pub(crate) args: Vec<String>,
}

/// A key and its value, each on its own line.
pub(crate) fn format_key_value(output: Output, pair: &KeyValue) -> Vec<u8> {
    output.format_lines([&pair.key, &pair.value])
}

/// A key or a value from the command line, which may be any bytes.
pub(crate) fn arg_bytes(word: OsString) -> Bytes {
    word.into_vec().into()
}

/// The key and range end for the arguments of `get` and `del`.
pub(crate) fn parse_range(
    verb: &str,
    args: Vec<OsString>,
    prefix: bool,
    from_key: bool,
) -> Result<(Bytes, Bytes), CliError> {
    if prefix && from_key {
        return Err(CliError::bad_arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    // etcdctl refuses a third argument only for `del`.
    if verb == "get" {
        slips::refuse_extra_args(&args, 2)?;
    }
    let is_valid = verb == "get" || args.len() <= 2;
    let mut args = args.into_iter().map(arg_bytes);
    let (Some(key), end, true) = (args.next(), args.next(), is_valid) else {
        return Err(CliError::bad_arguments(format!(
            "{verb} command needs one argument as key and an optional argument as range_end"
        )));
    };
    Ok(match end {
        Some(_) if prefix || from_key => {
            return Err(CliError::bad_arguments(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            ));
        }
        Some(end) => (key, end),
        None => key_range(key, prefix, from_key),
    })
}

/// A single key, all keys with a prefix, or all keys from this one on. An empty key stands for the first possible key.
pub(crate) fn key_range(key: Bytes, prefix: bool, from_key: bool) -> (Bytes, Bytes) {
    let everything = Bytes::from_static(b"\0");
    match (prefix || from_key, key.is_empty()) {
        (true, true) => (everything.clone(), everything),
        (true, false) if prefix => {
            let end = prefix_end(&key);
            (key, end)
        }
        (true, false) => (key, everything),
        (false, _) => (key, Bytes::new()),
    }
}

/// A comparison that fails if the key was changed since it was read. A revision of 0 means that it did not exist.
pub(crate) fn unchanged_txn_compare(key: Bytes, mod_revision: i64) -> Compare {
    let (target, union) = if mod_revision == 0 {
        (CompareTarget::Create, TargetUnion::CreateRevision(0))
    } else {
        (CompareTarget::Mod, TargetUnion::ModRevision(mod_revision))
    };
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key,
        target_union: Some(union),
        ..Compare::default()
    }
}

/// Whether the revision of a request is compacted.
pub(crate) fn is_compacted(error: &ClientError) -> bool {
    error.code() == Some(Code::OutOfRange) && error.to_string().contains("has been compacted")
}

/// The only argument, or an error with the text `otherwise`.
pub(crate) fn single_arg(args: &[String], otherwise: &str) -> Result<String, CliError> {
    match args {
        [word] => Ok(word.clone()),
        _ => Err(CliError::bad_arguments(otherwise)),
    }
}

/// A result for which the format `simple` is a sentence.
pub(crate) struct TextReply {
    sentence: String,
    json: Value,
    protobuf: Vec<u8>,
    header: Option<ResponseHeader>,
    fields: Fields,
}

impl TextReply {
    /// The sentence, and the name and content of the message.
    pub(crate) fn new(
        sentence: impl Into<String>,
        name: &str,
        header: Option<ResponseHeader>,
        reply: &impl Message,
    ) -> Self {
        let (json, protobuf) = (message_to_json(name, reply), reply.encode_to_vec());
        Self { sentence: sentence.into(), json, protobuf, header, fields: Fields::default() }
    }

    /// Adds fields.
    pub(crate) fn with_fields(
        mut self,
        name: &'static str,
        values: impl IntoIterator<Item = Vec<u8>>,
    ) -> Self {
        values.into_iter().for_each(|value| self.fields.push_quoted(name, &value));
        self
    }

    /// Adds one field with several values.
    pub(crate) fn with_list(mut self, name: &'static str, values: &[String]) -> Self {
        self.fields.push_list(name, values);
        self
    }
}

impl Printable for TextReply {
    fn simple(&self, _output: Output) -> Vec<u8> {
        if self.sentence.is_empty() { Vec::new() } else { format!("{}\n", self.sentence).into_bytes() }
    }

    fn json(&self, _output: Output) -> Value {
        self.json.clone()
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        fields.append(&self.fields);
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.protobuf.clone())
    }
}

//! `txn`: reads comparisons and requests from stdin, line by line, and executes them in one transaction.

use std::io::{self, IsTerminal as _};
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Command, FromArgMatches as _};
use prost::Message as _;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{Compare, RequestOp, ResponseOp, TxnRequest, TxnResponse};
use serde_json::Value;
use stdx::LineDecoder;

use crate::commands::kv::del;
use crate::commands::kv::get;
use crate::commands::kv::put;
use crate::commands::support::slips;
use crate::error::{CliError, CliResult, exit};
use crate::flags::with_go_bool_flags;
use crate::go;
use crate::output::{Fields, Output, Printable, message_to_json, print_line};
use crate::session::Session;

/// How long to wait for the end of the input after the third part. A program may keep the pipe open until it has the result.
const EOF_TIMEOUT: Duration = Duration::from_millis(100);

const EOF_HINT: &str = "hint: the input ended too early, and nothing was run; end each of its three parts with an empty line, \
     also the last one";

#[derive(Debug, Args)]
#[command(
    after_help = "Reads three parts from stdin, each ended by an empty line: the comparisons, the requests to run if all \
                  of them are true, and the requests to run if not.\n\nExample:\n  kvorumctl txn <<END\n  mod(\"key\") = \"0\"\n\n  put key first\n\n  \
                  get key\n\n  END\n\nA comparison is of the version, create, mod, value or lease of a key, with = != < or >."
)]
pub(crate) struct TxnArgs {
    #[arg(hide = true)]
    args: Vec<String>,
    /// Print a prompt before each part.
    #[arg(short, long)]
    interactive: bool,
}

impl TxnArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        if !self.args.is_empty() {
            return Err(CliError::bad_arguments("txn command does not accept argument"));
        }
        let prompt = |words: &str| if self.interactive { print_line(words) } else { Ok(()) };
        prompt("compares:")?;
        let input = &mut LineDecoder::default();
        let compare = read_until_blank_line(input, parse_compare)?;
        prompt("success requests (get, put, del):")?;
        let success = read_until_blank_line(input, parse_request)?;
        prompt("failure requests (get, put, del):")?;
        let failure = read_until_blank_line(input, parse_request)?;
        if !self.interactive && !io::stdin().is_terminal() && has_more_input(std::mem::take(input)) {
            slips::refuse(
                "the input goes on after the third part: each empty line ends a part, so remove the one that is too many",
            )
            .map_err(|failure| failure.with_status(exit::INVALID_INPUT))?;
        }
        session.show(&session.call(TxnRequest { compare, success, failure }).await?)
    }
}

/// Reads lines up to an empty one. Does not lock stdin meanwhile, since `put` may read a value from it.
fn read_until_blank_line<T>(
    input: &mut LineDecoder,
    read: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, CliError> {
    let invalid = |reason: String| CliError::new(exit::INVALID_INPUT, reason);
    let mut items = Vec::new();
    loop {
        let taken = input.read_line(&mut io::stdin().lock()).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => {
                invalid("a line is not valid UTF-8: write other bytes in quotes, as \"\\xff\"".to_owned())
            }
            _ => invalid(error.to_string()),
        });
        let line = taken?
            .ok_or_else(|| CliError { details: vec![EOF_HINT.to_owned()], ..invalid("EOF".to_owned()) })?;
        let line = line.trim();
        if line.is_empty() {
            return Ok(items);
        }
        items.push(read(line).map_err(invalid)?);
    }
}

/// Whether stdin has another line with text. Then a stray empty line has moved requests into the wrong part.
fn has_more_input(mut input: LineDecoder) -> bool {
    let (sender, found) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        let mut lines = std::iter::from_fn(|| input.read_line(&mut io::stdin().lock()).transpose());
        let _too_late = sender.send(lines.any(|line| !line.is_ok_and(|line| line.trim().is_empty())));
    });
    found.recv_timeout(EOF_TIMEOUT).unwrap_or(false)
}

/// Parses a comparison such as `mod("key") = "0"`.
fn parse_compare(line: &str) -> Result<Compare, String> {
    let invalid = || format!("invalid txn compare request: {line}");
    let (target, rest) = line.split_once('(').ok_or_else(invalid)?;
    if !rest.contains(')') {
        return Err(invalid());
    }
    let malformed = |key: &[u8], operator: &str, value: &[u8]| {
        let (key, value) = (go::quote(key), go::quote(value));
        format!("malformed comparison: {line}; got {target}({key}) {operator} {value}")
    };
    let (key, rest) = go::unquote(rest).ok_or_else(|| malformed(b"", "", b""))?;
    let rest = rest.strip_prefix(')').ok_or_else(|| malformed(&key, "", b""))?.trim_start();
    let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
    let (operator, rest) = rest.split_at(end);
    let (value, rest) = go::unquote(rest.trim_start()).ok_or_else(|| malformed(&key, operator, b""))?;
    if !rest.is_empty() {
        slips::refuse(&format!("text follows the comparison: {line}; write each comparison on its own line"))
            .map_err(|failure| failure.text.unwrap_or_default())?;
    }
    let result = match operator {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(format!("malformed comparison: {line} (unknown operator {operator})")),
    };
    let number = || go::parse_int(&String::from_utf8_lossy(&value)).map_err(|_| invalid());
    let lease = || go::parse_hex(&String::from_utf8_lossy(&value)).map_err(|_| invalid());
    let (kind, union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(Bytes::from(value.clone()))),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(lease()?)),
        _ => return Err(format!("malformed comparison: {line} (unknown target {target})")),
    };
    let target_union = Some(union);
    Ok(Compare {
        result: result.into(),
        target: kind.into(),
        key: key.into(),
        target_union,
        ..Default::default()
    })
}

/// Parses a `put`, `get` or `del` request, with the flags of these commands.
fn parse_request(line: &str) -> Result<RequestOp, String> {
    let words = go::split_words(line).filter(|words| words.len() > 1);
    let words = words.ok_or_else(|| format!("invalid txn compare request: {line}"))?;
    let invalid = || format!("invalid txn request: {line}");
    let matches = txn_op_parser().try_get_matches_from(words).map_err(|_| invalid())?;
    let error_text = |failure: CliError| failure.text.unwrap_or_default();
    let request = match matches.subcommand() {
        Some(("put", matches)) => {
            let args = put::PutArgs::from_arg_matches(matches).map_err(|_| invalid())?;
            if args.ttl.is_some() {
                return Err("a transaction cannot grant a lease: use --lease instead of --ttl".to_owned());
            }
            Request::RequestPut(args.build_request().map_err(error_text)?)
        }
        Some(("get", matches)) => {
            let args = get::GetArgs::from_arg_matches(matches).map_err(|_| invalid())?;
            Request::RequestRange(args.build_request().map_err(error_text)?)
        }
        Some(("del", matches)) => {
            let args = del::DelArgs::from_arg_matches(matches).map_err(|_| invalid())?;
            Request::RequestDeleteRange(args.build_request().map_err(error_text)?)
        }
        _ => return Err(invalid()),
    };
    Ok(RequestOp { request: Some(request) })
}

/// The response to one request of a transaction.
fn as_printable(reply: &ResponseOp) -> Option<&dyn Printable> {
    match reply.response.as_ref()? {
        Response::ResponseRange(reply) => Some(reply),
        Response::ResponsePut(reply) => Some(reply),
        Response::ResponseDeleteRange(reply) => Some(reply),
        Response::ResponseTxn(reply) => Some(reply),
    }
}

impl Printable for TxnResponse {
    fn simple(&self, output: Output) -> Vec<u8> {
        let mut text = if self.succeeded { b"SUCCESS\n".to_vec() } else { b"FAILURE\n".to_vec() };
        for reply in self.responses.iter().filter_map(as_printable) {
            text.push(b'\n');
            text.extend(reply.simple(output));
        }
        text
    }

    fn json(&self, _output: Output) -> Value {
        message_to_json("etcdserverpb.TxnResponse", self)
    }

    fn fields(&self, output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        fields.push_value("Succeeded", self.succeeded);
        for reply in self.responses.iter().filter_map(as_printable) {
            fields.append(&reply.fields(output));
        }
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

/// The syntax of a request in a transaction.
fn txn_op_parser() -> Command {
    let all = Command::new("txn").no_binary_name(true).disable_help_flag(true).subcommand_required(true);
    with_go_bool_flags(all.subcommands([
        put::PutArgs::augment_args(Command::new("put")),
        get::GetArgs::augment_args(Command::new("get")),
        del::DelArgs::augment_args(Command::new("del")),
    ]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_are_parsed_like_etcdctl() {
        let read = parse_compare(r#"mod("a\"b") > "7""#).expect("well-formed");
        assert_eq!((read.key.as_ref(), read.result()), (b"a\"b".as_slice(), CompareResult::Greater));
        assert_eq!(read.target_union, Some(TargetUnion::ModRevision(7)));
        let error_of = |line: &str| parse_compare(line).expect_err("malformed");
        assert_eq!(error_of("nonsense"), "invalid txn compare request: nonsense");
        assert_eq!(error_of("mod(foo) = 0"), "malformed comparison: mod(foo) = 0; got mod(\"\")  \"\"");
        assert_eq!(
            error_of(r#"bad("foo") = "0""#),
            r#"malformed comparison: bad("foo") = "0" (unknown target bad)"#
        );
    }

    #[test]
    fn txn_requests_accept_their_command_flags() {
        let read = parse_request(r#"get "a b" --rev=2"#).expect("well-formed");
        let Some(Request::RequestRange(range)) = read.request else { panic!("a range") };
        assert_eq!((range.key.as_ref(), range.revision), (b"a b".as_slice(), 2));
        assert_eq!(parse_request("put").expect_err("too short"), "invalid txn compare request: put");
        assert_eq!(
            parse_request("put a b --x").expect_err("no such flag"),
            "invalid txn request: put a b --x"
        );
    }
}

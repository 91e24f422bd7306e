//! Says what to correct in a JSON request that the parser has refused. The parser's own errors name no field, and quote
//! what they refuse. Clients do not compare these texts, because they differ between the versions of etcd.
//!
//! INVARIANT: this runs only after a request has failed. A text contains nothing of the request but the names of known
//! fields, and the decimal form of a hexadecimal id.

use std::fmt::Write as _;

use prost_reflect::{DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};

use crate::codec::json_hint::example_request;
use crate::codec::json_tokens::Tokens;
use crate::rpc::Rpc;

/// The parser refuses messages that are nested deeper.
const DEPTH_MAX: usize = 128;

/// The fields whose numbers etcdctl prints in hexadecimal.
const ID_FIELDS: [&str; 4] = ["ID", "lease", "memberID", "targetID"];

/// Parses a message. It ignores what [`super::json_ignored`] finds, such as unknown fields.
pub(crate) fn deserialize(message: &MessageDescriptor, json: &[u8]) -> serde_json::Result<DynamicMessage> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut source = serde_json::Deserializer::from_slice(json);
    DynamicMessage::deserialize_with_options(message.clone(), &mut source, &options)
}

/// The text for a request that [`deserialize`] has refused with `error`, or that it would refuse for a misplaced string.
pub(crate) fn explain(
    rpc: Rpc,
    message: &MessageDescriptor,
    json: &[u8],
    error: Option<&serde_json::Error>,
) -> String {
    if error.is_some_and(serde_json::Error::is_eof) {
        return explain_truncated(rpc, json);
    }
    // Only syntax errors are free of the request's values.
    let syntax_error = error.filter(|error| error.is_syntax()).map(ToString::to_string);
    if let Some(text) = syntax_error.as_ref().filter(|text| text.starts_with("recursion limit exceeded")) {
        return format!("{text}; nest fewer transactions");
    }
    let mut search = FieldSearch { tokens: Tokens::new(json), path: String::new() };
    if search.tokens.next() == Some(b"{")
        && let Err(Stop::Field(rule)) = search.check_message(message, DEPTH_MAX)
    {
        return format!("kvorum: the field {} {rule}", search.path);
    }
    not_an_object(rpc, likely_cause(json).or(syntax_error.as_deref()))
}

/// The text for a request that does not start with a brace.
pub(crate) fn explain_start(rpc: Rpc, body: &[u8]) -> String {
    not_an_object(rpc, likely_cause(body))
}

/// The text for a request that ends within its object.
pub(crate) fn explain_truncated(rpc: Rpc, body: &[u8]) -> String {
    not_an_object(rpc, likely_cause(body).or(Some("it ends before its last quote or brace")))
}

fn not_an_object(rpc: Rpc, cause: Option<&str>) -> String {
    let text = format!("kvorum: the body must be a JSON object, as in curl -d '{}'", example_request(rpc));
    cause.map_or_else(|| text.clone(), |cause| format!("{text}; {cause}"))
}

/// Recognizes by its start what shells and curl's options make of a body.
fn likely_cause(body: &[u8]) -> Option<&'static str> {
    let mut tokens = Tokens::new(body);
    Some(match (tokens.next()?, tokens.next().unwrap_or_default()) {
        ([0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..], _) => {
            "it starts with a byte order mark, so save the file as UTF-8 without one"
        }
        (b"{", [b'\\', ..]) => "its quotes arrived with backslashes, so remove those",
        (b"{", [b'\'' | 0x80..=0xff, ..]) => "JSON needs straight double quotes",
        ([b'\'', ..], _) | (b"{", [b'a'..=b'z' | b'A'..=b'Z', ..]) => {
            "its quotes are missing or misplaced; if your shell changes quotes, as those of Windows \
             do, put the body into a file and pass -d @FILE"
        }
        ([b'@', ..], _) => "it is the name of a file, which curl reads only with -d or --data-binary",
        ([b'"', ..], _) => "it is a string, so it may have been encoded twice",
        (word, _) if word.starts_with(b"--") || word.contains(&b'=') => "it is a form, which only v2 accepts",
        _ => return None,
    })
}

/// Why a [`FieldSearch`] has ended early.
enum Stop {
    /// The field at the path breaks this rule.
    Field(String),
    /// The text is malformed between the fields.
    Syntax,
}

/// Follows a text along the descriptors to its first invalid field. It builds no tree, so it needs little memory.
struct FieldSearch<'a> {
    tokens: Tokens<'a>,
    /// The current field, like `success[0].request_put.key`.
    path: String,
}

impl<'a> FieldSearch<'a> {
    fn next_token(&mut self) -> Result<&'a [u8], Stop> {
        self.tokens.next().ok_or(Stop::Syntax)
    }

    /// The first token of the next entry of an object or a list; `None` at its `end`.
    fn next_entry(&mut self, index: usize, end: &[u8]) -> Result<Option<&'a [u8]>, Stop> {
        match self.next_token()? {
            token if token == end => Ok(None),
            token if index == 0 => Ok(Some(token)),
            b"," => self
                .next_token()
                .and_then(|next| if next == end { Err(Stop::Syntax) } else { Ok(Some(next)) }),
            _ => Err(Stop::Syntax),
        }
    }

    /// Checks the fields after an opening brace.
    fn check_message(&mut self, message: &MessageDescriptor, depth_left: usize) -> Result<(), Stop> {
        let depth_left = depth_left.checked_sub(1).ok_or(Stop::Syntax)?;
        let (parent, mut oneofs) = (self.path.len(), Vec::new());
        for index in 0.. {
            let Some(name) = self.next_entry(index, b"}")? else { break };
            let name: String = serde_json::from_slice(name).map_err(|_| Stop::Syntax)?;
            let (b":", first) = (self.next_token()?, self.next_token()?) else { return Err(Stop::Syntax) };
            let field = message.get_field_by_json_name(&name).or_else(|| message.get_field_by_name(&name));
            let Some(field) = field.filter(|_| first != b"null") else {
                self.skip_value(first)?;
                continue;
            };
            self.path.push_str(if parent == 0 { "" } else { "." });
            self.path.push_str(&name);
            if let Some(oneof) = field.containing_oneof() {
                if oneofs.contains(&oneof) {
                    let names: Vec<String> = oneof.fields().map(|field| field.name().to_owned()).collect();
                    let names = names.join(", ");
                    return Err(Stop::Field(format!("is one too many: an object takes only one of {names}")));
                }
                oneofs.push(oneof);
            }
            if field.is_list() {
                self.check_list(&field, first, depth_left)?;
            } else {
                self.check_value(&field, first, depth_left)?;
            }
            self.path.truncate(parent);
        }
        Ok(())
    }

    fn check_list(&mut self, field: &FieldDescriptor, first: &[u8], depth_left: usize) -> Result<(), Stop> {
        if first != b"[" {
            return Err(Stop::Field("takes a list in square brackets".to_owned()));
        }
        let parent = self.path.len();
        for index in 0.. {
            let Some(first) = self.next_entry(index, b"]")? else { break };
            let _ = write!(self.path, "[{index}]");
            self.check_value(field, first, depth_left)?;
            self.path.truncate(parent);
        }
        Ok(())
    }

    /// Checks the value that starts with `first`: that of a field, or one element if the field is a list.
    fn check_value(&mut self, field: &FieldDescriptor, first: &[u8], depth_left: usize) -> Result<(), Stop> {
        match field.kind() {
            Kind::Message(inner) if first == b"{" => self.check_message(&inner, depth_left),
            // The parser would quote the whole string.
            Kind::Message(_) | Kind::Bool if first.starts_with(b"\"") => {
                Err(Stop::Field(field_rule(field, first)))
            }
            _ if is_accepted(field, first) => Ok(()),
            _ => Err(Stop::Field(field_rule(field, first))),
        }
    }

    fn skip_value(&mut self, first: &'a [u8]) -> Result<(), Stop> {
        crate::codec::json_tokens::skip_value(&mut self.tokens, first).ok_or(Stop::Syntax)
    }
}

/// Asks the parser about a message with only this value, so that its rules are not repeated here.
fn is_accepted(field: &FieldDescriptor, token: &[u8]) -> bool {
    let (open, close) = if field.is_list() { ("[", "]}") } else { ("", "}") };
    let start = format!("{{\"{}\":{open}", field.name());
    deserialize(field.parent_message(), &[start.as_bytes(), token, close.as_bytes()].concat()).is_ok()
}

/// What a field takes instead of `token`.
fn field_rule(field: &FieldDescriptor, token: &[u8]) -> String {
    let integer = |min: i64, max: u64| match hexadecimal_id(field, token) {
        Some(id) if (i128::from(min)..=i128::from(max)).contains(&id) => {
            format!("takes a decimal number; if this id is hexadecimal, as etcdctl prints it, send {id}")
        }
        _ => format!("takes a whole decimal number from {min} to {max}"),
    };
    match field.kind() {
        Kind::Bytes => {
            "takes a string in base64; encode the text with: printf %s TEXT | base64 | tr -d '[:space:]'"
                .to_owned()
        }
        Kind::String => {
            "takes a string in double quotes, in which quotes, backslashes and line breaks are escaped"
                .to_owned()
        }
        Kind::Bool => "takes true or false, without quotes".to_owned(),
        Kind::Message(_) => "takes an object in braces".to_owned(),
        Kind::Enum(values) => {
            let names: Vec<String> = values.values().map(|value| value.name().to_owned()).collect();
            format!("takes one of these names in double quotes: {}", names.join(", "))
        }
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => integer(i64::MIN, i64::MAX as u64),
        Kind::Uint64 | Kind::Fixed64 => integer(0, u64::MAX),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => integer(i32::MIN.into(), i32::MAX as u64),
        Kind::Uint32 | Kind::Fixed32 => integer(0, u32::MAX.into()),
        Kind::Float | Kind::Double => "takes a number".to_owned(),
    }
}

/// The value of an id in hexadecimal, with or without quotes and `0x`.
fn hexadecimal_id(field: &FieldDescriptor, token: &[u8]) -> Option<i128> {
    let text = str::from_utf8(token).ok().filter(|_| ID_FIELDS.contains(&field.name()))?.trim_matches('"');
    // Without a letter, it is a decimal number that is out of range.
    text.contains(|char: char| char.is_ascii_alphabetic()).then_some(())?;
    i128::from_str_radix(text.strip_prefix("0x").unwrap_or(text), 16).ok()
}

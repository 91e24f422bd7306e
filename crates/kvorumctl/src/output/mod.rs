//! Output formats: those of etcdctl, and two more.
//!
//! This is the only module that writes to stdout.

pub(crate) mod etcdctl_compat;
mod fields;
mod json;
pub(crate) mod rows;
mod table;
mod text;

use std::io::{self, IsTerminal as _, Write as _};

use bytes::Bytes;
use serde_json::Value;

pub(crate) use fields::Fields;
pub(crate) use json::{base64, message_to_json, push_key_value_json, to_go_json_line};
pub(crate) use table::Table;
pub(crate) use text::{pluralize, terminal_width, wrap_words};

use crate::error::{CliError, CliResult, exit};

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    JsonLines,
    Yaml,
    Protobuf,
    Table,
}

/// The settings for output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    pub(crate) format: Format,
    pub(crate) hex: bool,
}

/// A result that can be printed.
pub(crate) trait Printable {
    /// The format `simple`, including newlines.
    fn simple(&self, output: Output) -> Vec<u8>;

    /// The JSON, as in Go.
    fn json(&self, output: Output) -> Value;

    /// The format `json`. A large result writes it without building [`Self::json`] first.
    fn json_text(&self, output: Output) -> String {
        to_go_json_line(&self.json(output))
    }

    /// The format `fields`.
    fn fields(&self, output: Output) -> Fields;

    /// The encoded message, if the format `protobuf` is supported.
    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    /// The table, if the format `table` is supported.
    fn table(&self, _output: Output) -> Option<Table> {
        None
    }

    /// The values for the format `jsonl`, one per line.
    fn json_lines(&self, output: Output) -> Vec<Value> {
        vec![self.json(output)]
    }

    /// The format `jsonl`, like [`Self::json_text`].
    fn json_lines_text(&self, output: Output) -> String {
        self.json_lines(output).iter().map(to_go_json_line).collect()
    }
}

impl Output {
    /// Parses the name of a format.
    pub(crate) fn new(format: &str, hex: bool) -> Result<Self, CliError> {
        let format = match format {
            "simple" => Format::Simple,
            "fields" => Format::Fields,
            "json" => Format::Json,
            "jsonl" => Format::JsonLines,
            "yaml" => Format::Yaml,
            "protobuf" => Format::Protobuf,
            "table" => Format::Table,
            _ => return Err(CliError::new(exit::BAD_FEATURE, "unsupported output format")),
        };
        Ok(Self { format, hex })
    }

    /// Whether people read this format, so that sentences may follow a result.
    pub(crate) fn is_for_people(self) -> bool {
        matches!(self.format, Format::Simple | Format::Table)
    }

    /// Whether the parts of a list can be printed one after the other, as they arrive.
    pub(crate) fn prints_in_parts(self) -> bool {
        matches!(self.format, Format::Simple | Format::JsonLines | Format::Fields)
    }

    /// Prints a result to stdout.
    pub(crate) fn show(self, result: &dyn Printable) -> CliResult {
        let unsupported =
            |form: &str| CliError::new(exit::BAD_FEATURE, format!("{form} not supported as output format"));
        let text = match self.format {
            Format::Simple => result.simple(self),
            Format::Fields => result.fields(self).into_text(self.hex).into_bytes(),
            Format::Json => result.json_text(self).into_bytes(),
            Format::JsonLines => result.json_lines_text(self).into_bytes(),
            Format::Yaml => serde_norway::to_string(&result.json(self))
                .map_err(|error| CliError::io(error.to_string()))?
                .into_bytes(),
            Format::Protobuf => result.protobuf().ok_or_else(|| unsupported("protobuf"))?,
            Format::Table => {
                let is_terminal = io::stdout().is_terminal() && !etcdctl_compat::is_active();
                let columns = is_terminal
                    .then(|| terminal_width(std::env::var("COLUMNS").ok().as_deref(), io::stdout()));
                result.table(self).ok_or_else(|| unsupported("table"))?.into_text(columns).into_bytes()
            }
        };
        print(&text)
    }

    /// A key or value, in hex if selected.
    pub(crate) fn format_bytes(self, bytes: &[u8]) -> Vec<u8> {
        let mut text = Vec::new();
        self.push_bytes(bytes, &mut text);
        text
    }

    fn push_bytes(self, bytes: &[u8], text: &mut Vec<u8>) {
        if self.hex {
            let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
            text.extend(bytes.iter().flat_map(|byte| [b'\\', b'x', digit(byte >> 4), digit(byte & 0xf)]));
        } else {
            text.extend_from_slice(bytes);
        }
    }

    /// Keys or values, each on a line of its own.
    pub(crate) fn format_lines<'a>(self, lines: impl IntoIterator<Item = &'a Bytes>) -> Vec<u8> {
        let mut text = Vec::new();
        for line in lines {
            self.push_bytes(line, &mut text);
            text.push(b'\n');
        }
        text
    }

    /// Like [`Self::format_bytes`], as one line of text.
    pub(crate) fn format_text(self, bytes: &[u8]) -> String {
        line_text(&self.format_bytes(bytes))
    }
}

/// Bytes as one line of text. They are quoted if they are not UTF-8, or would break a line or control a terminal.
pub(crate) fn line_text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => crate::go::quote(bytes),
    }
}

/// Writes to stdout. If the reader has closed the pipe, the program ends like etcdctl.
pub(crate) fn print(bytes: &[u8]) -> CliResult {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| {
        if error.kind() == io::ErrorKind::BrokenPipe {
            CliError::silent(141)
        } else {
            CliError::io(format!("stdout: {error}"))
        }
    })
}

/// Writes a line to stdout.
pub(crate) fn print_line(line: &str) -> CliResult {
    print(format!("{line}\n").as_bytes())
}

/// Writes a message line to stderr.
pub(crate) fn eprint_line(line: &str) {
    // Ignore errors: if stderr is closed, they cannot be reported.
    let _gone = writeln!(io::stderr(), "{line}");
}

/// Writes a prompt to stderr, without a newline.
pub(crate) fn eprint_text(words: &str) {
    // Ignore errors: if stderr is closed, they cannot be reported.
    let _gone = write!(io::stderr(), "{words}");
}

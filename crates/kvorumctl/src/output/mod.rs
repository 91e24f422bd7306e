//! Output formats: those of etcdctl, and two more.
//!
//! This is the only module that writes to stdout.

pub(crate) mod etcd_tool;
mod fields;
mod json;
mod lines;
mod table;

use std::io::{self, IsTerminal as _, Write as _};

use serde_json::Value;

pub(crate) use fields::Fields;
pub(crate) use json::{base64, line as json_line, message};
pub(crate) use lines::{columns, counted, wrapped};
pub(crate) use table::Table;

use crate::failure::{Done, Failure, exit};

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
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
    pub(crate) form: Form,
    pub(crate) hex: bool,
}

/// A result that can be printed.
pub(crate) trait Shown {
    /// The format `simple`, including newlines.
    fn simple(&self, output: Output) -> Vec<u8>;

    /// The JSON, as in Go.
    fn json(&self, output: Output) -> Value;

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
    fn lines(&self, output: Output) -> Vec<Value> {
        vec![self.json(output)]
    }
}

impl Output {
    /// Parses the name of a format.
    pub(crate) fn new(form: &str, hex: bool) -> Result<Self, Failure> {
        let form = match form {
            "simple" => Form::Simple,
            "fields" => Form::Fields,
            "json" => Form::Json,
            "jsonl" => Form::JsonLines,
            "yaml" => Form::Yaml,
            "protobuf" => Form::Protobuf,
            "table" => Form::Table,
            _ => return Err(Failure::new(exit::BAD_FEATURE, "unsupported output format")),
        };
        Ok(Self { form, hex })
    }

    /// Prints a result to stdout.
    pub(crate) fn show(self, shown: &dyn Shown) -> Done {
        let unsupported =
            |form: &str| Failure::new(exit::BAD_FEATURE, format!("{form} not supported as output format"));
        let text = match self.form {
            Form::Simple => shown.simple(self),
            Form::Fields => shown.fields(self).into_text(self.hex).into_bytes(),
            Form::Json => json::line(&shown.json(self)).into_bytes(),
            Form::JsonLines => shown.lines(self).iter().map(json::line).collect::<String>().into_bytes(),
            Form::Yaml => serde_norway::to_string(&shown.json(self))
                .map_err(|error| Failure::io(error.to_string()))?
                .into_bytes(),
            Form::Protobuf => shown.protobuf().ok_or_else(|| unsupported("protobuf"))?,
            Form::Table => {
                let seen = io::stdout().is_terminal() && !etcd_tool::is_active();
                let columns = seen.then(|| columns(std::env::var("COLUMNS").ok().as_deref(), io::stdout()));
                shown.table(self).ok_or_else(|| unsupported("table"))?.into_text(columns).into_bytes()
            }
        };
        print(&text)
    }

    /// A key or value, in hex if selected.
    pub(crate) fn bytes(self, bytes: &[u8]) -> Vec<u8> {
        if self.hex {
            bytes.iter().flat_map(|byte| format!("\\x{byte:02x}").into_bytes()).collect()
        } else {
            bytes.to_vec()
        }
    }
}

/// Writes to stdout. If the reader has closed the pipe, the program ends like etcdctl.
pub(crate) fn print(bytes: &[u8]) -> Done {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| {
        if error.kind() == io::ErrorKind::BrokenPipe {
            Failure::silent(141)
        } else {
            Failure::io(format!("stdout: {error}"))
        }
    })
}

/// Writes a line to stdout.
pub(crate) fn print_line(line: &str) -> Done {
    print(format!("{line}\n").as_bytes())
}

/// Writes a message line to stderr.
pub(crate) fn say(line: &str) {
    // Ignore errors: if stderr is closed, they cannot be reported.
    let _gone = writeln!(io::stderr(), "{line}");
}

/// Writes a prompt to stderr, without a newline.
pub(crate) fn say_without_end(words: &str) {
    // Ignore errors: if stderr is closed, they cannot be reported.
    let _gone = write!(io::stderr(), "{words}");
}

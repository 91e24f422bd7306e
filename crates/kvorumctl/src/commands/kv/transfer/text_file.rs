//! Recognizes a file or a stream by its beginning, and reads it if it is an export or a dump.

use std::collections::HashMap;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use proto::mvccpb::KeyValue;
use stdx::Sha256;

use super::content::{Content, Coverage, Keys, Spool, V2Coverage};
use super::format::{ExportLine, Header, parse_line};
use super::v2_tree::Tree;
use super::{dump, v2_prefix};
use crate::commands::maintenance::snapshot::source::begins_like_backup;
use crate::error::{CliError, exit};

/// The maximum number of keys that can be remembered for `--delete`, or to find duplicates.
pub(super) const KEYS_MAX: usize = 10_000_000;
/// The maximum length of a line of an export in bytes. JSON needs up to six for each byte of a value, and members can have a
/// much larger `--max-request-bytes` than the default.
const LINE_BYTES_MAX: u64 = 1 << 30;
/// The kind of a file shows within this many bytes.
const HEAD_BYTES: u64 = 64 * 1024;
/// The maximum size of a dump in UTF-16, which is decoded in memory.
const UTF_16_BYTES_MAX: u64 = 1 << 30;

/// The text of an error about a file of an unknown kind.
pub(super) const KNOWN_KINDS: &str = "import reads a snapshot, a directory or a bucket with backups, a file of `export`, and the output of \
                                      `get --prefix -w json` or of a recursive v2 GET";

/// What a file has turned out to be.
pub(super) enum Opened {
    Text(Box<Content>),
    /// A backup, of which nothing is consumed.
    Backup(Box<dyn Read + Send>),
}

/// The file that is being read.
#[derive(Clone, Copy)]
pub(super) struct TextFile<'a> {
    pub(super) path: &'a Path,
    /// Whether `--skip-hash-check` is given.
    pub(super) may_be_edited: bool,
}

/// Stands for a key in a set, in less memory.
pub(super) fn key_digest(key: &[u8]) -> [u8; 16] {
    *Sha256::digest(key).first_chunk().expect("a SHA-256 has 32 bytes")
}

/// Finds keys that a file has twice.
#[derive(Default)]
pub(super) struct SeenKeys(HashMap<[u8; 16], u64>);

impl SeenKeys {
    /// Returns the position of the same key, if there was one.
    pub(super) fn insert(&mut self, pair: &KeyValue, position: u64) -> Option<u64> {
        if self.0.len() < KEYS_MAX { self.0.insert(key_digest(&pair.key), position) } else { None }
    }
}

impl TextFile<'_> {
    /// Reads a text file to its end, which may block.
    pub(super) fn open(self) -> Result<Opened, CliError> {
        let mut file = File::open(self.path).map_err(|error| self.error(error))?;
        let mut head = Vec::new();
        (&mut file).take(HEAD_BYTES).read_to_end(&mut head).map_err(|error| self.error(error))?;
        if begins_like_backup(&head) {
            return Ok(Opened::Backup(Box::new(Cursor::new(head).chain(file))));
        }
        // The head can end within a character, which this decoder accepts.
        let text = stdx::decode_pem(&head).unwrap_or_default();
        let first_record =
            read_record(&mut stdx::LineDecoder::default(), &mut text.trim_start().as_bytes(), &mut 0);
        let is_export = first_record.ok().flatten().is_some_and(|record| record.contains("\"kvorumExport\""));
        let first_field = text.trim_start().strip_prefix('{').and_then(|rest| rest.split('"').nth(1));
        let input = BufReader::new(Cursor::new(head).chain(file));
        let content = if first_field.is_some_and(|field| dump::V3_FIELDS.contains(&field)) {
            dump::read_v3(self, self.to_utf_8(input)?)?
        } else if first_field.is_some_and(|field| dump::V2_FIELDS.contains(&field)) {
            dump::read_v2(self, self.to_utf_8(input)?)?
        } else if is_export {
            self.read_export(input)?
        } else if input.get_ref().get_ref().0.get_ref().is_empty() {
            return Err(self.error("it is empty"));
        } else {
            return Err(self.error(format!(
                "it is not a snapshot or a dump, and the first line is not an export header; {KNOWN_KINDS}. Unpack a compressed file \
                 first, as in `gunzip < FILE | kvorumctl import -`"
            )));
        };
        Ok(Opened::Text(Box::new(content)))
    }

    pub(super) fn error(self, text: impl Display) -> CliError {
        CliError::new(exit::INVALID_INPUT, format!("{}: {text}; nothing was imported", self.path.display()))
    }

    /// The text without a byte order mark. A dump is one line of any length, so it cannot be decoded line by line.
    fn to_utf_8(self, mut input: impl BufRead + 'static) -> Result<Box<dyn BufRead>, CliError> {
        const UTF_8_MARK: &[u8] = "\u{feff}".as_bytes();
        while input.fill_buf().map_err(|error| self.error(error))?.starts_with(UTF_8_MARK) {
            input.consume(UTF_8_MARK.len());
        }
        if !matches!(input.fill_buf(), Ok([0xff, 0xfe, ..] | [0xfe, 0xff, ..])) {
            return Ok(Box::new(input));
        }
        let mut bytes = Vec::new();
        input.take(UTF_16_BYTES_MAX).read_to_end(&mut bytes).map_err(|error| self.error(error))?;
        if bytes.len() as u64 == UTF_16_BYTES_MAX {
            return Err(self.error("it is too large for UTF-16: save it as UTF-8"));
        }
        Ok(Box::new(Cursor::new(stdx::decode_text(&bytes).map_err(|error| self.error(error))?)))
    }

    fn read_export(self, mut input: impl BufRead) -> Result<Content, CliError> {
        let edited = |what: &str| {
            self.error(format!(
                "{what}; if you have edited the file, or a tool such as jq has, add --skip-hash-check"
            ))
        };
        let (mut spool, mut nodes, mut seen) = (Spool::default(), Tree::default(), SeenKeys::default());
        let (mut sum, mut count, mut header, mut end) = (Sha256::new(), 0, None, None);
        let (mut decoder, mut lines) = (stdx::LineDecoder::default(), 0);
        loop {
            let number = lines + 1;
            let line = read_record(&mut decoder, &mut input, &mut lines);
            let Some(line) = line.map_err(|error| self.error(error))? else { break };
            // Editors and Git may have added white space.
            if line.trim().is_empty() {
                continue;
            }
            let in_line = |reason: String| self.error(format!("line {number}: {reason}"));
            let parsed = parse_line(line.trim()).map_err(|reason| {
                in_line(if line.ends_with('\n') { reason } else { "the line is truncated".to_owned() })
            })?;
            match parsed {
                ExportLine::Head(first) if header.is_none() => header = Some(first),
                _ if header.is_none() => return Err(self.error("the first line is not an export header")),
                ExportLine::Head(_) => return Err(self.error(format!("line {number} is another header"))),
                _ if end.is_some() && !self.may_be_edited => {
                    return Err(edited(&format!("line {number} is after the end")));
                }
                ExportLine::Key(pair, expiration) => {
                    count += 1;
                    // `export` writes no key twice.
                    if self.may_be_edited
                        && let Some(first) = seen.insert(&pair, number)
                    {
                        return Err(self.error(format!("lines {first} and {number} have the same key")));
                    }
                    spool.push(&pair, expiration)?;
                }
                ExportLine::Node(name, node) => {
                    count += 1;
                    nodes.insert(name, node).map_err(in_line)?;
                }
                ExportLine::End { keys, sha256, includes_hidden } => {
                    if !self.may_be_edited && (keys != count || sha256 != hex::encode(sum.clone().finalize()))
                    {
                        return Err(edited("the checksum does not match: a line was changed or is missing"));
                    }
                    end = Some(includes_hidden);
                }
            }
            sum.update(line.trim().as_bytes());
            sum.update(b"\n");
        }
        // Also with --skip-hash-check: with a file that is cut off, --delete would delete the remaining keys.
        let (header, includes_hidden) = header.zip(end).ok_or_else(|| {
            self.error(
                "the file is incomplete: its last line is missing. If you have removed it, append {\"end\":true} and add \
                 --skip-hash-check",
            )
        })?;
        let v2 = includes_hidden.map(|includes_hidden| V2Coverage {
            prefix: v2_prefix(&String::from_utf8_lossy(&header.prefix)),
            includes_hidden,
            ..V2Coverage::default()
        });
        let Header { v3_prefixes, is_bridge_unknown, .. } = header;
        let coverage = Coverage { v3_prefixes, v2, is_bridge_unknown, ..Coverage::default() };
        Ok(Content { keys: Keys::Spool(spool), nodes, coverage })
    }
}

/// The next line of an export. An object that a tool such as `jq` has spread over several lines becomes one again, as `export` wrote it,
/// so that the checksum still matches. `lines` counts the lines of the input.
fn read_record(
    decoder: &mut stdx::LineDecoder,
    input: &mut impl BufRead,
    lines: &mut u64,
) -> io::Result<Option<String>> {
    let mut input = input.take(LINE_BYTES_MAX);
    let Some(mut record) = decoder.read_line(&mut input)? else { return Ok(None) };
    *lines += 1;
    if record.trim() != "{" {
        return Ok(Some(record));
    }
    // No object of an export is inside another.
    while let Some(line) = decoder.read_line(&mut input)? {
        *lines += 1;
        record.push_str(&line);
        if line.trim() == "}" {
            let object = serde_json::from_str::<serde_json::Value>(&record);
            return Ok(Some(object.map_or(record, |object| format!("{object}\n"))));
        }
    }
    Ok(Some(record.trim_end().to_owned()))
}

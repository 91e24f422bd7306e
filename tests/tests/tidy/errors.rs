//! docs/ERRORS.md must list the errors and warnings in the code, and nothing else.
//!
//! With `UPDATE_DOCS=1`, the test generates the messages. Their explanations and their order are written by hand.
//!
//! The search finds error types, log lines, and texts that are passed directly to a constructor of errors. It does not
//! find usage errors, or texts that are put together elsewhere; the page may list those too.
//!
//! In the list, placeholders are written as `…` and backticks as `'`. Texts that consist only of placeholders are
//! ignored. A message may be cut after any clause, and one entry stands for all messages that begin with it.

use std::collections::{BTreeMap, BTreeSet};

use crate::source_tree::{LintFinding, SourceFile};

const DOCUMENT: &str = "docs/ERRORS.md";
const UPDATE_ADVICE: &str = "run this test with UPDATE_DOCS=1";
/// Stands for a placeholder.
const PLACEHOLDER: char = '…';
/// What ends a clause.
const CLAUSE_ENDS: [&str; 4] = ["; ", ". ", ": ", ", "];
/// Minimum number of words in a message that is cut, so that `kvorum` does not stand for all that begin with it.
const CUT_WORDS_MIN: usize = 3;
/// Minimum number of words in a message that an update cuts. A writer who sees the text may cut it earlier.
const UPDATE_WORDS_MIN: usize = 5;
/// Minimum number of texts, to detect that the search no longer works.
pub(crate) const TEXTS_MIN: usize = 400;

/// Code that precedes a message.
const MESSAGE_MARKERS: [&str; 4] = ["#[error(", "warn!(", "error!(", ".fail(format!("];
/// Constructors of errors from a text. A message is a literal or a `format!` that directly follows.
const STRING_ERROR_MARKERS: [&str; 3] = ["CliError::general(", "CliError::io(", "io::Error::other("];
/// The start of a warning of kvorumctl.
const WARNING_START: &str = "\"warning: ";

/// What the product's code says.
struct Messages {
    /// The messages that the search has found, each with the path of a file that has it.
    found: BTreeMap<String, String>,
    /// All code, in which to look up a listed message that the search does not find.
    code: String,
}

impl Messages {
    fn extract(sources: &[SourceFile]) -> Self {
        let (mut found, mut code) = (BTreeMap::new(), String::new());
        for SourceFile { path, text } in sources.iter().filter(|source| is_product_source(&source.path)) {
            let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            for message in messages_in_source(path, text) {
                found.entry(message).or_insert_with(|| path.clone());
            }
            code.push_str(&replace_placeholders(text).replace("\\\"", "\""));
        }
        Self { found, code }
    }

    fn contains(&self, message: &str) -> bool {
        let longest = message.split(PLACEHOLDER).max_by_key(|part| part.len()).unwrap_or_default();
        self.found.keys().any(|text| text.starts_with(message)) || self.code.contains(longest)
    }

    /// The messages that the document lacks, with their paths.
    fn missing_in(&self, document: &str) -> Vec<(&String, &String)> {
        let rows = document.lines().filter_map(parse_row);
        let listed: BTreeSet<&str> = rows.flat_map(|(cell, _)| messages_in_cell(cell)).collect();
        let is_listed = |text| listable_forms(text, CUT_WORDS_MIN).any(|form| listed.contains(form));
        self.found.iter().filter(|(text, _)| !is_listed(text)).collect()
    }
}

/// The message up to the end of each clause, from the first that makes `words_min` words, and then the whole message.
fn listable_forms(message: &str, words_min: usize) -> impl Iterator<Item = &str> {
    let count_words =
        |text: &str| text.split(' ').filter(|word| word.contains(|c: char| c.is_ascii_alphabetic())).count();
    message
        .char_indices()
        .map(|(at, _)| message.split_at(at))
        .filter(|(_, rest)| CLAUSE_ENDS.iter().any(|end| rest.starts_with(end)))
        .map(|(start, _)| start)
        .filter(move |start| count_words(start) >= words_min)
        .chain([message])
}

/// Drops the messages that are no longer in the code, and appends a row without an explanation for each new one.
///
/// A row stays even if it loses all its messages, because a reworded message usually needs the same explanation.
pub(crate) fn update_messages(document: &str, sources: &[SourceFile]) -> String {
    let messages = Messages::extract(sources);
    let update_line = |line: &str| {
        let Some((cell, explanation)) = parse_row(line) else { return line.to_owned() };
        let mut entries: Vec<&str> = cell.split("<br>").collect();
        entries.retain(|entry| messages_in_cell(entry).all(|text| messages.contains(text)));
        format!("| {} | {explanation} |", entries.join("<br>"))
    };
    let mut lines: Vec<String> = document.trim_end().lines().map(update_line).collect();
    let missing = messages.missing_in(&lines.join("\n"));
    let starts: BTreeSet<&str> =
        missing.into_iter().filter_map(|(text, _)| listable_forms(text, UPDATE_WORDS_MIN).next()).collect();
    lines.extend(starts.into_iter().map(|start| format!("| `{start}` |  |")));
    lines.join("\n") + "\n"
}

/// Finds texts that are not listed, listed texts that are not in the code, and rows with an empty cell.
pub(crate) fn find_message_mismatches(
    document: &str,
    sources: &[SourceFile],
    texts_min: usize,
) -> Vec<LintFinding> {
    let messages = Messages::extract(sources);
    let mut findings = Vec::new();
    if messages.found.len() < texts_min {
        let what = format!("only {} texts were found in the sources", messages.found.len());
        findings.push(LintFinding::new(DOCUMENT, 0, what));
    }
    for (text, path) in messages.missing_in(document) {
        let what = format!("contains the message {text:?}, which is missing in {DOCUMENT}; {UPDATE_ADVICE}");
        findings.push(LintFinding::new(path, 0, what));
    }
    for (index, line) in document.lines().enumerate() {
        let Some((cell, explanation)) = parse_row(line) else { continue };
        let mut report = |what: String| findings.push(LintFinding::new(DOCUMENT, index + 1, what));
        for text in messages_in_cell(cell).filter(|text| !messages.contains(text)) {
            report(format!("lists {text:?}, which is not in the code; {UPDATE_ADVICE}"));
        }
        if cell.is_empty() {
            report("has no message; move the reworded message here, or delete the row".to_owned());
        }
        if explanation.is_empty() {
            report("has no explanation; write one, and move the row to its section".to_owned());
        }
    }
    findings
}

/// Whether a file belongs to kvorum or kvorumctl, and is not a test.
fn is_product_source(path: &str) -> bool {
    let is_test = ["/tests", "_tests.rs", "double", "/sim.rs"].iter().any(|part| path.contains(part));
    !is_test && (path.starts_with("gateway/src/") || path.starts_with("crates/") && path.contains("/src/"))
}

/// The two cells of a table's row: its messages, and their explanation.
fn parse_row(line: &str) -> Option<(&str, &str)> {
    let (cell, rest) = line.trim_end().strip_prefix('|')?.split_once(" |")?;
    Some((cell.trim(), rest.strip_suffix('|').unwrap_or(rest).trim()))
}

fn messages_in_cell(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// The messages in a file.
fn messages_in_source(path: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for mark in MESSAGE_MARKERS {
        for (at, _) in text.match_indices(mark) {
            let before = text[..at].chars().next_back();
            if !before.is_some_and(|c| c.is_alphanumeric() || c == '_') {
                found.extend(first_string_argument(&text[at + mark.len()..]));
            }
        }
    }
    for mark in STRING_ERROR_MARKERS {
        for rest in text.split(mark).skip(1).map(str::trim_start) {
            let literal = rest.strip_prefix("format!(").unwrap_or(rest).trim_start().strip_prefix('"');
            found.extend(literal.map(|literal| parse_string_literal(literal).0));
        }
    }
    found.extend(text.match_indices(WARNING_START).map(|(at, _)| parse_string_literal(&text[at + 1..]).0));
    // The tables of errors of v3 and v2.
    let (mark, is_table) = match path {
        "crates/api/src/error.rs" => (" = ", true),
        "gateway/src/v2/response.rs" => (" => \"", true),
        _ => ("", false),
    };
    if is_table {
        for (at, _) in text.match_indices(mark) {
            let rest = &text[at + mark.trim_end_matches('"').len()..];
            let start = rest.find('"').filter(|start| {
                let word = rest[..*start].trim();
                word.is_empty() || word.ends_with(',') && !word.contains([' ', '('])
            });
            found.extend(start.map(|start| parse_string_literal(&rest[start + 1..]).0));
        }
    }
    let mut texts: Vec<String> = found.iter().map(|text| normalize_message(text)).collect();
    texts.retain(|text| text.chars().filter(char::is_ascii_alphabetic).count() > 2);
    texts
}

/// The first literal that is a separate argument, not the name or value of a field.
fn first_string_argument(text: &str) -> Option<String> {
    let (mut rest, mut depth, mut previous) = (text, 0_u32, '(');
    while let Some(c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        match c {
            '"' => {
                let (found, bytes) = parse_string_literal(rest);
                if depth == 0 && (previous == '(' || previous == ',') {
                    return Some(found);
                }
                rest = &rest[bytes..];
            }
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' if depth == 0 => return None,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
        if !c.is_whitespace() {
            previous = c;
        }
    }
    None
}

/// The content of a literal that starts after its opening quote, and its length in bytes including the closing quote.
fn parse_string_literal(text: &str) -> (String, usize) {
    let mut end = 0;
    let mut is_escaped = false;
    for c in text.chars() {
        end += c.len_utf8();
        match c {
            '"' if !is_escaped => break,
            '\\' => is_escaped = !is_escaped,
            _ => is_escaped = false,
        }
    }
    let inner = text.get(..end.saturating_sub(1)).unwrap_or_default();
    (replace_placeholders(inner).replace("\\\"", "\"").replace("\\n", " "), end)
}

/// Joins the lines of a literal, and replaces backticks by `'`.
fn replace_placeholders(text: &str) -> String {
    let mut lines = text.lines();
    let mut plain = lines.next().unwrap_or_default().to_owned();
    for line in lines {
        if plain.ends_with('\\') {
            plain.pop();
            plain.push_str(line.trim_start());
        } else {
            plain.push('\n');
            plain.push_str(line);
        }
    }
    plain.replace('`', "'")
}

/// Replaces each placeholder by a gap.
fn normalize_message(text: &str) -> String {
    let (mut shape, mut depth) = (String::new(), 0_u32);
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '{' | '}' if chars.peek() == Some(&c) => shape.extend(chars.next()),
            '{' => depth += 1,
            '}' => {
                depth = depth.saturating_sub(1);
                if !shape.ends_with(PLACEHOLDER) {
                    shape.push(PLACEHOLDER);
                }
            }
            _ if depth == 0 => shape.push(c),
            _ => {}
        }
    }
    shape.trim().to_owned()
}

#[test]
fn undocumented_and_obsolete_messages_are_reported() {
    let source = |text: &str| SourceFile { path: "crates/a/src/lib.rs".to_owned(), text: text.to_owned() };
    let sources = [source(concat!(
        "#[error(\"cannot read {path}: \\\n   `{why}`\")]\nwarn!({ \"a-b\" } = 1, c = \"d\", \"it \\\"is\\\" slow\"); ",
        "self.error!(%x, \"gone\"); #[error(\"{0}\")]\n#[cfg(test)]\nmod tests { warn!(\"in a test\") }"
    ))];
    let all =
        "| it says | so |\n|---|---|\n| `cannot read …: '…'`<br>`it \"is\" slow` | x |\n| `gone` | y |\n";
    assert_eq!(find_message_mismatches(all, &sources, 3), []);
    let what = |document: &str| -> Vec<String> {
        find_message_mismatches(document, &sources, 3).into_iter().map(|finding| finding.what).collect()
    };
    assert_eq!(what(&all.replace("`gone`", "`away`")).len(), 2);
    assert!(what(&all.replace("| `gone` | y |\n", "")).iter().all(|what| what.contains("message \"gone\"")));
    assert_eq!(find_message_mismatches(all, &sources, 4).len(), 1);
}

#[test]
fn message_may_be_cut_only_after_a_clause() {
    let text = "warn!(\"kvorum: the disk is full, so it waits; free {bytes} bytes\");".to_owned();
    let sources = [SourceFile { path: "crates/a/src/lib.rs".to_owned(), text }];
    let count_findings =
        |entry: &str| find_message_mismatches(&format!("| `{entry}` | x |\n"), &sources, 1).len();

    assert_eq!(count_findings("kvorum: the disk is full"), 0);
    assert_eq!(count_findings("kvorum: the disk is full, so it waits"), 0);
    for too_short_or_not_a_start in ["kvorum", "kvorum: the disk is", "so it waits"] {
        assert_eq!(count_findings(too_short_or_not_a_start), 1, "{too_short_or_not_a_start}");
    }
    // The message is missing, and the entry is gone.
    assert_eq!(count_findings("kvorum: the disk is slow"), 2);
    assert_eq!(update_messages("", &sources), "| `kvorum: the disk is full` |  |\n");
}

#[test]
fn errors_made_from_strings_are_found() {
    let text = concat!(
        "CliError::general(\"one\"); CliError::io(format!(\n  \"two: {error}\")); io::Error::other(error); ",
        "call(\"not a message\"); eprint_line(\"warning: three\");"
    );
    assert_eq!(messages_in_source("crates/a/src/lib.rs", text), ["one", "two: …", "warning: three"]);
}

#[test]
fn update_keeps_explanations_and_incomplete_rows_are_reported() {
    let text = "warn!(\"kept\"); warn!(\"added {count}\"); call(\"indirect\");".to_owned();
    let sources = [SourceFile { path: "crates/a/src/lib.rs".to_owned(), text }];
    let page = |rows: &str| format!("A `word`.\n\n| message | cause and fix |\n|---|---|\n{rows}\n");
    let outdated = page("| `kept` (1)<br>`gone` (2)<br>`indirect` | Use `x` |\n| `reworded` | y |");

    let updated = update_messages(&outdated, &sources);
    assert_eq!(updated, page("| `kept` (1)<br>`indirect` | Use `x` |\n|  | y |\n| `added …` |  |"));
    assert_eq!(update_messages(&updated, &sources), updated);

    let findings = find_message_mismatches(&updated, &sources, 2);
    let causes: Vec<&str> = findings.iter().filter_map(|finding| finding.what.split(';').next()).collect();
    assert_eq!(causes, ["has no message", "has no explanation"]);
}

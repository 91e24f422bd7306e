//! Reads the commands in the code blocks of a page, and compares what they print with what the page shows.
//!
//! A `sh` block has only commands, which must succeed. In a `console` block, a command follows `$ `, and the other lines
//! are its output, in which `…` stands for any text. A `text` or `yaml` block has no commands.
//!
//! `<!-- repeat: TEXT -->` marks commands of the next block that the operator must repeat: those that are `TEXT`, or else
//! those that contain it.

use std::fs;

use ::tests::repository_root;
use anyhow::{Context as _, bail, ensure};
use pulldown_cmark::{CodeBlockKind, Event, HeadingLevel, Parser, Tag, TagEnd};

/// One command of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// The heading of level two above it.
    pub(super) heading: String,
    /// The position of its block in the page, and its own line in that block.
    pub(super) position: (usize, usize),
    pub(super) command: String,
    /// The output that a `console` block shows.
    pub(super) shown: Option<String>,
    /// Whether the page tells the operator to repeat it.
    pub(super) is_repeated: bool,
}

impl Step {
    /// Replaces text in the command and in its output.
    pub(super) fn replace(mut self, from: &str, to: &str) -> Self {
        self.command = self.command.replace(from, to);
        self.shown = self.shown.map(|shown| shown.replace(from, to));
        self
    }

    /// Whether this is the result that the page promises. If the page shows output, that may be the output of a failure.
    pub(super) fn accepts(&self, has_succeeded: bool, printed: &str) -> bool {
        match self.shown.as_deref() {
            None => has_succeeded,
            Some("") => has_succeeded && printed.is_empty(),
            Some(shown) => output_matches(shown, printed),
        }
    }
}

/// All commands of a page below `docs`, in its order.
pub(super) fn read_steps(page: &str) -> anyhow::Result<Vec<Step>> {
    let text = fs::read_to_string(repository_root().join("docs").join(page))?;
    parse_page(&text).with_context(|| format!("read the commands of {page}"))
}

fn parse_page(text: &str) -> anyhow::Result<Vec<Step>> {
    let mut markers = Vec::new();
    let (mut steps, mut heading, mut content, mut language) =
        (Vec::new(), String::new(), String::new(), String::new());
    for (event, range) in Parser::new(text).into_offset_iter() {
        match event {
            Event::Start(Tag::Heading { .. }) => content.clear(),
            Event::Start(Tag::CodeBlock(kind)) => {
                let CodeBlockKind::Fenced(name) = kind else {
                    bail!("{heading:?} has a block without fences")
                };
                language = name.into_string();
                content.clear();
            }
            Event::Text(words) | Event::Code(words) => content.push_str(&words),
            Event::End(TagEnd::Heading(HeadingLevel::H2)) => heading.clone_from(&content),
            Event::Html(html) => markers.extend(parse_repeat_marker(&html).map(str::to_owned)),
            Event::End(TagEnd::CodeBlock) => {
                let mut block = parse_block(&heading, range.start, &language, &content)?;
                markers.drain(..).try_for_each(|marker| mark_repeated(&mut block, &marker))?;
                steps.extend(block);
            }
            _ => {}
        }
    }
    ensure!(markers.is_empty(), "no block follows the markers {markers:?}");
    Ok(steps)
}

fn parse_repeat_marker(html: &str) -> Option<&str> {
    Some(html.trim().strip_prefix("<!-- repeat:")?.strip_suffix("-->")?.trim())
}

fn mark_repeated(block: &mut [Step], text: &str) -> anyhow::Result<()> {
    ensure!(block.iter().any(|step| step.command.contains(text)), "there is no `{text}` to repeat");
    let is_whole_command = block.iter().any(|step| step.command == text);
    for step in block {
        step.is_repeated |= if is_whole_command { step.command == text } else { step.command.contains(text) };
    }
    Ok(())
}

fn parse_block(heading: &str, block: usize, language: &str, content: &str) -> anyhow::Result<Vec<Step>> {
    if ["text", "yaml"].contains(&language) {
        return Ok(Vec::new());
    }
    ensure!(["sh", "console"].contains(&language), "{heading:?} has a block in {language:?}");
    let mut steps: Vec<Step> = Vec::new();
    for (number, line) in content.replace("\\\n", "").lines().enumerate() {
        let command = if language == "sh" { Some(line) } else { line.strip_prefix("$ ") };
        if let Some(command) = command {
            steps.push(Step {
                heading: heading.to_owned(),
                position: (block, number),
                command: command.to_owned(),
                shown: (language == "console").then(String::new),
                is_repeated: false,
            });
        } else {
            let shown = steps.last_mut().and_then(|step| step.shown.as_mut());
            shown.with_context(|| format!("output without a command: {line}"))?.extend([line, "\n"]);
        }
    }
    Ok(steps)
}

/// Each shown line must match another printed line, in any order, because members answer in any order. Further lines are
/// allowed only if the page shows a line with just `…`. White space is ignored.
fn output_matches(shown: &str, printed: &str) -> bool {
    let lines = |text: &str| -> Vec<String> {
        text.lines()
            .map(|line| line.replace(char::is_whitespace, ""))
            .filter(|line| !line.is_empty())
            .collect()
    };
    let (shown, mut printed) = (lines(shown), lines(printed));
    for pattern in shown.iter().filter(|line| *line != "…") {
        let Some(at) = printed.iter().position(|line| line_matches(pattern, line)) else { return false };
        printed.remove(at);
    }
    printed.is_empty() || shown.iter().any(|line| line == "…")
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('…') else { return pattern == line };
    let (middle, last) = rest.rsplit_once('…').unwrap_or(("", rest));
    let inner = line.strip_prefix(first).and_then(|line| line.strip_suffix(last));
    inner.is_some_and(|inner| {
        middle.split('…').try_fold(inner, |rest, part| Some(rest.split_once(part)?.1)).is_some()
    })
}

#[test]
fn output_that_differs_from_the_page_is_refused() {
    assert!(output_matches("a … c\nb\n", "b\n\na  1 c\n"));
    assert!(output_matches("…x…y…\n…\n", "1\n2 x 3 y\n"));
    for (shown, printed) in [("a", "a\nb"), ("a\na", "a"), ("a…c", "a c d"), ("…x…y…", "y x"), ("a\n…", "b")]
    {
        assert!(!output_matches(shown, printed), "{shown:?} matches {printed:?}");
    }
}

#[test]
fn marker_repeats_only_its_commands_in_the_next_block() -> anyhow::Result<()> {
    let page = "1. Run:\n\n   <!-- repeat: get a -->\n   <!-- repeat: put -->\n   ```sh\n   get a\n   get ab\n   put a\n   ```\n\n\
                ```sh\nput b\n```\n";
    let repeated = parse_page(page)?.into_iter().filter(|step| step.is_repeated);
    assert_eq!(repeated.map(|step| step.command).collect::<Vec<_>>(), ["get a", "put a"]);
    assert!(parse_page("<!-- repeat: get -->\n```sh\nput\n```\n").is_err());
    assert!(parse_page("```sh\nget\n```\n<!-- repeat: get -->\n").is_err());
    Ok(())
}

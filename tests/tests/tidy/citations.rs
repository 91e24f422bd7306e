//! Every page and heading of the manual that a message, an alert, a dashboard, a script or a comment cites exists.
//!
//! A citation is the path of a page. Its heading can follow as `#anchor` or as `, Heading.`, or come first, as in
//! `see Heading in PATH`.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use crate::links::{read_anchors, to_anchor};
use crate::source_tree::{LintFinding, SourceFile};

/// The files and folders that cite the manual, besides the Rust sources.
const OTHER_FILES: [&str; 4] = ["compose.yaml", "docker", "Makefile", ".ci"];
/// Where the manual is in the repository, and in the Debian package.
const MANUAL_FOLDERS: [&str; 2] = ["docs/", "/usr/share/doc/kvorum/"];
/// How many words before a path are searched for `see Heading in`.
const WORDS_BEFORE_MAX: usize = 12;

#[derive(Debug)]
struct Citation {
    line: usize,
    /// The path below `docs`.
    page: String,
    /// Empty if the whole page is cited.
    anchor: String,
}

impl Citation {
    fn target(&self) -> String {
        let separator = if self.anchor.is_empty() { "" } else { "#" };
        format!("docs/{}{separator}{}", self.page, self.anchor)
    }
}

/// Adds the other files to the Rust sources, and leaves out these tests, whose samples cite pages that do not exist.
pub(crate) fn read_citing_files(root: &Path, mut files: Vec<SourceFile>) -> anyhow::Result<Vec<SourceFile>> {
    files.retain(|file| !file.path.starts_with("tests/tests/tidy/"));
    let mut unread = Vec::from(OTHER_FILES.map(str::to_owned));
    while let Some(path) = unread.pop() {
        let full_path = root.join(&path);
        if full_path.is_dir() {
            for entry in fs::read_dir(full_path)? {
                unread.push(format!("{path}/{}", entry?.file_name().to_string_lossy()));
            }
        } else {
            let text = String::from_utf8_lossy(&fs::read(full_path)?).into_owned();
            files.push(SourceFile { path, text });
        }
    }
    Ok(files)
}

pub(crate) fn find_broken_citations(root: &Path, files: &[SourceFile]) -> Vec<LintFinding> {
    let (mut findings, mut anchors) = (Vec::new(), HashMap::new());
    for file in files {
        for citation in parse_citations(&file.text) {
            let page = root.join("docs").join(&citation.page);
            let exists = page.is_file()
                && (citation.anchor.is_empty()
                    || anchors
                        .entry(page)
                        .or_insert_with_key(|page| read_anchors(page))
                        .contains(&citation.anchor));
            if !exists {
                let what = format!("there is no {}", citation.target());
                findings.push(LintFinding::new(&file.path, citation.line, what));
            }
        }
    }
    findings
}

fn parse_citations(text: &str) -> Vec<Citation> {
    let mut citations = Vec::new();
    for (end, extension) in text.match_indices(".md") {
        let before = text[..end].trim_end_matches(|letter: char| is_name_letter(letter) || letter == '/');
        let (path, after) = text[before.len()..].split_at(end + extension.len() - before.len());
        let Some(page) = MANUAL_FOLDERS.into_iter().find_map(|folder| path.strip_prefix(folder)) else {
            continue;
        };
        let heading = heading_after(after).map(str::to_owned).or_else(|| heading_before(before));
        citations.push(Citation {
            line: before.matches('\n').count() + 1,
            page: page.to_owned(),
            anchor: to_anchor(&heading.unwrap_or_default()),
        });
    }
    citations
}

fn is_name_letter(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-_".contains(letter)
}

/// The heading in the text after a path.
fn heading_after(text: &str) -> Option<&str> {
    if let Some(anchor) = text.strip_prefix('#') {
        return anchor.split(|letter: char| !is_name_letter(letter)).next();
    }
    let heading = text.strip_prefix(", ")?.split(['.', ')', '"', '\n']).next()?;
    heading.starts_with(char::is_uppercase).then_some(heading)
}

/// The heading in the text before a path. It follows `see` or `and`, and begins with a capital or a quote.
fn heading_before(text: &str) -> Option<String> {
    let backwards: Vec<&str> =
        text.split_whitespace().rev().filter(|word| *word != "\\").take(WORDS_BEFORE_MAX).collect();
    let ["in", words @ ..] = &backwards[..] else { return None };
    let first = words.windows(2).position(|pair| {
        pair[0].starts_with(|letter: char| letter.is_uppercase() || letter == '"')
            && ["see", "See", "and"].contains(&pair[1].trim_start_matches(['"', '(']))
    })?;
    let heading: Vec<&str> = words[..=first].iter().rev().copied().collect();
    Some(heading.join(" "))
}

#[test]
fn missing_pages_and_headings_are_found_in_each_form() -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    fs::create_dir(root.path().join("docs"))?;
    fs::write(root.path().join("docs/a.md"), "# A full disk\n")?;
    let count = |text: &str| {
        let file = SourceFile { path: "alerts.yaml".to_owned(), text: text.to_owned() };
        find_broken_citations(root.path(), &[file]).len()
    };
    assert_eq!(count("docs/a.md, which docs/a.md#a-full-disk (docs/a.md, A full disk) docs/*.md b.md"), 0);
    assert_eq!(count("\"see A full \\\n disk in /usr/share/doc/kvorum/a.md\""), 0);
    for wrong in [
        "docs/b.md",
        "/usr/share/doc/kvorum/b.md",
        "docs/a.md#gone.",
        "docs/a.md, A slow disk.",
        "\"see A slow \\\n disk in docs/a.md\"",
        "see \"systemd\" in docs/a.md",
    ] {
        assert_eq!(count(wrong), 1, "{wrong}");
    }
    Ok(())
}

//! Every relative link in a Markdown file leads to a file, and to one of its headings if it names one.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::path::Path;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::source_tree::{LintFinding, SourceFile};

pub(crate) fn find_broken_links(root: &Path, documents: &[SourceFile]) -> Vec<LintFinding> {
    let (mut findings, mut anchors) = (Vec::new(), HashMap::new());
    for SourceFile { path, text } in documents {
        for (event, range) in Parser::new_ext(text, Options::ENABLE_TABLES).into_offset_iter() {
            let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = event else {
                continue;
            };
            if dest_url.contains("://") {
                continue;
            }
            let (file, anchor) = dest_url.split_once('#').unwrap_or((&dest_url, ""));
            let target = if file.is_empty() { root.join(path) } else { root.join(path).with_file_name(file) };
            let exists = target.canonicalize().is_ok_and(|target| {
                anchor.is_empty()
                    || anchors
                        .entry(target)
                        .or_insert_with_key(|target| read_anchors(target))
                        .contains(anchor)
            });
            if !exists {
                let line = text[..range.start].matches('\n').count() + 1;
                findings.push(LintFinding::new(path, line, format!("there is no {dest_url}")));
            }
        }
    }
    findings
}

/// The anchors that GitHub and mdBook derive from the headings of a file.
pub(crate) fn read_anchors(path: &Path) -> HashSet<String> {
    let (mut anchors, mut heading) = (HashSet::new(), None::<String>);
    for event in Parser::new(&fs::read_to_string(path).unwrap_or_default()) {
        match (event, &mut heading) {
            (Event::Start(Tag::Heading { .. }), _) => heading = Some(String::new()),
            (Event::Text(words) | Event::Code(words), Some(heading)) => {
                heading.push_str(&to_anchor(&words));
            }
            (Event::End(TagEnd::Heading(_)), _) => anchors.extend(heading.take()),
            _ => {}
        }
    }
    anchors
}

/// The anchor of a heading with this text.
pub(crate) fn to_anchor(words: &str) -> String {
    let words = words.to_lowercase().replace(' ', "-");
    words.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect()
}

#[test]
fn missing_files_and_headings_are_found() -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let text = "# Use `--force`, once\n[a](#use---force-once) [b](a.md) [c](https://etcd.io) `[d](code)`\n\
                [e](b.md)\n[f](a.md#comment)\n```sh\n# comment\n```\n";
    fs::write(root.path().join("a.md"), text)?;
    let findings =
        find_broken_links(root.path(), &[SourceFile { path: "a.md".to_owned(), text: text.to_owned() }]);
    assert_eq!(findings.iter().map(|finding| finding.line).collect::<Vec<_>>(), [3, 4]);
    Ok(())
}

//! The paths, files and functions that ARCHITECTURE names exist.

use crate::tree::{Finding, Source};

/// Checks each `crate::path`, and each row that has a file followed by its functions.
pub(crate) fn findings(document: &str, sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (line, text) in (1..).zip(document.lines()) {
        let mut file = None;
        for name in text.split('`').skip(1).step_by(2) {
            let exists = if std::path::Path::new(name).extension().is_some_and(|extension| extension == "rs")
            {
                file = sources.iter().find(|source| source.path == name);
                file.is_some()
            } else if let Some(file) = file {
                name.split("::").all(|word| has_word(&file.text, word))
            } else if let Some((krate, path)) = name.split_once("::") {
                let folders = [format!("crates/{krate}/src/"), format!("{krate}/src/")];
                let own = || {
                    sources
                        .iter()
                        .filter(|source| folders.iter().any(|folder| source.path.starts_with(folder)))
                };
                path.split("::").all(|word| own().any(|source| declares(&source.text, word)))
            } else {
                true
            };
            if !exists {
                findings.push(Finding::new("docs/ARCHITECTURE.md", line, format!("`{name}` does not exist")));
            }
        }
    }
    findings
}

fn has_word(text: &str, word: &str) -> bool {
    text.split(|char: char| !char.is_alphanumeric() && char != '_').any(|found| found == word)
}

fn declares(text: &str, name: &str) -> bool {
    let follows = |kind: &&str| {
        let start = format!("{kind} {name}");
        text.split(&start)
            .skip(1)
            .any(|rest| !rest.starts_with(|char: char| char.is_alphanumeric() || char == '_'))
    };
    ["mod", "fn", "struct", "enum", "trait", "type", "const"].iter().any(follows)
}

#[test]
fn missing_modules_files_and_functions_are_found() {
    let sources = [Source { path: "crates/a/src/lib.rs".to_owned(), text: "mod b;\nfn run() {}".to_owned() }];
    assert_eq!(findings("`a::b::run` `--flag`\n| `crates/a/src/lib.rs` | `run` |", &sources).len(), 0);
    assert_eq!(
        findings("`a::room` `c::b`\n`gone.rs`\n| `crates/a/src/lib.rs` | `walk` |", &sources).len(),
        4
    );
}

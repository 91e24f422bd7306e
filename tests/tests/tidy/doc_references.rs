//! The paths, files and functions that the docs name exist.
//!
//! In `crate::module::Item::member`, the modules are a path from the crate's root. The item may be in any file below the last
//! module, and the member must belong to it.

use crate::source_tree::{LintFinding, SourceFile};

/// Checks each `crate::path`, and each row that has a file followed by its functions.
pub(crate) fn find_broken_references(document: &SourceFile, sources: &[SourceFile]) -> Vec<LintFinding> {
    let mut findings = Vec::new();
    for (line, text) in (1..).zip(document.text.lines()) {
        let mut file = None;
        for name in text.split('`').skip(1).step_by(2) {
            let words: Vec<&str> = name.split("::").collect();
            let exists = if std::path::Path::new(name).extension().is_some_and(|extension| extension == "rs")
            {
                let found = sources.iter().find(|source| source.path == name);
                file = found.filter(|_| text.starts_with('|'));
                found.is_some()
            } else if let Some(file) = file {
                any_file_declares_item(&[file], &words)
            } else if let [krate, path @ ..] = &words[..]
                && !path.is_empty()
                && name.starts_with(char::is_alphabetic)
            {
                [format!("crates/{}/src", krate.replace('_', "-")), format!("{krate}/src")]
                    .iter()
                    .any(|root| item_path_exists(root, path, sources))
            } else {
                true
            };
            if !exists {
                findings.push(LintFinding::new(&document.path, line, format!("`{name}` does not exist")));
            }
        }
    }
    findings
}

/// Whether `path` exists below the module whose files begin with `module`.
fn item_path_exists(module: &str, path: &[&str], sources: &[SourceFile]) -> bool {
    let is_inside = |source: &&SourceFile| {
        source.path.strip_prefix(module).is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
    };
    let files: Vec<&SourceFile> = sources.iter().filter(is_inside).collect();
    let Some((first, rest)) = path.split_first() else { return !files.is_empty() };
    item_path_exists(&format!("{module}/{first}"), rest, sources) || any_file_declares_item(&files, path)
}

/// Whether `files` declare an item, or a type with that member.
fn any_file_declares_item(files: &[&SourceFile], path: &[&str]) -> bool {
    match path {
        [item] => files.iter().any(|file| declares_item(&file.text, item)),
        [owner, member] => files.iter().flat_map(|file| file.text.split("\n}")).any(|block| {
            let is_header = |line: &&str| line.starts_with("impl") || declares_item(line, owner);
            block.lines().filter(is_header).any(|line| identifiers(line).any(|word| word == *owner))
                && declares_item(block, member)
        }),
        _ => false,
    }
}

fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    text.split(|char: char| !char.is_alphanumeric() && char != '_')
}

fn declares_item(text: &str, name: &str) -> bool {
    let is_keyword = |word| ["fn", "struct", "enum", "trait", "type", "const"].contains(&word);
    let mut code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.any(|line| {
        identifiers(line)
            .zip(identifiers(line).skip(1))
            .any(|(first, second)| is_keyword(first) && second == name)
    })
}

#[test]
fn missing_paths_and_functions_in_docs_are_reported() {
    let source = |path: &str, text: &str| SourceFile { path: path.to_owned(), text: text.to_owned() };
    let sources = [
        source("crates/a/src/b.rs", "struct B;\nimpl B {\n    fn run() {}\n}\n// fn walk\nfn free() {}"),
        source("crates/a/src/c/d.rs", "struct D;"),
    ];
    let count = |text: &str| find_broken_references(&source("doc.md", text), &sources).len();
    assert_eq!(count("`a::b::B::run` `a::B::run` `a::c::d` `a::c::D` `a::b::free` `--flag`"), 0);
    assert_eq!(count("| `crates/a/src/b.rs` | `free`, `B::run` |"), 0);
    for wrong in ["a::d", "a::c::B", "a::b::c", "a::D::run", "a::B::free", "a::b::walk", "z::b", "gone.rs"] {
        assert_eq!(count(&format!("`{wrong}`")), 1, "{wrong}");
    }
    assert_eq!(count("| `crates/a/src/b.rs` | `walk`, `D` |"), 2);
}

//! A public struct of options and a public enum of errors must be `#[non_exhaustive]`.
//!
//! Once released without it, such a type can never get another field or variant, and each new one then needs a companion type.
//! `exhaustive_types.txt` lists those for which it is too late. Do not add to that list.

use std::collections::BTreeSet;

use crate::source_tree::{LintFinding, SourceFile};

pub(crate) const LIST: &str = "tests/tests/tidy/exhaustive_types.txt";
/// The endings of the names of structs that hold options.
const OPTIONS_SUFFIXES: [&str; 5] = ["Options", "Settings", "Config", "Params", "Limits"];

/// Finds the exhaustive types that `released` does not list as `crate::Name`, and its entries that name none.
pub(crate) fn find_exhaustive_types(sources: &[SourceFile], released: &str) -> Vec<LintFinding> {
    let released: BTreeSet<&str> = released.lines().collect();
    let (mut findings, mut unused) = (Vec::new(), released.clone());
    for source in sources {
        let Some(package) = package_name(&source.path) else { continue };
        for (line, name) in exhaustive_types(&source.text) {
            let path = format!("{package}::{name}");
            unused.remove(path.as_str());
            if !released.contains(path.as_str()) {
                let what = format!(
                    "`{name}` is public and will grow: mark it `#[non_exhaustive]`, or make it `pub(crate)`"
                );
                findings.push(LintFinding::new(&source.path, line, what));
            }
        }
    }
    let stale =
        |path| LintFinding::new(LIST, 0, format!("`{path}` is no exhaustive public type; remove its line"));
    findings.extend(unused.into_iter().map(stale));
    findings
}

/// The crate of a source file of the product.
fn package_name(path: &str) -> Option<&str> {
    let (folder, _) = path.split_once("/src/")?;
    folder.strip_prefix("crates/").or((folder == "gateway").then_some(folder))
}

/// The line and the name of each public struct of options or enum of errors that lacks the attribute.
fn exhaustive_types(text: &str) -> Vec<(usize, &str)> {
    let (mut found, mut attributes) = (Vec::new(), String::new());
    for (number, line) in (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.starts_with("//")) {
        let name_after = |keywords| line.strip_prefix(keywords)?.split(|c: char| !c.is_alphanumeric()).next();
        let options =
            name_after("pub struct ").filter(|name| OPTIONS_SUFFIXES.iter().any(|end| name.ends_with(end)));
        let errors =
            name_after("pub enum ").filter(|name| name.ends_with("Error") || attributes.contains("Error"));
        if let Some(name) = options.or(errors).filter(|_| !attributes.contains("#[non_exhaustive]")) {
            found.push((number, name));
        }
        // The attributes of an item are what stands between it and the end of the one before it.
        if line.is_empty() || line.ends_with(['{', '}', ';']) {
            attributes.clear();
        } else {
            attributes.push_str(line);
        }
    }
    found
}

#[test]
fn new_exhaustive_options_and_errors_are_reported() {
    let text = "#[non_exhaustive]\n#[derive(\n    Clone,\n)]\npub struct OpenOptions {}\n\
                /// Not `#[non_exhaustive]`.\npub struct NewOptions {}\n\
                #[derive(Debug, thiserror::Error)]\npub enum Damage {}\n\
                pub enum OldError {}\npub enum ReadError<T> {}\npub(crate) enum OwnError {}\npub enum Color {}\npub struct Row;\n";
    let find = |path: &str, released| -> Vec<String> {
        let sources = [SourceFile { path: path.to_owned(), text: text.to_owned() }];
        let findings = find_exhaustive_types(&sources, released);
        findings.iter().filter_map(|finding| finding.what.split('`').nth(1)).map(str::to_owned).collect()
    };
    assert_eq!(
        find("crates/a/src/lib.rs", "a::OldError\na::GoneError\n"),
        ["NewOptions", "Damage", "ReadError", "a::GoneError"]
    );
    assert_eq!(find("gateway/src/lib.rs", "").len(), 4);
    assert!(find("tests/src/lib.rs", "").is_empty());
}

//! Checks the project's rules on every manifest and source file.
//!
//! Each rule is a function from text to findings. It is also tested with an invalid sample, so that a rule that no
//! longer works is noticed.

mod advisories;
mod errors;
mod imports;
mod layers;
mod manifests;
mod names;
mod sources;
mod tree;

use tree::{Finding, Source, SourceTree};

fn assert_no_findings(findings: &[Finding]) {
    let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
    assert!(lines.is_empty(), "\n{}\n", lines.join("\n"));
}

fn read_tree() -> SourceTree {
    SourceTree::read(&::tests::repository_root()).expect("the work tree can be read")
}

#[test]
fn crate_dependencies_match_the_layer_table() {
    let document = std::fs::read_to_string(::tests::repository_root().join("docs/ARCHITECTURE.md"))
        .expect("it can be read");
    let crate_table = layers::CrateTable::read(&document).expect("the table of crates can be read");
    assert_no_findings(&crate_table.findings(&read_tree().packages));
}

#[test]
fn manifests_inherit_workspace_settings() {
    assert_no_findings(&manifests::findings(&read_tree().packages));
}

#[test]
fn source_files_follow_the_style_rules() {
    assert_no_findings(&sources::findings(&read_tree().sources));
}

#[test]
fn every_advisory_names_existing_tests() {
    let document =
        std::fs::read_to_string(::tests::repository_root().join("docs/SECURITY.md")).expect("it can be read");
    assert_no_findings(&advisories::findings(&document, &read_tree().sources));
}

#[test]
fn every_message_is_in_the_list_of_errors() {
    let document =
        std::fs::read_to_string(::tests::repository_root().join("docs/ERRORS.md")).expect("it can be read");
    assert_no_findings(&errors::findings(&document, &read_tree().sources, errors::TEXTS_MIN));
}

#[test]
fn subsystems_import_only_lower_ones() {
    assert_no_findings(&imports::findings(&read_tree().sources));
}

#[test]
fn every_name_in_the_design_docs_exists() {
    let (root, sources) = (::tests::repository_root(), read_tree().sources);
    let decisions = std::fs::read_dir(root.join("docs/decisions")).expect("it can be listed");
    let decisions = decisions.map(|entry| entry.expect("an entry").path());
    let mut findings = Vec::new();
    for path in decisions.chain(["docs/ARCHITECTURE.md", "docs/FORMATS.md"].map(|path| root.join(path))) {
        let text = std::fs::read_to_string(&path).expect("it can be read");
        findings.extend(names::findings(&Source { path: path.display().to_string(), text }, &sources));
    }
    assert_no_findings(&findings);
}

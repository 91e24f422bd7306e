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

use tree::{Finding, Tree};

fn check(findings: &[Finding]) {
    let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
    assert!(lines.is_empty(), "\n{}\n", lines.join("\n"));
}

fn tree() -> Tree {
    Tree::read(&::tests::root()).expect("the work tree can be read")
}

#[test]
fn crates_use_only_lower_floors_and_the_table_names_them_all() {
    let document =
        std::fs::read_to_string(::tests::root().join("docs/ARCHITECTURE.md")).expect("it can be read");
    let crate_table = layers::CrateTable::read(&document).expect("the table of crates can be read");
    check(&crate_table.findings(&tree().packages));
}

#[test]
fn manifests_inherit_what_the_workspace_says() {
    check(&manifests::findings(&tree().packages));
}

#[test]
fn sources_keep_the_rules() {
    check(&sources::findings(&tree().sources));
}

#[test]
fn every_advisory_has_tests_that_are_there() {
    let document = std::fs::read_to_string(::tests::root().join("docs/SECURITY.md")).expect("it can be read");
    check(&advisories::findings(&document, &tree().sources));
}

#[test]
fn every_message_is_in_the_list_of_errors() {
    let document = std::fs::read_to_string(::tests::root().join("docs/ERRORS.md")).expect("it can be read");
    check(&errors::findings(&document, &tree().sources, errors::TEXTS_MIN));
}

#[test]
fn subsystems_import_only_lower_ones() {
    check(&imports::findings(&tree().sources));
}

#[test]
fn every_name_in_the_architecture_exists() {
    let document =
        std::fs::read_to_string(::tests::root().join("docs/ARCHITECTURE.md")).expect("it can be read");
    check(&names::findings(&document, &tree().sources));
}

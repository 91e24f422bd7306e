//! Checks the project's rules on every manifest and source file.
//!
//! Each rule is a function from text to findings. It is also tested with an invalid sample, so that a rule that no
//! longer works is noticed.

mod advisories;
mod citations;
mod doc_references;
mod errors;
mod imports;
mod layers;
mod levels;
mod links;
mod manifests;
mod release_check;
mod shared_build;
mod shell_comments;
mod source_tree;
mod sources;

use source_tree::{LintFinding, SourceFile, SourceTree};

fn assert_no_findings(findings: &[LintFinding]) {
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
    assert_no_findings(&crate_table.find_violations(&read_tree().packages));
}

#[test]
fn manifests_inherit_workspace_settings() {
    assert_no_findings(&manifests::find_violations(&read_tree().packages));
}

#[test]
fn source_files_follow_the_style_rules() {
    assert_no_findings(&sources::find_style_violations(&read_tree().sources));
}

#[test]
fn every_advisory_names_existing_tests() {
    let document =
        std::fs::read_to_string(::tests::repository_root().join("docs/SECURITY.md")).expect("it can be read");
    assert_no_findings(&advisories::find_missing_tests(&document, &read_tree().sources));
}

#[test]
fn every_message_is_in_the_list_of_errors() {
    let (path, sources) = (::tests::repository_root().join("docs/ERRORS.md"), read_tree().sources);
    let mut document = std::fs::read_to_string(&path).expect("it can be read");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        document = errors::update_messages(&document, &sources);
        std::fs::write(&path, &document).expect("it can be written");
    }
    assert_no_findings(&errors::find_message_mismatches(&document, &sources, errors::TEXTS_MIN));
}

#[test]
fn subsystems_import_only_from_lower_layers() {
    assert_no_findings(&imports::find_upward_imports(&read_tree().sources));
}

#[test]
fn every_name_in_the_design_docs_exists() {
    let (root, sources) = (::tests::repository_root(), read_tree().sources);
    let decisions = std::fs::read_dir(root.join("docs/decisions")).expect("it can be listed");
    let decisions = decisions.map(|entry| entry.expect("an entry").path());
    let mut findings = Vec::new();
    for path in decisions.chain(["docs/ARCHITECTURE.md", "docs/FORMATS.md"].map(|path| root.join(path))) {
        let text = std::fs::read_to_string(&path).expect("it can be read");
        findings.extend(doc_references::find_broken_references(
            &SourceFile { path: path.display().to_string(), text },
            &sources,
        ));
    }
    assert_no_findings(&findings);
}

#[test]
fn every_link_in_the_docs_has_a_target() {
    assert_no_findings(&links::find_broken_links(&::tests::repository_root(), &read_tree().documents));
}

#[test]
fn every_cited_page_and_heading_exists() {
    let root = ::tests::repository_root();
    let files = citations::read_citing_files(&root, read_tree().sources).expect("they can be read");
    assert_no_findings(&citations::find_broken_citations(&root, &files));
}

#[test]
fn commands_in_the_docs_have_no_comments() {
    assert_no_findings(&shell_comments::find_shell_comments(&read_tree().documents));
}

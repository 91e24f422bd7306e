//! The tests named in the table of advisories in docs/SECURITY.md must exist.

use std::collections::BTreeSet;

use tests::{Table, table_after};

use crate::source_tree::{LintFinding, SourceFile};

const DOCUMENT: &str = "docs/SECURITY.md";

/// Minimum number of advisories. The table only grows.
const ADVISORIES_MIN: usize = 20;

/// Finds names of tests that do not exist, and rows without tests.
pub(crate) fn find_missing_tests(document: &str, sources: &[SourceFile]) -> Vec<LintFinding> {
    let Some(Table { rows }) = table_after(document, "## Advisories") else {
        return vec![LintFinding::new(DOCUMENT, 0, "has no table below `## Advisories`")];
    };
    let tests: BTreeSet<&str> = sources.iter().flat_map(|source| function_names(&source.text)).collect();
    let mut findings = Vec::new();
    if rows.len() < ADVISORIES_MIN {
        findings.push(LintFinding::new(
            DOCUMENT,
            0,
            format!("has {} advisories; there were more", rows.len()),
        ));
    }
    for row in &rows {
        let what = row.first().map_or("", String::as_str);
        let named: Vec<&str> =
            row.last().into_iter().flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
        if named.is_empty() {
            findings.push(LintFinding::new(DOCUMENT, 0, format!("{what} names no test")));
        }
        let missing = named.iter().filter(|name| !tests.contains(*name));
        findings.extend(
            missing.map(|name| LintFinding::new(DOCUMENT, 0, format!("{what}: there is no test {name}"))),
        );
    }
    findings
}

/// The names of all functions.
fn function_names(text: &str) -> impl Iterator<Item = &str> {
    let after =
        text.lines().filter_map(|line| line.trim_start().trim_start_matches("async ").strip_prefix("fn "));
    after.filter_map(|rest| rest.split(['(', '<']).next())
}

#[test]
fn missing_advisory_test_is_reported() {
    let row = |tests: &str| {
        format!("## Advisories\n\n| a | b | c | tests |\n|---|---|---|---|\n| A-1 | x | y | {tests} |\n")
    };
    let source =
        SourceFile { path: "a.rs".into(), text: "    async fn good() {}\nfn better<T>() {}\n".into() };
    let found = |tests: &str| {
        let findings = find_missing_tests(&row(tests), std::slice::from_ref(&source));
        // The first finding is the low number of rows.
        findings.len() - 1
    };
    assert_eq!(found("`good`, `better`"), 0);
    assert_eq!(found("`good`, `worse`"), 1);
    assert_eq!(found("none"), 1);
}

//! Rules for manifests, and their parser.
//!
//! Each dependency and setting must be on one line `key = value`. Other notations are rejected.

use crate::source_tree::{LintFinding, SourceFile};

/// A line of a manifest inside a section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ManifestLine<'a> {
    pub(crate) line: usize,
    pub(crate) section: &'a str,
    /// The complete key, for example `name.workspace`.
    pub(crate) key: &'a str,
    pub(crate) value: &'a str,
}

impl<'a> ManifestLine<'a> {
    /// The package name, if the line is a dependency.
    pub(crate) fn dependency_name(&self) -> Option<&'a str> {
        let is_list = self.section.ends_with("dependencies") && !self.section.starts_with("workspace");
        is_list.then(|| self.key.split('.').next().unwrap_or(self.key))
    }

    fn is_inherited(&self) -> bool {
        (self.key.ends_with(".workspace") && self.value == "true") || self.value.contains("workspace = true")
    }
}

/// The lines of a manifest.
pub(crate) fn parse_manifest_lines(manifest: &str) -> Vec<ManifestLine<'_>> {
    let mut section = "";
    let mut entries = Vec::new();
    for (line, text) in (1..).zip(manifest.lines()) {
        let text = text.trim();
        if let Some(name) = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) {
            section = name.trim_matches(['[', ']']);
        } else if !text.starts_with('#')
            && let Some((key, value)) = text.split_once('=')
        {
            entries.push(ManifestLine { line, section, key: key.trim(), value: value.trim() });
        }
    }
    entries
}

/// The name of the package.
pub(crate) fn package_name(manifest: &str) -> Option<&str> {
    let entries = parse_manifest_lines(manifest);
    let name = entries.iter().find(|entry| entry.section == "package" && entry.key == "name")?;
    Some(name.value.trim_matches('"'))
}

/// Finds all violations in manifests.
pub(crate) fn find_violations(packages: &[SourceFile]) -> Vec<LintFinding> {
    packages.iter().flat_map(check_manifest).collect()
}

fn check_manifest(package: &SourceFile) -> Vec<LintFinding> {
    let entries = parse_manifest_lines(&package.text);
    let says = |section: &str, key: &str, value: &str| {
        entries.iter().any(|entry| (entry.section, entry.key, entry.value) == (section, key, value))
    };
    let mut findings = Vec::new();
    if !says("lints", "workspace", "true") {
        findings.push(LintFinding::new(
            &package.path,
            0,
            "does not inherit the workspace's lints: add `[lints] workspace = true`",
        ));
    }
    if !says("package", "publish.workspace", "true") && !says("package", "publish", "false") {
        findings.push(LintFinding::new(&package.path, 0, "could be published: `publish.workspace = true`"));
    }
    for entry in &entries {
        if let Some(name) = entry.dependency_name()
            && !entry.is_inherited()
        {
            let what = format!(
                "`{name}` is not inherited: `{name}.workspace = true`, and add it with its purpose to the root manifest"
            );
            findings.push(LintFinding::new(&package.path, entry.line, what));
        }
        if entry.section.contains("dependencies.") {
            let what = format!("`[{}]` hides a dependency; write it on one line", entry.section);
            findings.push(LintFinding::new(&package.path, entry.line, what));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lint_manifest_text(text: &str) -> Vec<String> {
        let package = SourceFile { path: "x/Cargo.toml".to_owned(), text: text.to_owned() };
        find_violations(&[package]).iter().map(ToString::to_string).collect()
    }

    const GOOD: &str = "[package]\nname = \"x\"\npublish.workspace = true\n\n[lints]\nworkspace = true\n\n\
        [dependencies]\nbytes.workspace = true\ntokio = { workspace = true, features = [\"fs\"] }\n";

    #[test]
    fn valid_manifest_passes() {
        assert_eq!(lint_manifest_text(GOOD), Vec::<String>::new());
        assert_eq!(package_name(GOOD), Some("x"));
    }

    #[test]
    fn each_missing_manifest_setting_is_reported() {
        for (good, bad, what) in [
            ("[lints]\nworkspace = true", "", "lints"),
            ("publish.workspace = true", "publish = true", "published"),
            ("bytes.workspace = true", "bytes = \"1\"", "`bytes` is not inherited"),
            ("bytes.workspace = true", "bytes = { version = \"1\" }", "`bytes` is not inherited"),
            ("[dependencies]", "[dev-dependencies]\nrand = \"1\"\n[dependencies]", "`rand` is not inherited"),
            ("[dependencies]", "[dependencies.rand]\nversion = \"1\"\n[dependencies]", "hides a dependency"),
        ] {
            let found = lint_manifest_text(&GOOD.replace(good, bad));
            assert!(found.len() == 1 && found[0].contains(what), "{what}: {found:?}");
        }
    }
}

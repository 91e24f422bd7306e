//! Compares the allowed dependencies between crates, from the table in docs/ARCHITECTURE.md, with the manifests.

use std::collections::BTreeMap;

use ::tests::table_after;
use anyhow::{Context, bail, ensure};

use crate::manifests;
use crate::source_tree::{LintFinding, SourceFile};

/// The heading above the table.
const HEADING: &str = "## The crates";

/// Packages outside of the layers. They may use every crate, and no crate may use them.
const UNLAYERED_PACKAGES: [&str; 6] = ["tests", "testbed", "rust-client", "sim", "fuzz", "bench"];

/// The file that contains the table.
const DOCUMENT: &str = "docs/ARCHITECTURE.md";

/// The layer and allowed dependencies of a crate.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CrateRules {
    layer: u8,
    layers: Vec<u8>,
    crates: Vec<String>,
}

/// The table: crates by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CrateTable {
    by_name: BTreeMap<String, CrateRules>,
}

impl CrateTable {
    /// Parses `| layer | crate | task | may use |`. The last cell contains layers and names, `–` for nothing, or
    /// `all` for all lower layers.
    pub(crate) fn read(document: &str) -> anyhow::Result<Self> {
        let table = table_after(document, HEADING).with_context(|| format!("no table below `{HEADING}`"))?;
        let mut crate_table = Self::default();
        for row in &table.rows {
            let [layer, name, _job, uses] = row.as_slice() else {
                bail!("a row has four cells, not {row:?}")
            };
            let layer: u8 = layer.parse().with_context(|| format!("`{layer}` is not a layer number"))?;
            let name = name.trim_matches(['`', '/']).to_owned();
            let rules = parse_crate_rules(layer, uses)?;
            ensure!(crate_table.by_name.insert(name.clone(), rules).is_none(), "{name} is there twice");
        }
        ensure!(!crate_table.by_name.is_empty(), "the table is empty");
        Ok(crate_table)
    }

    /// Finds differences between the manifests and the table.
    pub(crate) fn find_violations(&self, packages: &[SourceFile]) -> Vec<LintFinding> {
        let mut findings = Vec::new();
        let mut seen = Vec::new();
        for package in packages {
            let Some(name) = manifests::package_name(&package.text) else {
                findings.push(LintFinding::new(&package.path, 0, "has no name"));
                continue;
            };
            if UNLAYERED_PACKAGES.contains(&name) {
                continue;
            }
            seen.push(name);
            match self.by_name.get(name) {
                None => findings.push(LintFinding::new(
                    &package.path,
                    0,
                    format!("`{name}` is not in the table of {DOCUMENT}"),
                )),
                Some(rules) => findings.extend(self.forbidden_dependencies(package, name, rules)),
            }
        }
        let missing = self.by_name.keys().filter(|name| !seen.contains(&name.as_str()));
        findings
            .extend(missing.map(|name| LintFinding::new(DOCUMENT, 0, format!("`{name}` does not exist"))));
        findings
    }

    fn forbidden_dependencies(
        &self,
        package: &SourceFile,
        name: &str,
        rules: &CrateRules,
    ) -> Vec<LintFinding> {
        let forbidden = |used: &str| match self.by_name.get(used) {
            None => UNLAYERED_PACKAGES.contains(&used),
            Some(target) => {
                let allowed = rules.layers.contains(&target.layer)
                    || rules.crates.iter().any(|allowed| allowed == used);
                !allowed || target.layer > rules.layer
            }
        };
        manifests::parse_manifest_lines(&package.text)
            .into_iter()
            .filter_map(|entry| entry.dependency_name().map(|used| (entry.line, used)))
            // A crate depends on itself to turn on a feature for its tests.
            .filter(|(_, used)| *used != name && forbidden(used))
            .map(|(line, used)| {
                let what = format!("`{name}` may not use `{used}`; see the table in {DOCUMENT}");
                LintFinding::new(&package.path, line, what)
            })
            .collect()
    }
}

fn parse_crate_rules(layer: u8, uses: &str) -> anyhow::Result<CrateRules> {
    let mut rules = CrateRules { layer, layers: Vec::new(), crates: Vec::new() };
    for word in uses.split([',', ';']).map(|word| word.trim().trim_matches('`')) {
        match word {
            "" | "–" | "-" => {}
            "all" => rules.layers.extend(0..layer),
            word => match word.split_once('–').or_else(|| word.split_once('-')) {
                Some((low, high)) if low.parse::<u8>().is_ok() => {
                    rules.layers.extend(
                        low.parse::<u8>()?..=high.parse::<u8>().context("the end of a range of layers")?,
                    );
                }
                _ => match word.parse() {
                    Ok(layer) => rules.layers.push(layer),
                    Err(_) => rules.crates.push(word.to_owned()),
                },
            },
        }
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "## The crates\n\n| floor | crate | its one job | may use |\n|---|---|---|---|\n\
        | 0 | `types` | nouns | – |\n| 1 | `store` | rows | 0 |\n| 2 | `mvcc` | keys | 0, store |\n\
        | 3 | `watch` | events | mvcc, 0 |\n| 5 | `gateway/` | door | types |\n";

    fn check_packages(packages: &[(&str, &str)]) -> Vec<String> {
        let crate_table = CrateTable::read(TABLE).expect("well-formed");
        let mut all = vec![
            ("types", ""),
            ("store", "types"),
            ("mvcc", "types store bytes"),
            ("watch", "mvcc"),
            ("gateway", "types"),
        ];
        for package in packages {
            all.retain(|(name, _)| name != &package.0);
            all.push(*package);
        }
        all.retain(|(_, uses)| *uses != "removed");
        let packages: Vec<SourceFile> = all.iter().map(|(name, uses)| sample_manifest(name, uses)).collect();
        crate_table.find_violations(&packages).iter().map(ToString::to_string).collect()
    }

    fn sample_manifest(name: &str, uses: &str) -> SourceFile {
        let lines: Vec<String> =
            uses.split_whitespace().map(|used| format!("{used}.workspace = true")).collect();
        let lines = lines.join("\n");
        let text = format!("[package]\nname = \"{name}\"\n\n[dependencies]\n{lines}");
        SourceFile { path: format!("crates/{name}/Cargo.toml"), text }
    }

    #[test]
    fn allowed_dependencies_pass() {
        assert_eq!(check_packages(&[]), Vec::<String>::new());
        assert_eq!(check_packages(&[("tests", "types store mvcc watch gateway")]), Vec::<String>::new());
    }

    #[test]
    fn each_layer_violation_is_reported() {
        for (package, what) in [
            (("store", "mvcc"), "`store` may not use `mvcc`"),
            (("types", "store"), "`types` may not use `store`"),
            (("watch", "store"), "`watch` may not use `store`"),
            (("gateway", "types mvcc"), "`gateway` may not use `mvcc`"),
            (("mvcc", "tests"), "`mvcc` may not use `tests`"),
            (("stray", ""), "`stray` is not in the table"),
            (("watch", "removed"), "`watch` does not exist"),
        ] {
            let found = check_packages(&[package]);
            assert!(found.len() == 1 && found[0].contains(what), "{what}: {found:?}");
        }
    }

    #[test]
    fn allowed_layers_are_parsed_from_the_crate_table() {
        assert_eq!(parse_crate_rules(4, "api, 0–3").expect("well-formed").layers, [0, 1, 2, 3]);
        assert_eq!(parse_crate_rules(2, "all").expect("well-formed").layers, [0, 1]);
        assert!(CrateTable::read("## The crates\n\n| a |\n|---|\n| x |\n").is_err());
    }
}

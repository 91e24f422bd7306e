//! `make run` and the tests share their compiled dependencies, and only the tests have assertions and failpoints.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use crate::manifests::{package_name, parse_manifest_lines};
use crate::read_tree;

/// The packages of the workspace and their dependencies, as (name and version, features), with these kinds of edges.
fn resolve(edges: &str) -> BTreeSet<(String, String)> {
    let mut cargo = Command::new(std::env::var_os("CARGO").expect("cargo runs the tests"));
    cargo.args(["tree", "--locked", "--workspace", "--prefix=none", "--format={p}|{f}|", "--edges", edges]);
    let output = cargo.current_dir(::tests::repository_root()).output().expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let parse = |line: &str| {
        let mut fields = line.split('|').map(str::to_owned);
        fields.next().zip(fields.next())
    };
    String::from_utf8_lossy(&output.stdout).lines().filter_map(parse).collect()
}

#[test]
fn tests_add_no_feature_to_the_server_except_failpoints() {
    let (server, tests) = (resolve("normal,build"), resolve("normal,build,dev"));
    let changed = tests.difference(&server).filter(|(name, _)| server.iter().any(|(used, _)| used == name));
    let changed: Vec<_> =
        changed.map(|(name, features)| (name.split(' ').next(), features.as_str())).collect();
    let advice = "give the others their features in [dependencies] of tests/Cargo.toml";
    assert_eq!(changed, [(Some("fail"), "failpoints")], "{advice}");
}

/// Those of our crates that `make run` may leave unoptimized. What requests run of `net` is compiled in its callers.
const OUTSIDE_REQUEST_PATH: [&str; 4] = ["lifecycle", "net", "migration", "startup"];

#[test]
fn settings_of_server_and_tests_differ_only_for_our_crates() {
    let read =
        |path: &str| fs::read_to_string(::tests::repository_root().join(path)).expect("it can be read");
    let (manifest, script, packages) = (read("Cargo.toml"), read(".ci/build"), read_tree().packages);
    let lines = parse_manifest_lines(&manifest);
    let is_ours =
        |key: &str| packages.iter().any(|package| package_name(&package.text) == key.split('.').next());
    for line in &lines {
        let is_right = match line.section {
            "profile.dev.package" => {
                !is_ours(line.key) || OUTSIDE_REQUEST_PATH.contains(&line.key.trim_end_matches(".opt-level"))
            }
            "profile.test.package" => is_ours(line.key),
            other => ["profile.test", "profile.release.", "profile.dist."]
                .iter()
                .all(|name| !other.starts_with(name)),
        };
        assert!(is_right, "Cargo.toml:{}: `{}` does not belong into [{}]", line.line, line.key, line.section);
    }
    assert!(
        lines.iter().any(|line| (line.section, line.key, line.value) == ("profile.dev", "opt-level", "2"))
    );
    let dependencies = lines.iter().find(|line| (line.section, line.key) == ("profile.dev.package", "\"*\""));
    let pinned =
        dependencies.expect("settings for all dependencies").value.trim_matches(['{', '}']).replace(' ', "");
    let of_server = script.lines().filter_map(|line| line.strip_prefix("export CARGO_PROFILE_DEV_"));
    let of_server: Vec<_> = of_server.map(|setting| setting.to_lowercase().replace('_', "-")).collect();
    assert_eq!(pinned, of_server.join(","), "the dependencies must have the settings of .ci/build");
}

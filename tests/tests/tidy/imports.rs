//! The direction of imports between the subsystems of the largest crates.

use crate::source_tree::{LintFinding, SourceFile};

/// The top-level modules of each crate. Each may use only those before it.
const ORDERS: [(&str, &str); 5] = [
    (
        "crates/server/src/",
        "config metrics state memory space storage auth lease watch raft node tasks backup member service start",
    ),
    (
        "gateway/src/",
        "descriptors rpc shutdown status strict limits config metrics conn context body codec stream v3 grpc json v2 router \
         server",
    ),
    (
        "crates/raft-node/src/",
        "logger sync mailbox proposal snapshot status message entry_context storage replica driver",
    ),
    ("crates/kvorum/src/", "help config runtime proxy demo commands"),
    (
        "crates/kvorumctl/src/",
        "go error quoted_paths output terminal password help usage flags invocation contexts environment session \
         commands command_line arg_order etcdutl v2 program",
    ),
];

/// Finds the imports that lead upwards, and the modules that have no place.
pub(crate) fn find_upward_imports(sources: &[SourceFile]) -> Vec<LintFinding> {
    let mut findings = Vec::new();
    for (folder, order) in ORDERS {
        let order: Vec<&str> = order.split_whitespace().collect();
        for source in sources {
            let Some(module) = source.path.strip_prefix(folder).map(first_word) else { continue };
            if ["lib", "main", "tests", "deprecated"].contains(&module) {
                continue;
            }
            let Some(place) = order.iter().position(|known| *known == module) else {
                findings.push(LintFinding::new(
                    &source.path,
                    0,
                    "its module is not in the order of its crate",
                ));
                continue;
            };
            let code =
                (1..).zip(source.text.lines()).filter(|(_, text)| !text.trim_start().starts_with("//"));
            for (line, text) in code {
                let mut used = text.split("crate::").skip(1).flat_map(top_level_modules);
                if used.any(|used| !order[..=place].contains(&used)) {
                    let what = format!(
                        "`{module}` may use only the modules {:?}, each by its path",
                        &order[..place]
                    );
                    findings.push(LintFinding::new(&source.path, line, what));
                }
            }
        }
    }
    findings
}

/// The first word of a path, or of each path in a group.
fn top_level_modules(path: &str) -> Vec<&str> {
    match path.strip_prefix('{') {
        Some(group) => group.split(',').map(|path| first_word(path.trim_start())).collect(),
        None => vec![first_word(path)],
    }
}

fn first_word(text: &str) -> &str {
    text.split(|char: char| !char.is_alphanumeric() && char != '_').next().unwrap_or_default()
}

#[test]
fn upward_module_imports_are_reported() {
    let count = |path: &str, text: &str| {
        find_upward_imports(&[SourceFile {
            path: format!("crates/kvorum/src/{path}"),
            text: text.to_owned(),
        }])
        .len()
    };
    assert_eq!(
        count("config/tls.rs", "use crate::help::VERSION;\nuse crate::config::urls;\n/// crate::runtime"),
        0
    );
    assert_eq!(
        count("config/tls.rs", "use crate::runtime::launch;\nuse crate::{help, commands};\nuse crate::Root;"),
        3
    );
    assert_eq!(count("other.rs", ""), 1);
}

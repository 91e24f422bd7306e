//! The list of variables that `compose.yaml` passes from `.env` to its members, against the table of flags.

use std::collections::BTreeSet;

use flags::Flag;

/// Whether the flag concerns one member's identity, addresses or files, or would take the members out of their cluster.
fn is_reserved(name: &str) -> bool {
    const NAMES: [&str; 17] = [
        "ca-file",
        "cert-file",
        "config-file",
        "data-dir",
        "force-new-cluster",
        // It is passed by a line of its own.
        "initial-cluster-state",
        "initial-cluster",
        "initial-cluster-token",
        "key-file",
        "name",
        "peer-ca-file",
        "peer-cert-allowed-cn",
        "peer-cert-file",
        "peer-client-cert-auth",
        "peer-key-file",
        "peer-trusted-ca-file",
        "wal-dir",
    ];
    NAMES.contains(&name)
        || ["-urls", "-instance-id"].iter().any(|suffix| name.ends_with(suffix))
        || ["discovery", "proxy"].iter().any(|prefix| name.starts_with(prefix))
}

#[test]
fn compose_file_passes_every_flag_that_is_not_reserved() {
    let file = include_str!("../../../../compose.yaml");
    let (_, rest) = file.split_once("x-flags: &flags {").expect("the file has the list");
    let (list, _) = rest.split_once('}').expect("the list ends");
    let listed: BTreeSet<String> = list.split(',').map(|name| name.trim().to_owned()).collect();
    let expected: BTreeSet<String> =
        Flag::all().filter(|flag| !is_reserved(flag.name)).map(Flag::env_var_name).collect();
    let wrong: Vec<_> = listed.symmetric_difference(&expected).collect();
    assert!(wrong.is_empty(), "add these to x-flags in compose.yaml, or remove them: {wrong:?}");
}

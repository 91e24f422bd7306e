//! Tests of slips in a set-up: values that arrive with their quotes, and a client URL that stands for all addresses.

use std::fs;
use std::path::Path;
use std::process::Command;

use flags::{Effect, Flag};

use crate::process::kvorum_command;

/// Whether the program succeeds in `dir`, and all that it prints.
fn run(dir: &Path, line: &str, variables: &[(&str, &str)]) -> (bool, String) {
    let mut command = kvorum_command();
    command.current_dir(dir).args(line.split_whitespace()).envs(variables.iter().copied());
    let output = command.output().expect("the program starts");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn every_quoted_path_of_a_member_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let endings = ["-dir", "-file", "-path", "-cert", "cacert", "-key", "log-outputs", "log-output"];
    let is_path = |flag: &&Flag| endings.iter().any(|ending| flag.name.ends_with(ending));
    for flag in Flag::all().filter(is_path).filter(|flag| !matches!(flag.effect, Effect::Ignored(_))) {
        for value in ["\"/volume/a\"", "'/volume/a'"] {
            let variable = flag.env_var_name();
            let (is_valid, text) = run(dir.path(), "config check", &[(&variable, value)]);
            assert!(
                !is_valid && text.contains(&format!("{value} of {variable} includes its quotes")),
                "{text}"
            );
        }
    }
}

#[test]
fn every_command_refuses_a_quoted_path_and_creates_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    for line in [
        "--data-dir='a'",
        "--proxy=on --data-dir='a'",
        "--log-outputs=stderr,'a'",
        "--auth-token=jwt,priv-key='a',sign-method=RS256",
        "grpc-proxy start --auto-tls --data-dir='a'",
        "gateway start --trusted-ca-file='a'",
        "verify --data-dir='a'",
        "recover --rejoin --data-dir='a'",
        "restore backup --yes --data-dir='a'",
        "restore 'a' --yes --data-dir=b",
        "rehearse --scratch-dir='a'",
        "demo --data-dir='a'",
    ] {
        let (has_succeeded, text) = run(dir.path(), line, &[]);
        assert!(!has_succeeded && text.contains("leads into the working directory"), "{line}: {text}");
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 0, "{line}");
    }
}

#[test]
fn advised_command_moves_the_data_of_a_quoted_path() {
    let dir = tempfile::tempdir().expect("a directory");
    let meant = dir.path().join("my volume/data");
    let quoted = format!("'{}'", meant.display());
    fs::create_dir_all(dir.path().join(&quoted).join("member")).expect("created");
    let (is_valid, text) = run(dir.path(), "config check", &[("ETCD_DATA_DIR", &quoted)]);
    assert!(!is_valid, "{text}");
    let advised = text.split('`').nth(1).expect("a command");
    assert!(Command::new("sh").args(["-c", advised]).status().expect("a shell").success(), "{advised}");
    assert!(meant.join("member").is_dir());
}

#[test]
fn quoted_text_gets_a_warning_and_other_refusals_name_the_quotes() {
    let dir = tempfile::tempdir().expect("a directory");
    for (variable, value, expect_valid) in [
        ("ETCD_NAME", "\"a\"", true),
        ("ETCD_INITIAL_CLUSTER_TOKEN", "'secret'", true),
        ("ETCD_INITIAL_CLUSTER", "\"default=http://localhost:2380\"", false),
        ("ETCD_INITIAL_CLUSTER_STATE", "\"new\"", false),
        ("ETCD_LISTEN_PEER_URLS", "\"http://localhost:2380\"", false),
        ("ETCD_AUTO_COMPACTION_RETENTION", "'1h'", false),
        ("ETCD_ENABLE_V2", "'true'", false),
    ] {
        let (is_valid, text) = run(dir.path(), "config check", &[(variable, value)]);
        assert_eq!(is_valid, expect_valid, "{text}");
        assert!(text.contains(variable) && text.contains("includes its quotes"), "{text}");
        assert!(!text.contains("secret"), "{text}");
    }
    let (is_valid, text) = run(dir.path(), "config check --data-dir=a", &[("ETCD_DATA_DIR", "'b'")]);
    assert!(is_valid, "an overridden path does no harm: {text}");
}

#[test]
fn advertised_wildcard_gets_a_warning() {
    let dir = tempfile::tempdir().expect("a directory");
    for (host, expect) in [("0.0.0.0", true), ("[::]", true), ("localhost", false)] {
        let (is_valid, text) =
            run(dir.path(), &format!("config check --advertise-client-urls=http://{host}:2379"), &[]);
        assert!(is_valid, "{text}");
        assert_eq!(text.contains("warning: --advertise-client-urls"), expect, "{text}");
    }
}

//! Where flags come from: the command line, variables, and a `context` that saves them under a name.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use anyhow::ensure;

use crate::kvorumctl::{DEAD_URL, TestMember, run_with_env, stderr_text, stdout_text};

#[test]
fn flag_overrides_its_variable() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let here = format!("--endpoints={}", member.url());
    let succeeds = |words: &str, variables: &[(&str, &str)]| {
        let words: Vec<_> =
            [here.as_str(), "--command-timeout=1m"].into_iter().chain(words.split(' ')).collect();
        let output = run_with_env(&words, variables)?;
        ensure!(output.status.success(), "{words:?}: {output:?}");
        Ok(())
    };
    succeeds("put a 1", &[("ETCDCTL_ENDPOINTS", DEAD_URL)])?;
    succeeds("put a 1", &[("ETCDCTL_DISCOVERY_SRV", "invalid")])?;
    for words in ["user add root:secret", "user add ana:hers", "user grant-role root root", "auth enable"] {
        succeeds(words, &[])?;
    }
    let (root, ana) = (
        [("ETCDCTL_USER", "root"), ("ETCDCTL_PASSWORD", "secret")],
        [("ETCDCTL_USER", "ana"), ("ETCDCTL_PASSWORD", "hers")],
    );
    succeeds("--user=root:secret get a", &ana)?;
    succeeds("--user=root get a", &root)?;
    succeeds("--user=root get a", &root[1..])?;
    ensure!(succeeds("--user=ana:hers get a", &root).is_err(), "the variables are used");
    member.mark_passed()
}

#[test]
fn context_supplies_flags_that_are_not_given() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let dir = tempfile::tempdir()?;
    let home = dir.path().display().to_string();
    let with = |words: &[&str], more: &[(&str, &str)]| {
        let variables: Vec<(&str, &str)> =
            [("HOME", home.as_str())].into_iter().chain(more.iter().copied()).collect();
        run_with_env(words, &variables)
    };
    let at = |words: &[&str]| with(words, &[]);
    let (here, dead) = (format!("--endpoints={}", member.url()), format!("--endpoints={DEAD_URL}"));
    let added = at(&[
        "context",
        "add",
        "here",
        &here,
        "--user=ana:secret",
        "--command-timeout=20s",
        "--cacert=ca.crt",
    ])?;
    ensure!(added.status.success() && stdout_text(&added) == "Context here added\n", "{added:?}");
    at(&["context", "add", "dead", &dead, "--command-timeout=1s"])?;
    let file = dir.path().join(".config/kvorumctl/contexts.json");
    ensure!(fs::metadata(&file)?.mode() & 0o777 == 0o600, "others can access the file");
    ensure!(fs::read_to_string(&file)?.contains("secret"), "the password is not stored");

    let shown = at(&["context", "list"])?;
    ensure!(
        !stdout_text(&shown).contains("secret") && stdout_text(&shown).contains("--user=ana"),
        "{shown:?}"
    );
    ensure!(
        stdout_text(&shown)
            .contains(&format!("--cacert={}", std::env::current_dir()?.join("ca.crt").display())),
        "{shown:?}"
    );
    let json = stdout_text(&at(&["context", "show", "here", "-w", "json"])?);
    ensure!(!json.contains("secret") && json.contains("\"endpoints\""), "{json}");

    // No context is selected yet, so 127.0.0.1:2379 would be used.
    ensure!(
        stdout_text(&at(&["context", "use", "here"])?).contains("now the current one"),
        "the output is wrong"
    );
    ensure!(at(&["put", "context/a", "1"])?.status.success(), "the context's endpoints are not used");
    ensure!(stdout_text(&at(&["get", "context/a"])?) == "context/a\n1\n", "the value is missing");
    let named = at(&["--context=dead", "get", "context/a"])?;
    ensure!(
        named.status.code() == Some(1) && stderr_text(&named).contains(DEAD_URL),
        "wrong context: {named:?}"
    );

    // Flags and variables take precedence. Then the context's password is not sent to their endpoints.
    let elsewhere = at(&[&dead, "--command-timeout=1s", "get", "context/a"])?;
    ensure!(!elsewhere.status.success() && stderr_text(&elsewhere).contains(DEAD_URL), "{elsewhere:?}");
    let variable = with(&["--command-timeout=1s", "get", "context/a"], &[("ETCDCTL_ENDPOINTS", DEAD_URL)])?;
    ensure!(!variable.status.success() && stderr_text(&variable).contains(DEAD_URL), "{variable:?}");
    let mixed = at(&["--context=dead", &here, "--command-timeout=20s", "get", "context/a"])?;
    ensure!(
        stdout_text(&mixed) == "context/a\n1\n",
        "a flag does not take precedence over --context: {mixed:?}"
    );

    let unknown = at(&["--context=nope", "get", "context/a"])?;
    ensure!(
        unknown.status.code() == Some(128) && stderr_text(&unknown).contains("existing contexts: dead, here"),
        "{unknown:?}"
    );
    ensure!(at(&["context", "remove", "here"])?.status.success(), "it fails");
    let gone = at(&["context", "use", "here"])?;
    ensure!(gone.status.code() == Some(128), "a deleted context can be used: {gone:?}");
    let empty = at(&["context", "add", "nothing"])?;
    ensure!(empty.status.code() == Some(128), "an empty context can be created: {empty:?}");
    member.mark_passed()
}

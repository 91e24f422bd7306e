//! A command line with a slip is refused and changes nothing. Under the name `etcdctl`, most slips get a warning.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use ::tests::etcdctl::{kvorumctl_command, kvorumctl_path};
use anyhow::ensure;

use super::{TestMember, stderr_text, stdout_text};

/// Runs a shell script, in which `ctl` is kvorumctl with this member, and `v2` is the same for the v2 API.
pub(super) fn run_script(member: &TestMember, script: &str) -> anyhow::Result<Output> {
    let functions = r#"set -o pipefail; ctl() { "$0" "$@"; }; v2() { ETCDCTL_API=2 "$0" "$@"; }"#;
    let dir = tempfile::tempdir()?;
    let mut bash = Command::new("bash");
    bash.args(["-c", &format!("{functions}\n{script}")]).arg(kvorumctl_path()?).current_dir(dir.path());
    Ok(bash.env("HOME", dir.path()).env("ETCDCTL_ENDPOINTS", member.url()).output()?)
}

#[test]
fn slips_are_refused_and_change_nothing() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let setup = "set -e; for k in a m z; do ctl put $k 1; v2 set /$k 1; done; v2 mkdir /d; ctl role add r";
    ensure!(run_script(&member, setup)?.status.success());
    let state = || run_script(&member, "ctl get '' --prefix; ctl role get r; v2 -o json ls -r --sort /");
    let before = stdout_text(&state()?);
    for (script, advice) in [
        ("ctl del a z", "add --range"),
        ("ctl del a '' --range", "end of the range is empty"),
        ("ctl del '' --prefix", "all keys of the cluster"),
        ("ctl del '' --from-key", "all keys of the cluster"),
        ("ctl put a two words", "1 argument too many"),
        ("ctl get a m z", "1 argument too many"),
        ("ctl put a 2 --lease ''", "bad lease ID"),
        ("ctl defrag member2", "too many"),
        ("ctl role grant-permission r read a m z", "too many"),
        ("ctl lock '' true", "is empty"),
        ("ctl snapshot save --recipients '' file", "--recipients is empty"),
        (r"printf '\ndel a z\n\n\n' | ctl txn", "add --range"),
        (r"printf '\nput a two words\n\n\n' | ctl txn", "too many"),
        (r#"printf 'mod("a") = ""\n\nput a 2\n\n\n' | ctl txn"#, "invalid txn compare"),
        (r#"printf 'mod("a") > "0" && mod("m") = "0"\n\nput a 2\n\n\n' | ctl txn"#, "its own line"),
        (r"printf '\nput a 2\n\n\nput m 2\n\n' | ctl txn", "after the third part"),
        ("v2 set /a 2 --swap-with-value ''", "--swap-with-value is empty"),
        ("v2 set /a 2 --swap-with-index 0", "--swap-with-index is 0"),
        ("v2 rm /a --with-value=", "--with-value is empty"),
        ("v2 rm /a --with-index 0", "--with-index is 0"),
        ("v2 set /a two words", "too many"),
        ("v2 set /a 2 --ttl -1", "negative"),
        ("v2 rm /a /m", "too many"),
        ("v2 rmdir /d --ttl 60", "updatedir"),
    ] {
        let output = run_script(&member, script)?;
        ensure!(!output.status.success() && stderr_text(&output).contains(advice), "{script}: {output:?}");
    }
    assert_eq!(stdout_text(&state()?), before);
    let confirmed = run_script(&member, "ctl del a z --range; ctl del '' --prefix --range")?;
    assert_eq!(stdout_text(&confirmed), "2\n1\n");
    member.mark_passed()
}

#[test]
fn etcdctl_warns_of_slips_and_waits_before_it_deletes_a_range() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let etcdctl = |words: &[&str]| {
        anyhow::Ok(
            kvorumctl_command()?
                .arg0("etcdctl")
                .env("ETCDCTL_ENDPOINTS", member.url())
                .args(words)
                .output()?,
        )
    };
    let put = etcdctl(&["put", "m", "two", "words"])?;
    ensure!(put.status.success() && stderr_text(&put).starts_with("warning: 1 argument"), "{put:?}");
    let started = Instant::now();
    let del = etcdctl(&["del", "a", "z"])?;
    ensure!(started.elapsed() >= Duration::from_secs(2) && stdout_text(&del) == "1\n", "{del:?}");
    ensure!(
        stderr_text(&del).starts_with(r#"Warning: Keys between "a" and "z" will be deleted."#),
        "{del:?}"
    );
    member.mark_passed()
}

#[test]
fn v2_reads_do_not_ask_for_local_data() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let output = run_script(&member, "set -e; v2 set /a 1; v2 --debug get /a; v2 --debug ls -r /")?;
    let requests = stderr_text(&output);
    ensure!(
        output.status.success() && requests.contains("/v2/keys/a") && !requests.contains("quorum"),
        "{output:?}"
    );
    member.mark_passed()
}

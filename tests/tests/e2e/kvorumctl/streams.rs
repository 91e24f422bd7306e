//! Commands that take a file name also write to, or read from, `-` and pipes.

use anyhow::ensure;

use super::slips::run_script;
use super::{TestMember, stderr_text};

#[test]
fn snapshots_and_exports_pass_through_streams() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    member.client()?.put("key", "value")?;
    for (write, check) in [("snapshot save", "snapshot status"), ("export", "import --dry-run")] {
        for script in [
            "WRITE - > out",
            "WRITE - | cat > out",
            "WRITE /dev/stdout | cat > out",
            "ln -s /dev/stdout link; WRITE link > out; test -L link; rm link",
            "WRITE /dev/fd/3 3> out",
            "WRITE >(cat > out); wait $!",
            "mkfifo pipe; timeout 60 cat pipe > out & WRITE pipe; wait; test -p pipe; rm pipe",
        ] {
            let script = script.replace("WRITE", &format!("ctl {write}"));
            let script =
                format!("set -e; {script}; ctl {check} out; ctl {check} - < out; test \"$(ls -A)\" = out");
            let output = run_script(&member, &script)?;
            ensure!(output.status.success(), "{script}: {output:?}");
        }
    }
    for read in ["snapshot status -", "hashkv /dev/stdin", "snapshot restore - --data-dir new"] {
        let output = run_script(&member, &format!("ctl snapshot save - | ctl {read}"))?;
        ensure!(output.status.success(), "{read}: {output:?}");
    }
    member.mark_passed()
}

#[test]
fn snapshot_is_not_mixed_with_messages() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let script = "! ctl snapshot save - > out 2>&1 && grep 'would damage it' out && ctl snapshot save - > /dev/null 2>&1";
    let output = run_script(&member, script)?;
    ensure!(output.status.success(), "{output:?}");
    member.mark_passed()
}

#[test]
fn snapshot_that_is_cut_short_fails() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    // More than a pipe holds.
    member.client()?.put("key", &"x".repeat(1_000_000))?;
    for script in ["ctl snapshot save - | head -c 100 > out", "ctl snapshot save - > /dev/full"] {
        let output = run_script(&member, script)?;
        ensure!(
            output.status.code() == Some(5) && stderr_text(&output).contains("the output is incomplete"),
            "{script}: {output:?}"
        );
    }
    member.mark_passed()
}

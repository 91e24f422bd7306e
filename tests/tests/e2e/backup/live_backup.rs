//! `backup` beside a running member.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use ::tests::etcdctl::{kvorumctl, kvorumctl_path};
use ::tests::{Client, ServerBinary, StandaloneServer, http1, json};
use anyhow::{Context, ensure};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The value of `ETCDCTL_API` for each backup.
const APIS: [&str; 4] = ["2", "3", "2", "3"];

/// Writes, compacts and defragments, so that the files of the database keep being replaced.
fn write_compact_and_defragment(node: &StandaloneServer, is_done: &AtomicBool) -> anyhow::Result<()> {
    const ROUNDS_MAX: usize = 500;
    let client = Client::new(node.address())?;
    for _ in (0..ROUNDS_MAX).take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let revision = client.put("churn", &"x".repeat(64 << 10))?;
        json::call_v3(node.address(), "kv/compaction", &serde_json::json!({"revision": revision}))?;
        json::call_v3(node.address(), "maintenance/defragment", &serde_json::json!({}))?;
    }
    Ok(())
}

fn v2_request(node: &StandaloneServer, method: &str, body: Option<&str>) -> anyhow::Result<String> {
    let request = http1::encode_request(method, "/v2/keys/round", &[], body.map(str::as_bytes));
    Ok(http1::send_on_new_connection(node.address(), &request, TIMEOUT)?.body_text())
}

fn write_and_back_up_per_api(node: &StandaloneServer, dir: &Path) -> anyhow::Result<()> {
    for (round, api) in APIS.into_iter().enumerate() {
        Client::new(node.address())?.put("round", &round.to_string())?;
        v2_request(node, "PUT", Some(&format!("value={round}")))?;
        let mut backup = Command::new(kvorumctl_path()?);
        backup.env_clear().env("ETCDCTL_API", api).args(["backup", "--data-dir"]).arg(node.data_dir());
        let output = backup.arg("--backup-dir").arg(dir.join(round.to_string())).output()?;
        ensure!(output.status.success(), "{output:?}");
    }
    Ok(())
}

#[test]
fn backup_of_running_member_has_every_earlier_write() -> anyhow::Result<()> {
    let mut node = StandaloneServer::start(&ServerBinary::kvorum()?, &["--enable-v2=true"])?;
    let dir = node.data_dir().with_file_name("backups");
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let churning = scope.spawn(|| write_compact_and_defragment(&node, &is_done));
        let backed_up = write_and_back_up_per_api(&node, &dir);
        is_done.store(true, Ordering::Relaxed);
        churning.join().expect("it does not panic").and(backed_up)
    })?;
    // A restore must not miss later writes.
    let source = format!("--from-data-dir={}", node.data_dir().display());
    let target = format!("--data-dir={}", dir.join("restored").display());
    let refused = kvorumctl(&["snapshot", "restore", &source, &target]).err().context("no error")?;
    ensure!(refused.to_string().contains("in use"), "{refused}");
    for round in (0..APIS.len()).map(|round| round.to_string()) {
        node.kill()?;
        fs::remove_dir_all(node.data_dir())?;
        fs::rename(dir.join(&round), node.data_dir())?;
        node.restart()?;
        let found = (Client::new(node.address())?.get("round")?, v2_request(&node, "GET", None)?);
        let has_both =
            found.0.as_ref() == Some(&round) && found.1.contains(&format!("\"value\":\"{round}\""));
        ensure!(has_both, "backup {round}: {found:?}");
    }
    Ok(())
}

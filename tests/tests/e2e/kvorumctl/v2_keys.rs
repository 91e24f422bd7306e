//! What `keys stat`, `top --hot` and `export` say about v2's keys, and to whom.

use ::tests::http1;
use ::tests::v2::V2Client;
use anyhow::ensure;
use serde_json::{Value, json};

use super::{TIMEOUT, TestMember, stderr_text, stdout_text};

/// A request of a guest, which must succeed.
fn send(member: &TestMember, method: &str, path: &str, body: Option<&str>) -> anyhow::Result<String> {
    let request = http1::encode_request(method, &format!("/v2/{path}"), &[], body.map(str::as_bytes));
    let reply = http1::send_on_new_connection(member.member().address(), &request, TIMEOUT)?;
    ensure!(reply.status < 300, "{path}: {}", reply.body_text());
    Ok(reply.body_text())
}

/// The prefixes and the numbers of keys that `keys stat` shows for v2, and its notes.
fn v2_groups(member: &TestMember, flags: &str) -> anyhow::Result<(Value, String)> {
    let words = format!("keys stat -w json {flags}");
    let output = member.run_kvorumctl(&words.split_whitespace().collect::<Vec<_>>())?;
    let report: Value = serde_json::from_slice(&output.stdout)?;
    ensure!(report["all"]["keys"] == 0, "{report}");
    let groups = report["v2"]["groups"].as_array().into_iter().flatten();
    Ok((groups.map(|group| json!([group["prefix"], group["keys"]])).collect(), stderr_text(&output)))
}

#[test]
fn keys_stat_ranks_v2_directories_and_export_counts_them() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    ensure!(!stderr_text(&member.run_kvorumctl(&["export"])?).contains("v2"));
    ensure!(!stdout_text(&member.run_kvorumctl(&["keys", "stat"])?).contains("v2"));
    let mut client = V2Client::new(&[member.member().address()], TIMEOUT);
    // These are more than one step of a measurement, and more than the history keeps.
    let index = client.request("GET", "/", &[])?.index;
    for _ in 0..1100 {
        client.request("POST", "/_fleet/jobs", &[("value", "job")])?;
    }
    let changes = send(&member, "GET", &format!("stats/changes?afterIndex={index}"), None)?;
    ensure!(changes.contains(r#""changes":1100"#), "{changes}");
    for path in ["/app/a", "/app/m/1", "/app/z", "/top"] {
        client.request("PUT", path, &[("value", "12345")])?;
    }
    for (flags, expected) in [
        ("", json!([["/_fleet/", 1100], ["/app/", 3], ["/", 1]])),
        ("--depth 0", json!([["/", 1104]])),
        ("--depth 9 --limit 3", json!([["/_fleet/jobs/", 1100], ["/app/", 2], ["/app/m/", 1]])),
        ("--prefix /ap", json!([["/app/", 3]])),
        ("--prefix /top/", json!([])),
    ] {
        assert_eq!(v2_groups(&member, flags)?, (expected, String::new()), "{flags}");
    }
    let sizes: Value = serde_json::from_str(&send(&member, "GET", "stats/sizes?prefix=/app/", None)?)?;
    assert_eq!(
        sizes["all"],
        json!({"prefix": "/app/", "keys": 3, "directories": 1, "keyBytes": 26, "valueBytes": 15})
    );
    ensure!(stdout_text(&member.run_kvorumctl(&["keys", "stat"])?).contains("/_fleet/"));
    ensure!(stderr_text(&member.run_kvorumctl(&["export"])?).contains("0 keys and 1108 v2 nodes"));
    member.mark_passed()
}

#[test]
fn v2_statistics_name_only_what_the_caller_may_list() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    for (path, body) in [
        ("keys/open/_secret/a", "value=1"),
        ("keys/open/dir/a", "value=1"),
        ("keys/secret/a", "value=1"),
        ("auth/roles/guest", r#"{"role":"guest","permissions":{"kv":{"read":["/open/*"]}}}"#),
        ("auth/users/root", r#"{"user":"root","password":"pw"}"#),
        ("auth/enable", ""),
    ] {
        send(&member, "PUT", path, Some(body))?;
    }
    for (flags, expected, note) in [
        ("", json!([]), "a user who may read"),
        ("--prefix /open/../", json!([]), "a user who may read"),
        ("--v2-user root:wrong", json!([]), "a user who may read"),
        ("--prefix /open/_", json!([]), "a root of v2"),
        ("--prefix /open/ --user of-v3:pw", json!([["/open/dir/", 1]]), "a root of v2"),
        ("--prefix /open/_ --user root:pw", json!([["/open/_secret/", 1]]), ""),
        ("--v2-user root:pw", json!([["/open/", 2], ["/secret/", 1]]), ""),
    ] {
        let (groups, notes) = v2_groups(&member, flags)?;
        ensure!(groups == expected && notes.contains(note), "{flags}: {groups} {notes}");
    }
    let changes = send(&member, "GET", "stats/changes?prefix=/open/&afterIndex=0", None)?;
    ensure!(changes.contains("/open/dir/") && !changes.contains("secret"), "{changes}");
    member.mark_passed()
}

#[test]
fn top_shows_a_hidden_v2_queue_as_hot() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let endpoints = format!("--endpoints={}", member.url());
    let top = std::thread::spawn(move || {
        super::run_with_env(&[endpoints.as_str(), "top", "--hot", "--once", "-w", "json"], &[])
    });
    let mut client = V2Client::new(&[member.member().address()], TIMEOUT);
    while !top.is_finished() {
        client.request("POST", "/_fleet/jobs", &[("value", "job")])?;
    }
    let screen: Value = serde_json::from_slice(&top.join().expect("the thread does not panic")?.stdout)?;
    ensure!(screen["v2Hot"][0]["prefix"] == r#""/_fleet/jobs/""# && screen["hot"] == json!([]), "{screen}");
    member.mark_passed()
}

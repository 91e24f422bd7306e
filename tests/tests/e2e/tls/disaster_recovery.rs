//! Complete disaster recovery with TLS: three members with v2 and v3 data, leases and users, a snapshot, and later
//! writes. All are stopped and lose their data, which is restored from the snapshot, and up to a later revision.
//! If one member survives, `kvorum recover` brings the cluster back.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use ::tests::etcdctl::{self, kvorumctl};
use ::tests::operator_actions::KEEP_HISTORY;
use ::tests::{ServerBinary, StandaloneServer, until};
use anyhow::{Context, ensure};
use serde_json::Value;

use crate::tls::member::{TIMEOUT, run_curl, start_three_members, wait_healthy};
use crate::tls::pki::Pki;
use crate::tls::valid_certificates::standard_pki;

const ROOT: &str = "--user=root:secret";

/// Runs kvorumctl with the certificate `client` and these members.
fn run_kvorumctl(pki: &Pki, members: &[StandaloneServer], words: &[&str]) -> anyhow::Result<String> {
    let urls: Vec<String> = members.iter().map(StandaloneServer::https_url).collect();
    let flags = [
        format!("--endpoints={}", urls.join(",")),
        format!("--cacert={}", pki.path_arg("ca.pem")),
        format!("--cert={}", pki.path_arg("client.pem")),
        format!("--key={}", pki.path_arg("client-key.pem")),
        "--command-timeout=30s".to_owned(),
    ];
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    kvorumctl(&[&flags, words].concat())
}

fn v2_put(pki: &Pki, member: &StandaloneServer, key: &str, form: &str) -> anyhow::Result<()> {
    let url = format!("{}/v2/keys/{key}", member.https_url());
    let put = run_curl(pki, Some("client"), &["-uroot:secret", "-X", "PUT", &url, "-d", form])?;
    ensure!(put.body.contains("\"action\""), "{key}: {put:?}");
    Ok(())
}

pub(super) fn write_test_data(pki: &Pki, members: &[StandaloneServer]) -> anyhow::Result<()> {
    for number in 0..30 {
        run_kvorumctl(pki, members, &["put", &format!("key-{}", number % 10), &format!("value {number}")])?;
    }
    for number in 0..3 {
        let granted = run_kvorumctl(pki, members, &["lease", "grant", &(5000 + number).to_string()])?;
        let id = granted.split_whitespace().nth(1).context("an id")?;
        run_kvorumctl(pki, members, &["put", &format!("leased-{number}"), "x", "--lease", id])?;
    }
    run_kvorumctl(pki, members, &["del", "key-3"])?;
    for number in 0..20 {
        v2_put(pki, &members[number % 3], &format!("tree/{}/{number}", number % 4), "value=x&ttl=7200")?;
    }
    etcdctl::create_users(|words| run_kvorumctl(pki, members, words).map(drop))
}

/// Everything that a member shows, at the latest and at an old revision.
pub(super) fn dump_state(pki: &Pki, member: &StandaloneServer) -> anyhow::Result<String> {
    let at = std::slice::from_ref(member);
    let mut state = String::new();
    for words in [
        &["get", "", "--prefix", "-w", "jsonl"][..],
        &["get", "", "--prefix", "-w", "jsonl", "--rev=15"],
        &["lease", "list"],
        &["user", "list"],
        &["user", "get", "ana", "--detail"],
        &["role", "get", "reader"],
    ] {
        let shown = run_kvorumctl(pki, at, &[&[ROOT], words].concat())?;
        let mut lines: Vec<&str> = shown.lines().collect();
        if words[0] == "lease" {
            // Leases are listed by expiry, which changes when the member starts.
            lines.sort_unstable();
        }
        writeln!(state, "{words:?}\n{}", lines.join("\n"))?;
    }
    let tree = format!("{}/v2/keys/?recursive=true&sorted=true", member.https_url());
    let tree: Value = serde_json::from_str(&run_curl(pki, Some("client"), &["-uroot:secret", &tree])?.body)?;
    ensure!(tree["node"]["nodes"].is_array(), "{tree}");
    state.push_str(&strip_ttl(tree).to_string());
    Ok(state)
}

/// Removes the remaining TTL, which depends on the clock.
fn strip_ttl(mut tree: Value) -> Value {
    match &mut tree {
        Value::Object(fields) => {
            fields.remove("ttl");
            fields.values_mut().for_each(|field| *field = strip_ttl(field.take()));
        }
        Value::Array(nodes) => nodes.iter_mut().for_each(|node| *node = strip_ttl(node.take())),
        _ => {}
    }
    tree
}

fn current_revision(pki: &Pki, members: &[StandaloneServer]) -> anyhow::Result<i64> {
    let output: Value =
        serde_json::from_str(&run_kvorumctl(pki, members, &[ROOT, "get", "none", "-w", "json"])?)?;
    output["header"]["revision"].as_i64().context("a revision")
}

/// Stops all members, deletes their data, restores each with the arguments `words`, and starts them again.
fn wipe_and_restore(
    pki: &Pki,
    members: &mut [StandaloneServer],
    token: &str,
    words: &[&str],
) -> anyhow::Result<()> {
    for member in members.iter_mut().filter(|member| member.pid().is_some()) {
        member.terminate()?;
    }
    for member in &mut *members {
        fs::remove_dir_all(member.data_dir())?;
        let at = member.flags.iter().position(|flag| flag == "--initial-cluster").context("the list")?;
        kvorumctl(
            &[
                &["snapshot", "restore"],
                words,
                &[
                    &format!("--name={}", member.name),
                    &format!("--initial-cluster={}", member.flags[at + 1]),
                    &format!("--initial-cluster-token={token}"),
                    &format!("--initial-advertise-peer-urls=https://127.0.0.1:{}", member.peer_port),
                    &format!("--data-dir={}", member.data_dir().display()),
                ],
            ]
            .concat(),
        )?;
    }
    for member in &mut *members {
        member.spawn()?;
    }
    members.iter().try_for_each(|member| wait_healthy(pki, member))
}

fn ensure_members_have_state(pki: &Pki, members: &[StandaloneServer], expected: &str) -> anyhow::Result<()> {
    for member in members {
        let found = dump_state(pki, member)?;
        let difference = found.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
        ensure!(found == expected, "{}: {difference:?}", member.name);
        let at = std::slice::from_ref(member);
        ensure!(run_kvorumctl(pki, at, &["--user=ana:word", "get", "key-1"])?.starts_with("key-1\n"));
        for words in [&["get", "key-1"][..], &["--user=ana:word", "put", "key-1", "x"]] {
            ensure!(run_kvorumctl(pki, at, words).is_err(), "{words:?} is allowed");
        }
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn tls_cluster_is_restored_from_snapshot_and_archive() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let mut members =
        start_three_members(&ServerBinary::kvorum()?, &pki, &["--archive-dir=archive", "--bcrypt-cost=4"])?;
    write_test_data(&pki, &members)?;
    let saved_at = current_revision(&pki, &members)?;
    let saved = dump_state(&pki, &members[1])?;
    let file = pki.path_arg("backup.db");
    run_kvorumctl(&pki, &members[1..2], &[ROOT, "snapshot", "save", &file])?;

    for number in 0..10 {
        run_kvorumctl(&pki, &members, &[ROOT, "put", &format!("later-{number}"), "x"])?;
        v2_put(&pki, &members[0], &format!("later/{number}"), "value=x")?;
    }
    run_kvorumctl(&pki, &members, &[ROOT, "put", "last", "x"])?;
    let later_at = current_revision(&pki, &members)?;
    let later = dump_state(&pki, &members[2])?;
    for number in 0..5 {
        run_kvorumctl(&pki, &members, &[ROOT, "put", &format!("too-late-{number}"), "x"])?;
    }
    for member in &mut members {
        member.terminate()?;
    }
    // Keep the archive, because the members start new ones.
    let archive = members[0].dir().join("kept");
    fs::rename(members[0].dir().join("archive"), &archive)?;

    wipe_and_restore(&pki, &mut members, "first", &[&[file.as_str()], &KEEP_HISTORY[..]].concat())?;
    ensure_members_have_state(&pki, &members, &saved)?;
    ensure!(current_revision(&pki, &members)? == saved_at, "the revision is not that of the snapshot");

    restore_to_revision(&pki, &mut members, &archive, later_at)?;
    ensure_members_have_state(&pki, &members, &later)?;
    ensure!(current_revision(&pki, &members)? == later_at, "the revision is not the requested one");
    run_kvorumctl(&pki, &members, &[ROOT, "put", "last", "since"])?;

    // Watches at old revisions must fail, so that clients start again.
    let archive = format!("--archive-dir={}", archive.display());
    wipe_and_restore(&pki, &mut members, "third", &[&archive])?;
    for since in [saved_at, later_at, later_at + 100] {
        let watch = run_kvorumctl(&pki, &members, &[ROOT, "watch", "key-1", &format!("--rev={since}")]);
        let response = watch.err().context("a watch at an old revision continues")?.to_string();
        ensure!(response.contains("required revision has been compacted"), "{response}");
    }
    let all = run_kvorumctl(&pki, &members, &[ROOT, "get", "too-late", "--prefix", "--keys-only"])?;
    ensure!(all.matches("too-late-").count() == 5, "the last writes are not in the archive: {all}");
    Ok(())
}

/// Restores from the archive of a single member. A revision after its end is rejected.
fn restore_to_revision(
    pki: &Pki,
    members: &mut [StandaloneServer],
    archive: &Path,
    later: i64,
) -> anyhow::Result<()> {
    let archive = format!("--archive-dir={}", archive.display());
    let target = pki.path_arg("nothing");
    let far = format!("--to-revision={}", later + 1000);
    let refused = kvorumctl(&["snapshot", "restore", &archive, &far, "--data-dir", &target]);
    let refused = refused.err().context("a revision after the end is accepted")?.to_string();
    ensure!(refused.contains(&format!("the archive ends at revision {}", later + 5)), "{refused}");
    ensure!(!Path::new(&target).exists(), "files were left behind");
    let target = format!("--to-revision={later}");
    wipe_and_restore(pki, members, "second", &[[archive.as_str(), &target], KEEP_HISTORY].concat())
}

/// Sends a request of the JSON API with this token, which may be empty.
fn call_json(
    pki: &Pki,
    member: &StandaloneServer,
    path: &str,
    token: &str,
    body: &str,
) -> anyhow::Result<Value> {
    let (url, header) = (format!("{}/v3/{path}", member.https_url()), format!("Authorization: {token}"));
    Ok(serde_json::from_str(&run_curl(pki, Some("client"), &[&url, "-H", &header, "-d", body])?.body)?)
}

fn log_in(pki: &Pki, member: &StandaloneServer) -> anyhow::Result<String> {
    let reply = call_json(pki, member, "auth/authenticate", "", r#"{"name": "root", "password": "secret"}"#)?;
    Ok(reply["token"].as_str().with_context(|| format!("no token in {reply}"))?.to_owned())
}

/// The error of a read with this token, if there is one.
fn read_error(pki: &Pki, member: &StandaloneServer, token: &str) -> anyhow::Result<Option<String>> {
    let reply = call_json(pki, member, "kv/range", token, r#"{"key": "a2V5"}"#)?;
    Ok(reply["header"].is_null().then(|| reply.to_string()))
}

fn recover(member: &StandaloneServer, flags: &[&str], expected: &str) -> anyhow::Result<()> {
    let output = member.recover(flags)?;
    let is_done = output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected);
    ensure!(is_done, "{output:?}\n{}", member.log_tail());
    Ok(())
}

/// The first member misses a write and a new permission, and recovers. Then all three have its data again.
fn check_recovery_with_users(pki: &Pki, auth_token: &str, is_stopped: bool) -> anyhow::Result<()> {
    let flags = [
        "--auto-rejoin",
        "--peer-cert-allowed-cn=peer",
        "--bcrypt-cost=4",
        "--client-cert-auth=false",
        auth_token,
    ];
    let mut members = start_three_members(&ServerBinary::kvorum()?, pki, &flags)?;
    etcdctl::create_users(|words| run_kvorumctl(pki, &members, words).map(drop))?;
    run_kvorumctl(pki, &members[..1], &[ROOT, "put", "key-1", "kept"])?;
    let early = log_in(pki, &members[0])?;
    assert_eq!(read_error(pki, &members[0], &early)?, None);
    members[0].terminate()?;
    wait_healthy(pki, &members[1])?;
    run_kvorumctl(pki, &members[1..], &[ROOT, "put", "key-1", "lost"])?;
    run_kvorumctl(pki, &members[1..], &[ROOT, "user", "grant-role", "ana", "root"])?;
    let late = log_in(pki, &members[1])?;
    assert_eq!(read_error(pki, &members[1], &late)?, None);
    members[1..].iter_mut().try_for_each(|member| member.kill())?;

    if is_stopped {
        recover(&members[0], &["--lost=b,c", "--yes"], "It checks the other members when it starts")?;
        members[0].spawn()?;
    } else {
        members[0].spawn()?;
        let status = format!("https://127.0.0.1:{}/kvorum/status", members[0].peer_port);
        let runs =
            || run_curl(pki, Some("peer"), &[&status]).ok().filter(|reply| reply.body.contains("running"));
        until(TIMEOUT, runs).context("the member does not start")?;
        recover(&members[0], &["--lost=b,c", "--yes"], "The cluster is recovered")?;
    }
    wait_healthy(pki, &members[0])?;
    for member in &mut members[1..] {
        member.spawn()?;
        member.wait_log_text(&["Run `kvorum recover --rejoin`"])?;
        recover(member, &["--rejoin"], "fenced-ID")?;
    }
    for member in &members {
        wait_healthy(pki, member)?;
        let at = std::slice::from_ref(member);
        let value = until(TIMEOUT, || run_kvorumctl(pki, at, &["--user=ana:word", "get", "key-1"]).ok());
        assert_eq!(value.as_deref(), Some("key-1\nkept\n"));
        ensure!(run_kvorumctl(pki, at, &["--user=ana:word", "put", "key-1", "x"]).is_err(), "ana is root");
        for token in [&early, &late] {
            let is_final =
                |error: &Option<String>| error.as_ref().is_none_or(|error| !error.contains("still fetching"));
            let error = until(TIMEOUT, || read_error(pki, member, token).ok().filter(is_final));
            let error = error.context("no answer")?.context("an old token is accepted")?;
            ensure!(error.contains("invalid auth token") || error.contains("auth store is old"), "{error}");
        }
        assert_eq!(read_error(pki, member, &log_in(pki, member)?)?, None);
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn running_tls_member_recovers_and_refuses_old_simple_tokens() -> anyhow::Result<()> {
    check_recovery_with_users(&standard_pki()?, "--auth-token=simple", false)
}

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn stopped_tls_member_recovers_and_refuses_old_signed_tokens() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    fs::write(pki.path("jwt.key"), "0123456789abcdef".repeat(8))?;
    let flag = format!("--auth-token=jwt,priv-key={},sign-method=HS256,ttl=1h", pki.path_arg("jwt.key"));
    check_recovery_with_users(&pki, &flag, true)
}

//! A member whose files are deleted stops taking part, and still gives the snapshot that may be the last copy.
//! It exits when its cluster has removed it.

use std::fs;
use std::process::Command;

use ::tests::cluster::{BackgroundWriter, Member};
use ::tests::http1::{Reply, encode_request, send_on_new_connection};
use ::tests::operator_actions::{
    add_member, etcdctl_with_retry, remove_member, restore_snapshot, save_snapshot,
};
use ::tests::v2::V2Client;
use ::tests::{Cluster, etcdctl, files, grpc, until};
use anyhow::{Context as _, ensure};

use super::{TIMEOUT, config};

fn get(member: &Member, target: &str) -> anyhow::Result<Reply> {
    Ok(send_on_new_connection(member.address(), &encode_request("GET", target, &[], None), TIMEOUT)?)
}

/// Runs a command in the directory that contains the data directory, whose name is `$1`.
fn shell(member: &Member, command: &str) -> anyhow::Result<()> {
    let mut shell = Command::new("sh");
    ensure!(
        shell
            .args(["-ec", command, "sh"])
            .arg(member.data_dir())
            .current_dir(member.dir())
            .status()?
            .success()
    );
    Ok(())
}

/// Deletes the data directory at one moment, so that the member creates no file meanwhile.
fn delete(member: &Member) -> anyhow::Result<()> {
    member.pause()?;
    fs::remove_dir_all(member.data_dir())?;
    member.resume()
}

fn expect_only_alive(member: &Member) -> anyhow::Result<()> {
    let says_why = |reply: &Reply| reply.status == 503 && reply.body_text().contains("deleted or replaced");
    until(TIMEOUT, || get(member, "/health").ok().filter(says_why)).context("it has not noticed")?;
    for target in ["/readyz", "/v2/keys/", "/v2/keys/a?wait=true"] {
        ensure!(says_why(&get(member, target)?), "{target}");
    }
    for target in ["/livez", "/health?serializable=true", "/metrics"] {
        assert_eq!(get(member, target)?.status, 200, "{target}");
    }
    ensure!(member.client()?.put("late", "write").is_err());
    Ok(())
}

/// Waits for this next step. Only one of them may speak of the last copy, in any response.
fn expect_step(member: &Member, step: &str) -> anyhow::Result<()> {
    let field = format!(r#""next_step":"{step}""#);
    until(TIMEOUT, || get(member, "/health").ok().filter(|reply| reply.body_text().contains(&field)))
        .context(field.clone())?;
    let errors = [get(member, "/health")?.body_text(), get(member, "/v2/keys/")?.body_text()];
    ensure!(errors.iter().all(|text| text.contains("last copy") == (step == "save-snapshot")), "{errors:?}");
    Ok(())
}

/// Logs in as root over gRPC. Returns the error, if there is one.
fn login_error(member: &Member, requires_leader: bool) -> anyhow::Result<Option<String>> {
    let method = grpc::method_by_name("Auth/Authenticate").context("the method")?;
    let message = grpc::encode(method.input(), r#"{"name":"root","password":"secret"}"#)?;
    let metadata = [("hasleader".to_owned(), requires_leader.to_string())];
    let reply = grpc::call(member.address(), &grpc::method_path(&method), &metadata, &message, TIMEOUT)?;
    let mut fields = reply.headers.into_iter().chain(reply.trailers);
    Ok(fields.find(|(name, text)| name == "grpc-message" && !text.is_empty()).map(|(_, text)| text))
}

fn restore_and_start(cluster: &mut Cluster, file: &std::path::Path) -> anyhow::Result<()> {
    cluster.member_mut(0).terminate()?;
    cluster.member_mut(0).setup.environment.clear();
    restore_snapshot(cluster, 0, file, "restored")?;
    cluster.restart(0)
}

#[test]
fn each_kind_of_loss_is_noticed_and_leaves_a_snapshot() -> anyhow::Result<()> {
    for command in [
        "rm -r $1/*",
        "mv $1 aside",
        "mv $1 aside; cp -a aside $1",
        "rm -r wal",
        "rm wal/*",
        "rm wal/*.seg",
        "rm $1/member/db/*.sst",
        "rm $1/member/db/*",
        "mv $1/member/db aside; cp -a aside $1/member/db",
    ] {
        let mut cluster = Cluster::start(&config(1)?.with_flags(&["--wal-dir=wal"]))?;
        let member = cluster.member(0);
        let revision = member.client()?.put("key", "value")?;
        member.pause()?;
        shell(member, command)?;
        member.resume()?;
        if command.contains("*.sst") {
            // A compaction may rewrite the tables from its open files, after which none is missing.
            let delete_rewritten = || {
                shell(member, "rm -f $1/member/db/*.sst").ok()?;
                get(member, "/health").ok().filter(|reply| reply.status == 503)
            };
            until(TIMEOUT, delete_rewritten).context("it has not noticed the deleted tables")?;
        }
        expect_only_alive(member).context(command)?;
        let (file, dir) = (save_snapshot(&cluster, 0)?, member.data_dir());
        let status = etcdctl::kvorumctl(&["snapshot", "status", "-w", "json", &file.to_string_lossy()])?;
        ensure!(status.contains(&format!("\"revision\":{revision}")), "{command}: {status}");
        if command.ends_with("cp -a aside $1") {
            files::ensure_unchanged(&dir, || cluster.member_mut(0).terminate())?;
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn snapshot_has_every_write_when_a_flush_fails_first() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(1)?.with_flags(&["--database-memory=16MiB"]))?;
    cluster
        .member_mut(0)
        .setup
        .environment
        .push(("KVORUM_FAULT".to_owned(), "ignore-lost-directory".to_owned()));
    cluster.start_all()?;
    let (member, large) = (cluster.member(0), "v".repeat(100_000));
    let (client, mut v2) = (member.client()?, V2Client::new(&[member.address()], TIMEOUT));
    assert_eq!(v2.request("PUT", "/node", &[("value", "kept")])?.status, 201);
    let writer = BackgroundWriter::start(member.address(), "small/", TIMEOUT)?;
    let put = |number: &i64| client.put(&format!("large/{number}"), &large).is_ok();
    ensure!((0..60).all(|number| put(&number)));
    delete(member)?;
    let acknowledged = (60..1000).find(|number| !put(number)).context("no write fails")?;
    expect_only_alive(member)?;
    member.wait_log_line(&["the member has failed", "No such file"])?;
    let (report, file) = (writer.finish()?, save_snapshot(&cluster, 0)?);
    restore_and_start(&mut cluster, &file)?;
    let client = cluster.member(0).client()?;
    report.check_no_lost_writes(&client)?;
    for number in 0..acknowledged {
        ensure!(client.get(&format!("large/{number}"))?.as_ref() == Some(&large), "{number} is lost");
    }
    assert_eq!(v2.request_with_retry("GET", "/node", &[])?.node("value"), "kept");
    cluster.mark_passed()
}

#[test]
fn only_root_gets_the_last_snapshot() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1)?.with_flags(&["--bcrypt-cost=4"]))?;
    cluster.etcdctl(&[0], &["put", "key-1", "kept"])?;
    etcdctl::create_users(|words| cluster.etcdctl(&[0], words).map(drop))?;
    delete(cluster.member(0))?;
    expect_only_alive(cluster.member(0))?;
    let file = cluster.dir().join("last.db");
    for user in ["--user=", "--user=root:wrong", "--user=ana:word", "--user=root:secret"] {
        let saved = cluster.etcdctl(&[0], &[user, "snapshot", "save", &file.to_string_lossy()]);
        ensure!(saved.is_ok() == user.ends_with("secret"), "{user}: {saved:?}");
    }
    restore_and_start(&mut cluster, &file)?;
    ensure!(cluster.etcdctl(&[0], &["--user=ana:word", "get", "key-1"])?.contains("kept"));
    cluster.mark_passed()
}

#[test]
fn leader_without_its_directory_is_replaced_and_counts_for_no_quorum() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3)?)?;
    let lost = cluster.wait_leader()?;
    let others = cluster.other_members(lost);
    // These files hold no data.
    shell(cluster.member(others[0]), "rm $1/member/lock $1/member/wal/not-for-etcd.wal $1/member/db/LOG")?;
    let writer = BackgroundWriter::start(cluster.member(others[0]).address(), "key/", TIMEOUT)?;
    delete(cluster.member(lost))?;
    expect_only_alive(cluster.member(lost))?;
    cluster.wait_leader_among(&others)?;
    writer.wait_more_writes(20)?;
    writer.finish()?.check_no_lost_writes(&cluster.member(others[1]).client()?)?;
    (0..6).try_for_each(|_| cluster.etcdctl(&[lost, others[0]], &["put", "key", "value"]).map(drop))?;
    let endpoint = format!("--endpoints={}", cluster.member(others[0]).address());
    let status = etcdctl::kvorumctl_command()?.args([&endpoint, "status"]).output()?;
    ensure!(String::from_utf8_lossy(&status.stdout).contains("deleted or replaced"), "{status:?}");
    expect_step(cluster.member(lost), "replace-member")?;
    let doctor = etcdctl::kvorumctl_command()?.args([&endpoint, "doctor"]).output()?;
    let report = String::from_utf8_lossy(&doctor.stdout);
    ensure!(report.contains("is the leader") && report.contains("1 down; 0 more can fail"), "{doctor:?}");
    cluster.member_mut(others[1]).kill()?;
    cluster.member(others[0]).wait_no_leader()?;
    cluster.mark_passed()
}

#[test]
fn member_stays_while_the_others_are_silent_and_exits_after_its_removal() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(3)?)?;
    cluster.member(2).client()?.put("key", "kept")?;
    let id = cluster.member(2).client()?.member_id()?;
    delete(cluster.member(2))?;
    expect_step(cluster.member(2), "replace-member")?;
    cluster.kill_members(&[0, 1])?;
    expect_step(cluster.member(2), "save-snapshot")?;
    cluster.start_members(&[0, 1])?;
    expect_step(cluster.member(2), "replace-member")?;

    remove_member(&cluster, &[0, 1], id)?;
    ensure!(cluster.member_mut(2).wait_exit()?.success());
    ensure!(!cluster.member(2).data_dir().exists(), "it has created files");
    let peer_urls = format!("--peer-urls={}", cluster.member(2).setup.peer_url());
    etcdctl_with_retry(&cluster, &[0, 1], &["member", "add", "m3", &peer_urls])?;
    cluster.restart(2)?;
    assert_eq!(cluster.member(2).client()?.get("key")?.as_deref(), Some("kept"));
    cluster.mark_passed()
}

#[test]
fn removed_member_stays_if_its_flags_list_only_itself() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1)?.with_flags(&["--strict-reconfig-check=false"]))?;
    add_member(&mut cluster, &[0])?;
    add_member(&mut cluster, &[0])?;
    let id = cluster.member(0).client()?.member_id()?;
    delete(cluster.member(0))?;
    expect_step(cluster.member(0), "replace-member")?;
    cluster.wait_leader_among(&[1, 2])?;
    remove_member(&cluster, &[1, 2], id)?;
    expect_step(cluster.member(0), "correct-flags")?;
    cluster.mark_passed()
}

#[test]
fn logins_go_to_the_others_unless_the_member_may_have_the_last_copy() -> anyhow::Result<()> {
    // etcd's client repeats any call at another member after this error.
    const NOT_SENT: Option<&str> = Some("there is no connection available");
    let mut cluster = Cluster::start(&config(3)?.with_flags(&["--bcrypt-cost=4"]))?;
    etcdctl::create_users(|words| cluster.etcdctl(&[2], words).map(drop))?;
    delete(cluster.member(2))?;
    expect_step(cluster.member(2), "replace-member")?;
    for requires_leader in [false, true] {
        assert_eq!(login_error(cluster.member(2), requires_leader)?.as_deref(), NOT_SENT);
    }
    let (endpoint, file) =
        (format!("--endpoints={}", cluster.member(2).address()), cluster.dir().join("copy.db"));
    let save = [&endpoint, "--user=root:secret", "snapshot", "save", &file.to_string_lossy()];
    let refused = etcdctl::kvorumctl(&save).err().context("an old snapshot is saved")?.to_string();
    ensure!(refused.contains("its data directory is gone") && refused.contains("--allow-stale"), "{refused}");
    etcdctl::kvorumctl(&[&save[..], &["--allow-stale"]].concat())?;

    for number in [0, 2] {
        let endpoint = format!("--endpoints={}", cluster.member(number).address());
        let doctor =
            etcdctl::kvorumctl_command()?.args([&endpoint, "--user=root:secret", "doctor"]).output()?;
        let report = String::from_utf8_lossy(&doctor.stdout);
        ensure!(report.contains("is the leader") && !report.contains("auth token"), "{doctor:?}");
    }

    // A restored cluster has another history, and serves.
    cluster.kill_members(&[0, 1])?;
    for number in [0, 1] {
        fs::remove_dir_all(cluster.member(number).data_dir())?;
        restore_snapshot(&cluster, number, &file, "tests")?;
    }
    expect_step(cluster.member(2), "save-snapshot")?;
    let wait_login = |member: &Member, error: Option<&str>| {
        until(TIMEOUT, || login_error(member, false).ok().filter(|found| found.as_deref() == error))
            .with_context(|| format!("no login ends with {error:?}"))
    };
    wait_login(cluster.member(2), None)?;
    cluster.start_members(&[0, 1])?;
    wait_login(cluster.member(2), NOT_SENT)?;
    expect_step(cluster.member(2), "save-snapshot")?;
    etcdctl::kvorumctl(&[&endpoint, "--user=root:secret", "endpoint", "status"])?;

    delete(cluster.member(0))?;
    delete(cluster.member(1))?;
    wait_login(cluster.member(2), None)?;
    assert_eq!(login_error(cluster.member(2), true)?.as_deref(), NOT_SENT);
    cluster.mark_passed()
}

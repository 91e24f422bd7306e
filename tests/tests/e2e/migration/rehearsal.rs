//! `kvorum rehearse` beside real etcd members. `tls::rehearsal` has certificates and users.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::files::copy_dir;
use ::tests::rehearsal::{self, RehearsalServer, run_and_check_report};
use ::tests::{Cluster, EtcdRelease, ServerBinary, etcdctl, free_port, http1, operator_actions, until};
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use testbed::disk::TmpfsDisk;

use super::{TIMEOUT, replace_bytes};
use crate::support::file_checksums;

const NEWEST: EtcdRelease = EtcdRelease::V3_5;
const READY: &str = "Verdict: READY";
const LIKE_ETCD: &str = "like etcd's HashKV";
const ETCD_SEGMENT_BYTES: u64 = 64_000_000;

/// No election on a busy machine, which would add to etcd's log.
fn etcd_cluster_config(release: EtcdRelease, size: usize) -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::etcd_release(release)?, size).with_timing(100, 3000))
}

/// A running etcd cluster at revision 5.
fn start_etcd(settings: &ClusterConfig) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(settings)?;
    let client = cluster.member(0).client()?;
    client.put("key", "old")?;
    client.put("gone", "soon")?;
    client.put("key", "new")?;
    client.delete("gone")?;
    Ok(cluster)
}

/// Its name needs quotes in a shell.
fn scratch_dir(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("it's $HOME; *")
}

fn rehearse_command(cluster: &Cluster, number: usize) -> anyhow::Result<Command> {
    rehearsal::rehearsal_command_for_etcd(cluster.member(number).pid(), &scratch_dir(cluster))
}

fn list_dir(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn rehearsal_leaves_etcd_unchanged_and_its_private_copy_starts() -> anyhow::Result<()> {
    for release in EtcdRelease::ALL {
        let cluster = start_etcd(&etcd_cluster_config(release, 3)?)?;
        let (member, client) = (cluster.member(1), cluster.member(1).client()?);
        client.put_with_lease("leased", client.grant_lease(600)?)?;
        let (revision, hash) = cluster.wait_equal_hashes(&[0, 1, 2])?;
        // etcd may apply an entry while it still writes it to its log. A linearizable read is answered only after that.
        ensure!(client.get("leased")?.is_some());
        // etcd allocates the next segment of its log in the background, while it already serves.
        let next_segment = member.data_dir().join("member/wal/0.tmp");
        until(TIMEOUT, || next_segment.metadata().ok().filter(|file| file.len() == ETCD_SEGMENT_BYTES))
            .context("etcd has not allocated its next segment")?;
        // etcd itself commits to its database before it sends a snapshot.
        let files = || {
            let mut files = file_checksums(&member.data_dir())?;
            files.remove(Path::new("member/snap/db")).map(|_| files).context("no database")
        };
        let (index, before) = (client.status()?.raft_index, files()?);

        let converted =
            format!("2 keys; the converted history has the hash {hash} at revision {revision}, {LIKE_ETCD}");
        let passed = ["placement", "file system", "access", "space", "alarms", "peers", "quota"]
            .map(|check| format!("ok {check}"));
        let mut expected = vec![
            &converted,
            "on m1, m2, m3",
            "Clients will wait about",
            "Not checked: v2 data and etcd's log",
            READY,
        ];
        expected.extend(passed.iter().map(String::as_str));
        let report = run_and_check_report(&mut rehearse_command(&cluster, 1)?, 0, &expected)?;
        ensure!(client.status()?.raft_index == index, "something has entered etcd's log");
        let after = files()?;
        ensure!(after == before, "etcd's files have changed from {before:?} to {after:?}");
        let [dir] = &list_dir(&scratch_dir(&cluster))?[..] else { panic!("not one directory") };
        ensure!(dir.metadata()?.permissions().mode() & 0o777 == 0o700);
        ensure!(list_dir(dir)? == [dir.join("data")], "{:?}", list_dir(dir));

        let stray = cluster.dir().join("backups");
        let trial = RehearsalServer::start(&report, &[("ETCD_SNAPSHOT_DIR", &stray.display().to_string())])?;
        ensure!(trial.run_read_command("")?.split_whitespace().eq(["key", "leased"]));
        ensure!(etcdctl::run(trial.url()?, &["get", "key", "--rev=2"])? == "key\nold\n");
        etcdctl::run(trial.url()?, &["put", "key", "only in the copy"])?;
        ensure!(etcdctl::run(trial.url()?, &["member", "list"])?.lines().count() == 1);
        ensure!(client.get("key")?.as_deref() == Some("new") && !stray.exists());
        trial.stop_and_delete()?;
        ensure!(list_dir(&scratch_dir(&cluster))?.is_empty());
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn rehearsal_reports_wrong_directory_or_peer_url() -> anyhow::Result<()> {
    let mut cluster = start_etcd(&etcd_cluster_config(NEWEST, 3)?)?;
    let old = cluster.dir().join("old");
    cluster.member_mut(2).kill()?;
    copy_dir(&cluster.member(2).data_dir(), &old)?;
    cluster.member_mut(2).setup.peer_port = free_port()?;
    cluster.member_mut(2).setup.advertised_port = cluster.member(2).setup.peer_port;
    cluster.restart(2)?;
    cluster.member(2).client()?.put("later", "write")?;
    run_and_check_report(
        &mut rehearse_command(&cluster, 2)?,
        1,
        &["it is that of m3", "the others must reach m3 at its stored peer URL"],
    )?;
    for (data_dir, reason) in [(old, "ends at entry"), (cluster.member(0).data_dir(), "belongs to member")] {
        let mut command = rehearse_command(&cluster, 2)?;
        run_and_check_report(
            command.arg("--data-dir").arg(data_dir),
            1,
            &["the running etcd does not use it", reason],
        )?;
    }
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn one_member_with_a_later_version_fails_the_rehearsal_on_every_machine() -> anyhow::Result<()> {
    let mut cluster = start_etcd(&ClusterConfig::new(&ServerBinary::etcd_release(NEWEST)?, 3))?;
    // The cluster's directory may be mounted with `noexec`.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let later = ServerBinary { path: dir.path().join("etcd"), ..ServerBinary::etcd_release(NEWEST)? };
    fs::copy(NEWEST.program("etcd")?, &later.path)?;
    let version = NEWEST.installed_version()?;
    replace_bytes(&later.path, &version, &version.replacen(NEWEST.version(), "3.8", 1))?;
    cluster.member_mut(2).terminate()?;
    cluster.member_mut(2).set_program(&later);
    cluster.restart(2)?;
    for number in [0, 2] {
        run_and_check_report(
            &mut rehearse_command(&cluster, number)?,
            1,
            &["FAILED version m3: Kvorum reads", "this is etcd 3.8", "NOT READY"],
        )?;
    }
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn rehearsal_detects_a_wrong_conversion() -> anyhow::Result<()> {
    let cluster = start_etcd(&etcd_cluster_config(NEWEST, 1)?)?;
    let mut command = rehearse_command(&cluster, 0)?;
    command.env("KVORUM_FAULT", "wrong-value-converted");
    run_and_check_report(
        &mut command,
        1,
        &["FAILED conversion the converted data has the hash", "ok members", "NOT READY"],
    )?;
    ensure!(list_dir(&scratch_dir(&cluster))?.is_empty(), "a wrong copy is kept");
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn rehearsal_hash_matches_etcd_in_every_compaction_state() -> anyhow::Result<()> {
    for release in EtcdRelease::ALL {
        let cluster = start_etcd(&etcd_cluster_config(release, 1)?)?;
        // Compacted before the end, at the end, at a deletion, and without any key before and after it.
        for step in [
            "compact 3",
            "compact 5",
            "put more 1",
            "compact 6",
            "del --from-key a",
            "compact 7",
            "put last 1",
        ] {
            let mut words: Vec<&str> = step.split(' ').collect();
            words.extend(step.starts_with("compact").then_some("--physical"));
            cluster.etcdctl(&[0], &words)?;
            run_and_check_report(&mut rehearse_command(&cluster, 0)?, 0, &[LIKE_ETCD, READY])
                .context(step)?;
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn rehearsal_passes_during_writes_and_compactions() -> anyhow::Result<()> {
    for release in EtcdRelease::ALL {
        let cluster = start_etcd(&etcd_cluster_config(release, 3)?)?;
        let stop = AtomicBool::new(false);
        let write = || {
            let (client, mut previous) = (cluster.member(0).client()?, 1);
            while !stop.load(Ordering::Relaxed) {
                let mut revision = 0;
                for number in 0..50 {
                    revision = client.put(&format!("load-{}", number % 7), "value")?;
                    client.delete(&format!("load-{}", number % 3))?;
                }
                // As kube-apiserver does: up to the revision of its previous round.
                cluster
                    .etcdctl(&[0], &["compact", &std::mem::replace(&mut previous, revision).to_string()])?;
            }
            anyhow::Ok(())
        };
        thread::scope(|scope| {
            let writer = scope.spawn(write);
            let done = (0..6).try_for_each(|round| {
                run_and_check_report(&mut rehearse_command(&cluster, round % 3)?, 0, &["on m1, m2, m3"])
                    .map(drop)
            });
            stop.store(true, Ordering::Relaxed);
            writer.join().expect("no panic").and(done)
        })?;
        cluster.mark_passed()?;
    }
    Ok(())
}

/// A cluster whose members are restored by etcd's tool, each from its own snapshot.
fn restore_cluster(snapshots: &[&str], more: &[&str]) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::new_unstarted(&etcd_cluster_config(NEWEST, snapshots.len())?)?;
    for (number, snapshot) in snapshots.iter().enumerate() {
        let member = cluster.member(number);
        let output = Command::new(NEWEST.program("etcdutl")?)
            .args(["snapshot", "restore", snapshot, "--name", &member.setup.name, "--data-dir"])
            .arg(member.data_dir())
            .args(["--initial-cluster", &member.setup.initial_cluster])
            .args(["--initial-advertise-peer-urls", &member.setup.peer_url()])
            .args(more)
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn save_snapshot(cluster: &Cluster, name: &str) -> anyhow::Result<String> {
    let path = cluster.dir().join(name).display().to_string();
    cluster.etcdctl(&[0], &["snapshot", "save", &path]).map(|_| path)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn bumped_revision_passes_the_rehearsal() -> anyhow::Result<()> {
    let source = start_etcd(&etcd_cluster_config(NEWEST, 1)?)?;
    let cluster =
        restore_cluster(&[&save_snapshot(&source, "saved")?], &["--bump-revision=1000", "--mark-compacted"])?;
    run_and_check_report(&mut rehearse_command(&cluster, 0)?, 0, &["at revision 1005", READY])?;
    cluster.member(0).client()?.put("later", "write")?;
    run_and_check_report(&mut rehearse_command(&cluster, 0)?, 0, &["at revision 1006", READY])?;
    source.mark_passed().and(cluster.mark_passed())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn diverged_member_is_reported_on_every_machine() -> anyhow::Result<()> {
    let source = start_etcd(&etcd_cluster_config(NEWEST, 1)?)?;
    let older = save_snapshot(&source, "older")?;
    source.member(0).client()?.put("lost", "by one")?;
    let newer = save_snapshot(&source, "newer")?;
    let cluster = restore_cluster(&[&newer, &older, &newer], &[])?;
    // All have the same hash at the older revision.
    for number in [0, 1] {
        run_and_check_report(
            &mut rehearse_command(&cluster, number)?,
            1,
            &["FAILED members m2 has the revision 5", "NOT READY"],
        )?;
    }
    // Now the member has a revision that the others have with other content.
    cluster.member(0).client()?.put("key", "newest")?;
    run_and_check_report(
        &mut rehearse_command(&cluster, 1)?,
        1,
        &["FAILED members m1 has the hash", "FAILED members m3 has the hash"],
    )?;
    source.mark_passed().and(cluster.mark_passed())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn rehearsal_reports_learners_stopped_members_and_alarms() -> anyhow::Result<()> {
    for release in EtcdRelease::ALL {
        let mut cluster = start_etcd(&ClusterConfig::new(&ServerBinary::etcd_release(release)?, 3))?;
        let learner = operator_actions::register_member(&mut cluster, &[0], &["--learner"])?;
        cluster.spawn_member(learner)?;
        let has_started = || {
            cluster.member(0).client().ok()?.members().ok()?.into_iter().find(|member| member.name == "m4")
        };
        until(TIMEOUT, has_started).context("the learner does not start")?;
        until(TIMEOUT, || {
            cluster.member(learner).client().ok()?.status().ok().filter(|status| status.is_learner)
        })
        .context("no learner")?;
        run_and_check_report(
            &mut rehearse_command(&cluster, 0)?,
            0,
            &["warning members m4 was not compared: it is a learner", READY],
        )?;
        run_and_check_report(
            &mut rehearse_command(&cluster, learner)?,
            2,
            &["add --endpoint with the client URL of a voter"],
        )?;
        run_and_check_report(
            rehearse_command(&cluster, learner)?.args(["--endpoint", &cluster.member(0).setup.client_url()]),
            0,
            &[READY],
        )?;

        cluster.member_mut(2).kill()?;
        cluster.wait_leader_among(&[0, 1])?;
        run_and_check_report(
            &mut rehearse_command(&cluster, 0)?,
            2,
            &["UNCHECKED members m3 was not compared", "on m1, m2", LIKE_ETCD, "INCOMPLETE"],
        )?;

        let id = cluster.member(1).client()?.member_id()?;
        let body = format!(r#"{{"action":"ACTIVATE","memberID":"{id}","alarm":"NOSPACE"}}"#);
        let request =
            ::tests::http1::encode_request("POST", "/v3/maintenance/alarm", &[], Some(body.as_bytes()));
        ensure!(
            ::tests::http1::send_on_new_connection(cluster.member(0).address(), &request, TIMEOUT)?.status
                == 200
        );
        run_and_check_report(
            &mut rehearse_command(&cluster, 0)?,
            1,
            &["FAILED alarms NOSPACE for m2", "failed: alarms."],
        )?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn rehearsal_reports_local_obstacles_to_the_swap() -> anyhow::Result<()> {
    let mut cluster = start_etcd(&etcd_cluster_config(NEWEST, 1)?)?;
    cluster.member(0).client()?.put(
        "large",
        &(0..50_000).map(|_| format!("{:x}", rand::random::<u32>())).collect::<Vec<_>>().concat(),
    )?;
    for (flag, status, expected) in [
        ("--no-such-flag", 1, &["FAILED flags Kvorum would not start: flag provided but not defined"][..]),
        ("--experimental-enable-v2v3=/v2", 1, &["--experimental-enable-v2v3 is not supported", LIKE_ETCD]),
        ("--auth-token=jwt,priv-key=missing.pem,sign-method=RS256", 1, &["cannot read missing.pem"]),
        ("--quota-backend-bytes=100000", 1, &["FAILED quota"]),
        ("--wal-dir=elsewhere", 1, &["FAILED placement"]),
        ("--data-dir=elsewhere", 2, &["UNCHECKED placement etcd's data is not in", LIKE_ETCD, "INCOMPLETE"]),
        ("--scratch-dir=data/member", 2, &["it is in etcd's directory"]),
        ("--name=other", 0, &["warning flags no member is named \"other\""]),
    ] {
        run_and_check_report(rehearse_command(&cluster, 0)?.arg(flag), status, expected).context(flag)?;
    }
    ensure!(!cluster.member(0).dir().join("elsewhere").exists());
    let mut command = rehearse_command(&cluster, 0)?;
    command.current_dir(cluster.member(0).dir());
    cluster.member_mut(0).kill()?;
    run_and_check_report(&mut command, 2, &["cannot connect to etcd"])?;
    cluster.member_mut(0).set_program(&ServerBinary::kvorum()?);
    cluster.restart(0)?;
    run_and_check_report(&mut command, 2, &["the endpoint is Kvorum already"])?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn rehearsal_accepts_env_config_file_unix_and_wildcard_listeners() -> anyhow::Result<()> {
    let all = format!("http://0.0.0.0:{}", free_port()?);
    let mut cluster = Cluster::new_unstarted(&etcd_cluster_config(NEWEST, 1)?)?;
    let setup = &mut cluster.member_mut(0).setup;
    setup.flags.push(format!("--listen-client-urls={},{all},unix://etcd.sock:0", setup.client_url()));
    cluster.start_all()?;
    let dir = cluster.member(0).dir();

    let mut command = rehearsal::bare_rehearsal_command(&scratch_dir(&cluster))?;
    command.env("ETCD_DATA_DIR", cluster.member(0).data_dir()).env("ETCD_NAME", "m1");
    command.env("ETCD_LISTEN_CLIENT_URLS", &all).env("ETCD_ADVERTISE_CLIENT_URLS", &all);
    run_and_check_report(&mut command, 0, &[&all.replace("0.0.0.0", "127.0.0.1"), "0 keys", READY])?;

    fs::write(dir.join("etcd.yml"), "name: m1\ndata-dir: data\nlisten-client-urls: unix://etcd.sock:0\n")?;
    let mut command = rehearsal::bare_rehearsal_command(&scratch_dir(&cluster))?;
    run_and_check_report(
        command.args(["--config-file", "etcd.yml"]).current_dir(dir),
        0,
        &["at unix://etcd.sock:0", READY],
    )?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn rehearsal_names_the_clients_that_the_swap_locks_out() -> anyhow::Result<()> {
    const WARNING: &str = "warning users clients can be locked out";
    let cluster = start_etcd(&etcd_cluster_config(NEWEST, 1)?.with_flags(&["--enable-v2"]))?;
    let ctl = |words: &str| cluster.etcdctl(&[0], &words.split(' ').collect::<Vec<_>>()).map(drop);
    let put = |path: &str, body: &str| {
        let headers = [("Content-Type".to_owned(), "application/json".to_owned())];
        let request = http1::encode_request("PUT", path, &headers, Some(body.as_bytes()));
        let reply = http1::send_on_new_connection(cluster.member(0).address(), &request, TIMEOUT)?;
        ensure!(reply.status < 300, "{path}: {}", reply.body_text());
        Ok(())
    };
    let check = |flags: &[&str], expected: &[&str]| {
        let report = run_and_check_report(rehearse_command(&cluster, 0)?.args(flags), 0, expected)?;
        ensure!(report.contains("locked out") == expected.contains(&WARNING), "{report}");
        Ok(())
    };
    let (root, bridge) = ("--user=root:secret", "--v2-bridge-prefix=/bridged/");
    ctl("role add v2-anonymous")?;
    ctl("role grant-permission v2-anonymous readwrite /app/ --prefix")?;
    etcdctl::create_users(|words| cluster.etcdctl(&[0], words).map(drop))?;
    check(&[root], &[READY])?;
    put("/v2/keys/app/key?value=1", "")?;
    check(&[root], &[WARNING, r#"v2-anonymous: readwrite on the prefix "/app/""#])?;
    check(&[root, "--enable-v2=false"], &[READY])?;

    put("/v2/auth/users/root", r#"{"user":"root","password":"secret"}"#)?;
    put("/v2/auth/enable", "")?;
    check(&[root, bridge], &[READY])?;
    ctl("--user=root:secret auth disable")?;
    check(&[], &["will need a root of v2"])?;
    check(&[bridge], &[WARNING, r#"the keys below "/bridged/""#])?;
    check(&[bridge, "--require-v2-root=false"], &[READY])?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn interrupted_rehearsal_leaves_no_files() -> anyhow::Result<()> {
    let mut cluster = start_etcd(&ClusterConfig::new(&ServerBinary::etcd_release(NEWEST)?, 3).with_links())?;
    let leader = cluster.wait_leader()?;
    // The rehearsal has its snapshot, and waits for the member that is cut off.
    let cut_off = cluster.other_members(leader)[0];
    cluster.links().partition(&[cut_off], &cluster.other_members(cut_off), LinkState::Silent);
    cluster.member(leader).client()?.put("missed", "by one")?;
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let mut child = rehearse_command(&cluster, leader)?
            .arg("--data-dir=absent")
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let mut lines = BufReader::new(child.stderr.take().context("a pipe")?).lines();
        lines
            .find(|line| line.as_ref().is_ok_and(|line| line.contains("comparing")))
            .context("no progress")??;
        ensure!(list_dir(&scratch_dir(&cluster))?.len() == 1);
        kill_process(Pid::from_child(&child), signal)?;
        ensure!(child.wait()?.signal() == Some(signal.as_raw()));
        ensure!(list_dir(&scratch_dir(&cluster))?.is_empty(), "the snapshot is left");
    }
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd and root"]
fn rehearsal_refuses_to_fill_etcds_disk_needs_root() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&etcd_cluster_config(NEWEST, 1)?)?;
    let disk = TmpfsDisk::mount(&cluster.dir().join("disk"), 450 << 20)?;
    cluster.member_mut(0).setup.flags.push(format!("--data-dir={}/data", disk.dir().display()));
    cluster.start_all()?;
    let (pid, scratch) = (cluster.member(0).pid(), disk.dir().join("scratch"));
    run_and_check_report(
        &mut rehearsal::rehearsal_command_for_etcd(pid, &scratch)?,
        2,
        &["must stay free for etcd", "choose another --scratch-dir"],
    )?;
    ensure!(list_dir(&scratch)?.is_empty());
    disk.fill()?;
    run_and_check_report(&mut rehearse_command(&cluster, 0)?, 1, &["FAILED space", LIKE_ETCD])?;
    drop(disk);
    cluster.mark_passed()
}

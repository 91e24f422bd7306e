//! `kvorumctl make-mirror --position` between two clusters under load: the mirror is killed repeatedly, and members
//! are killed too. In the end, both clusters have the same keys, and no key has ever returned to an older value.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::metrics::wait_metric;
use ::tests::{Cluster, EtcdRelease, ServerBinary, etcdctl, until};
use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustix::process::{Pid, Signal, kill_process};

/// How many times the mirror is killed.
const KILLS: usize = 20;

/// How long the clusters may take to become equal after the load has ended.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Number of keys that are written.
const KEYS: u64 = 40;

fn client_urls(cluster: &Cluster) -> String {
    let urls: Vec<String> = (0..cluster.len()).map(|at| cluster.member(at).setup.client_url()).collect();
    urls.join(",")
}

/// A process that is killed when this is dropped.
struct Mirror(Child);

impl Mirror {
    fn start(source: &Cluster, target: &Cluster) -> anyhow::Result<Self> {
        let words = ["make-mirror", "--prefix=load/", "--dest-prefix=copy/", "--position=mirror/load"];
        let child = Command::new(etcdctl::kvorumctl_path()?)
            .env_clear()
            .arg(format!("--endpoints={}", client_urls(source)))
            .args(words)
            .arg(client_urls(target))
            .stdout(Stdio::null())
            .stderr(Stdio::inherit())
            .spawn()
            .context("start kvorumctl")?;
        Ok(Self(child))
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("a mirror process could not be killed: {error}");
        }
    }
}

/// Keys and values with a prefix. The keys are returned without it.
fn read_prefix(cluster: &Cluster, prefix: &str) -> anyhow::Result<BTreeMap<String, Vec<u8>>> {
    let reply = cluster.member(0).client()?.get_prefix(prefix)?;
    let pair = |pair: proto::mvccpb::KeyValue| {
        let key = String::from_utf8_lossy(&pair.key).into_owned();
        (key.strip_prefix(prefix).map_or(key.clone(), str::to_owned), pair.value.to_vec())
    };
    Ok(reply.kvs.into_iter().map(pair).collect())
}

/// Writes and deletes until told to stop, using any member that responds. Each value is greater than all before.
/// Counts the writes in `written`.
fn write_until_done(source: &Cluster, done: &AtomicBool, written: &AtomicUsize) -> anyhow::Result<()> {
    let mut clients = Vec::new();
    for at in 0..source.len() {
        clients.push(::tests::Client::with_timeout(source.member(at).address(), Duration::from_secs(2))?);
    }
    let mut number = 0;
    while !done.load(Ordering::Relaxed) {
        number += 1;
        let key = format!("load/{}", number * 7 % KEYS);
        for client in clients.iter().cycle().skip(number as usize % 3).take(3) {
            let wrote = if number % 5 == 0 {
                client.delete(&key).is_ok()
            } else {
                client.put(&key, &format!("{number:012}")).is_ok()
            };
            if wrote {
                written.fetch_add(1, Ordering::Relaxed);
                break;
            }
        }
        // Reason to sleep: limits the write rate, and so the history that the test reads in the end.
        thread::sleep(Duration::from_millis(3));
    }
    Ok(())
}

#[test]
fn mirror_resumes_after_kills() -> anyhow::Result<()> {
    let settings = ClusterConfig::new(&ServerBinary::kvorum()?, 3);
    let (mut source, mut target) = (Cluster::start(&settings)?, Cluster::start(&settings)?);
    // Keys in the mirrored prefix that the source does not have are deleted. Other keys are kept.
    target.member(0).client()?.put("copy/stray", "x")?;
    target.member(0).client()?.put("other", "x")?;
    for number in 0..1500 {
        source.member(0).client()?.put(&format!("load/first/{number}"), "000000000000")?;
    }
    let (source_leader, target_leader) = (source.wait_leader()?, target.wait_leader()?);
    let (done, written) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| -> anyhow::Result<()> {
        let writer = scope.spawn(|| write_until_done(&source, &done, &written));
        let killed = (0..KILLS).try_for_each(|kill| -> anyhow::Result<()> {
            let mirror = Mirror::start(&source, &target)?;
            // Reason to sleep: the mirror is killed at an arbitrary point.
            thread::sleep(Duration::from_millis(150 + 37 * (kill as u64 % 7)));
            if kill % 3 == 2 {
                // Sometimes wait until the initial copy is complete.
                let client = target.member(0).client()?;
                let follows = || client.get("mirror/load").ok()??.contains("revision").then_some(());
                until(TIMEOUT, follows).context("the copy does not end")?;
            }
            let has_written = || written.load(Ordering::Relaxed) > 200 * (kill + 1) / KILLS;
            until(TIMEOUT, || has_written().then_some(())).context("the source takes no writes")?;
            drop(mirror);
            if kill == KILLS / 2 {
                // Compact the history that the mirror needs next.
                let newest = source.member(0).client()?.put("elsewhere", "x")?;
                etcdctl::run(&client_urls(&source), &["compaction", &newest.to_string()])?;
            }
            Ok(())
        });
        done.store(true, Ordering::Relaxed);
        writer.join().ok().context("the writer panicked")??;
        killed
    })?;
    // Now the mirror keeps running, while both clusters lose their leader.
    let mirror = Mirror::start(&source, &target)?;
    source.member_mut(source_leader).kill()?;
    target.member_mut(target_leader).kill()?;
    let at = source.other_members(source_leader)[0];
    let client = source.member(at).client()?;
    for number in 0..100 {
        let key = format!("load/{}", number % KEYS);
        let put = until(TIMEOUT, || client.put(&key, &format!("9{number:011}")).ok());
        put.context("the other members do not continue")?;
    }
    source.restart(source_leader)?;
    target.restart(target_leader)?;
    let same = until(TIMEOUT, || {
        let (here, there) = (read_prefix(&source, "load/").ok()?, read_prefix(&target, "copy/").ok()?);
        (here == there && here.len() > 1500).then_some(())
    });
    ensure!(
        same.is_some(),
        "{:?} and {:?}",
        read_prefix(&source, "load/")?.len(),
        read_prefix(&target, "copy/")?.len()
    );
    ensure!(target.member(0).client()?.get("other")?.is_some(), "a key outside of the prefix was deleted");
    client.put("load/0", "9~")?;
    check_hashes_equal(&source, &target)?;
    drop(mirror);
    check_no_value_regressed(&target)?;
    check_difference_is_reported(&source, &target)?;
    source.mark_passed()?;
    target.mark_passed()
}

/// The flags of the mirror that `--verify` needs.
const VERIFY_FLAGS: [&str; 3] = ["--prefix=load/", "--dest-prefix=copy/", "--position=mirror/load"];

/// Compares the hashes of both clusters while the mirror is running.
fn check_hashes_equal(source: &Cluster, target: &Cluster) -> anyhow::Result<()> {
    let output = run_verify(source, target, &VERIFY_FLAGS)?;
    ensure!(
        output["equal"] == true && output["source"]["sha256"] == output["destination"]["sha256"],
        "{output}"
    );
    ensure!(output["source"]["keys"].as_u64() > Some(1500), "{output}");
    Ok(())
}

fn check_difference_is_reported(source: &Cluster, target: &Cluster) -> anyhow::Result<()> {
    target.member(0).client()?.put("copy/first/7", "something else")?;
    let output = run_verify(source, target, &VERIFY_FLAGS)?;
    ensure!(output["equal"] == false && output["different"] == 2, "expected two differences: {output}");
    ensure!(output["named"].to_string().contains("first/7"), "{output}");
    Ok(())
}

/// The result of `make-mirror --verify`.
fn run_verify(source: &Cluster, target: &Cluster, words: &[&str]) -> anyhow::Result<serde_json::Value> {
    let output = Command::new(etcdctl::kvorumctl_path()?)
        .env_clear()
        .arg(format!("--endpoints={}", client_urls(source)))
        .args(["-w", "json", "make-mirror", "--verify"])
        .args(words)
        .arg(client_urls(target))
        .output()
        .context("run kvorumctl")?;
    let report: serde_json::Value =
        serde_json::from_slice(&output.stdout).with_context(|| format!("--verify says {output:?}"))?;
    ensure!(
        output.status.code() == Some(i32::from(report["equal"] != true)),
        "the exit status is wrong: {output:?}"
    );
    Ok(report)
}

/// Mirrors from etcd and to etcd: existing keys, new keys, transactions and deletes. Then it is stopped with Ctrl-C.
#[test]
#[ignore = "make test-interop: needs etcd"]
fn mirror_copies_from_and_to_etcd() -> anyhow::Result<()> {
    let start = |program: &ServerBinary| Cluster::start(&ClusterConfig::new(program, 1));
    let (etcd, ours) =
        (start(&ServerBinary::etcd_release(EtcdRelease::V3_4)?)?, start(&ServerBinary::kvorum()?)?);
    for (source, target, prefix) in [(&etcd, &ours, "from/"), (&ours, &etcd, "back/")] {
        let client = source.member(0).client()?;
        let large = "x".repeat(60_000);
        for number in 0..40 {
            client.put(&format!("{prefix}{number}"), &large)?;
        }
        let words = [&format!("--prefix={prefix}"), "--position=mirror/at", "--metrics-listen=127.0.0.1:0"];
        let mut mirror = Command::new("/usr/bin/env")
            .arg("--default-signal=INT")
            .arg(etcdctl::kvorumctl_path()?)
            .env_clear()
            .arg(format!("--endpoints={}", client_urls(source)))
            .arg("make-mirror")
            .args(words)
            .arg(client_urls(target))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .context("start kvorumctl")?;
        let mut lines = BufReader::new(mirror.stderr.take().context("it was piped")?).lines();
        let mut mirror = Mirror(mirror);
        let there = target.member(0).client()?;
        until(TIMEOUT, || there.get("mirror/at").ok()??.contains("\"revision\"").then_some(()))
            .context("a copy")?;
        client.put(&format!("{prefix}more"), "1")?;
        client.delete(&format!("{prefix}7"))?;
        let arrived = || there.get(&format!("{prefix}7")).ok().filter(Option::is_none).map(drop);
        until(TIMEOUT, arrived).context("a deleted key still exists in the destination")?;
        let output = run_verify(source, target, &[&format!("--prefix={prefix}"), "--position=mirror/at"])?;
        ensure!(output["equal"] == true && output["source"]["keys"] == 40, "{output}");
        let address = lines
            .by_ref()
            .map_while(Result::ok)
            .find_map(|line| {
                line.strip_prefix("metrics: http://")?.strip_suffix("/metrics").map(str::to_owned)
            })
            .context("it does not print the address of its metrics")?;
        wait_metric(address.parse()?, "kvorumctl_mirror_keys_written_total", "", 42.0..=42.0)?;
        kill_process(Pid::from_child(&mirror.0), Signal::INT)?;
        let ended = until(TIMEOUT, || mirror.0.try_wait().ok()?).context("it stops")?;
        let last = lines.map_while(Result::ok).last().unwrap_or_default();
        ensure!(
            ended.code() == Some(130)
                && last.starts_with("make-mirror stopped after writing or deleting 42 keys"),
            "{ended}: {last}"
        );
    }
    etcd.mark_passed()?;
    ours.mark_passed()
}

/// Reads the complete history of the destination, and checks that no key returned to an older value.
fn check_no_value_regressed(target: &Cluster) -> anyhow::Result<()> {
    target.member(0).client()?.put("copy/~", "end")?;
    let mut watch = Command::new(etcdctl::kvorumctl_path()?)
        .env_clear()
        .args([
            &format!("--endpoints={}", client_urls(target)),
            "watch",
            "copy/",
            "--prefix",
            "--rev=1",
            "-w",
            "jsonl",
        ])
        .stdout(Stdio::piped())
        .spawn()
        .context("start kvorumctl")?;
    let lines = BufReader::new(watch.stdout.take().context("it was piped")?).lines();
    let mut newest: BTreeMap<String, String> = BTreeMap::new();
    let (mut updates, mut fault) = (0, None);
    for line in lines {
        let line = line?;
        let event: serde_json::Value = serde_json::from_str(&line)?;
        let text = |name: &str| -> Option<String> {
            let bytes = STANDARD.decode(event["kv"][name].as_str()?).ok()?;
            Some(String::from_utf8_lossy(&bytes).into_owned())
        };
        let key = text("key").with_context(|| format!("an event without a key: {line}"))?;
        if key == "copy/~" {
            break;
        }
        let Some(value) = text("value").filter(|value| value != "x") else { continue };
        let before = newest.insert(key.clone(), value.clone());
        updates += usize::from(before.is_some());
        if before.as_ref().is_some_and(|before| *before > value) {
            fault = Some(format!("{key} goes from {before:?} to {value}"));
        }
    }
    watch.kill()?;
    watch.wait()?;
    ensure!(fault.is_none(), "{fault:?}");
    // A mirror that lags writes only the last value of a key, so the number of updates depends on the machine.
    let keys = newest.len() as u64;
    ensure!(keys == 1500 + KEYS && updates > 0, "only {keys} keys and {updates} updates were seen");
    Ok(())
}

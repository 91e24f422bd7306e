//! Rolling upgrades from the last release, and rollbacks, of clusters with users.
//!
//! A v2 client without a password, which behaves like Flannel, must never be refused meanwhile.

use std::env;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl_path;
use ::tests::v2::{V2Client, V2Response};
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context, ensure};

use crate::upgrade::{LAST_RELEASE, build_release};

const TIMEOUT: Duration = Duration::from_mins(1);
const ALL: [usize; 3] = [0, 1, 2];
/// Flannel writes and sees so many leases between two restarts.
const ROUNDS: u64 = 20;
const NETWORK: &str = "/coreos.com/network";
const BRIDGE: &str = "--v2-bridge-prefix=/bridged/";
const WARNING: &str = "warning: clients can be locked out";

const V3_USERS: &str =
    "kvorumctl user add root:secret; kvorumctl user grant-role root root; kvorumctl auth enable";
const V2_USERS: &str = "export ETCDCTL_API=2; kvorumctl -u root:secret user add root:secret; kvorumctl -u root:secret auth enable
    kvorumctl -u root:secret role grant guest --path '/coreos.com/network*' --readwrite";

/// The command that opens a prefix of v3's keys to v2 clients without a password.
fn open_prefix(prefix: &str) -> String {
    format!("kvorumctl --user root:secret user setup --anonymous --prefix={prefix}")
}

fn shell(cluster: &Cluster, commands: &str) -> anyhow::Result<()> {
    let program = kvorumctl_path()?;
    let dirs = program.parent().map(ToOwned::to_owned).into_iter().chain(["/usr/bin".into(), "/bin".into()]);
    let output = Command::new("bash")
        .args(["-ec", commands])
        .env_clear()
        .env("PATH", env::join_paths(dirs)?)
        .env("ETCDCTL_ENDPOINTS", cluster.member(0).setup.client_url())
        .output()?;
    ensure!(output.status.success(), "{commands}: {output:?}");
    Ok(())
}

fn addresses(cluster: &Cluster) -> [SocketAddr; 3] {
    ALL.map(|number| cluster.member(number).address())
}

/// Moves on to the next member if one is down, as Flannel does, but accepts no refusal.
fn request(
    client: &mut V2Client,
    method: &str,
    path: &str,
    form: &[(&str, &str)],
) -> anyhow::Result<V2Response> {
    let response = client.request_with_retry(method, &format!("{NETWORK}{path}"), form)?;
    ensure!(response.status < 300, "{method} {path}: {response:?}");
    Ok(response)
}

#[derive(Default)]
struct Flannel {
    /// The number in the last lease that its wait has reported.
    seen: AtomicU64,
    is_stopped: AtomicBool,
}

impl Flannel {
    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }

    /// Renews a lease with the next number whenever the wait has reported the last one.
    fn renew(&self, client: &mut V2Client) -> anyhow::Result<()> {
        for round in (1..u64::MAX).take_while(|_| !self.is_stopped()) {
            ensure!(request(client, "GET", "/config", &[])?.node("value") == "vxlan");
            request(client, "GET", "/subnets?recursive=true&quorum=true", &[])?;
            request(client, "PUT", "/subnets/10.1.0.0-24", &[("value", &round.to_string()), ("ttl", "600")])?;
            until(TIMEOUT, || (self.seen.load(Ordering::SeqCst) == round || self.is_stopped()).then_some(()))
                .with_context(|| format!("the wait has not reported the lease {round}"))?;
            client.switch_to_next_member();
        }
        Ok(())
    }

    fn wait(&self, client: &mut V2Client, mut index: u64) -> anyhow::Result<()> {
        while !self.is_stopped() {
            let path = format!("{NETWORK}/subnets?wait=true&recursive=true&waitIndex={}", index + 1);
            // A member that stops breaks the wait off, and the client moves on to the next one.
            let Ok(event) = client.request("GET", &path, &[]) else { continue };
            if event.status < 500 {
                index = event.node("modifiedIndex").as_u64().with_context(|| format!("{event:?}"))?;
                self.seen
                    .fetch_max(event.node("value").as_str().context("a value")?.parse()?, Ordering::SeqCst);
            }
            client.switch_to_next_member();
        }
        Ok(())
    }

    /// Restarts one member after the other with `program`.
    fn roll(&self, cluster: &mut Cluster, program: &ServerBinary) -> anyhow::Result<()> {
        for number in ALL {
            cluster.member_mut(number).terminate()?;
            cluster.member_mut(number).set_program(program);
            cluster.restart(number)?;
            let wanted = self.seen.load(Ordering::SeqCst) + ROUNDS;
            until(TIMEOUT, || (self.seen.load(Ordering::SeqCst) >= wanted).then_some(()))
                .context("Flannel has stopped working")?;
        }
        Ok(())
    }
}

fn with_flannel(
    cluster: &mut Cluster,
    work: impl FnOnce(&mut Cluster, &Flannel) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let client = || V2Client::new(&addresses(cluster), Duration::from_secs(2));
    let (mut writer, mut watcher, flannel) = (client(), client(), Flannel::default());
    request(&mut writer, "PUT", "/config", &[("value", "vxlan")])?;
    let created = request(&mut writer, "PUT", "/subnets", &[("dir", "true")])?;
    let index = created.node("modifiedIndex").as_u64().context("an index")?;
    for address in addresses(cluster) {
        request(&mut V2Client::new(&[address], TIMEOUT), "GET", "/subnets?quorum=true", &[])?;
    }
    thread::scope(|scope| {
        let threads =
            [scope.spawn(|| flannel.renew(&mut writer)), scope.spawn(|| flannel.wait(&mut watcher, index))];
        let result = work(cluster, &flannel);
        flannel.is_stopped.store(true, Ordering::SeqCst);
        // Their errors name the cause.
        threads.into_iter().try_for_each(|thread| thread.join().expect("Flannel does not panic")).and(result)
    })
}

/// What the new program's `config check` prints beside the last member, which keeps running.
fn check_config(cluster: &mut Cluster) -> anyhow::Result<String> {
    // Once it has applied this write, it has all earlier changes.
    V2Client::new(&[cluster.member(2).address()], TIMEOUT).request("PUT", &format!("{NETWORK}/sync"), &[])?;
    cluster.member_mut(2).set_program(&ServerBinary::kvorum()?);
    let output = cluster.member(2).check_config()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn expect_no_warning(cluster: &mut Cluster) -> anyhow::Result<()> {
    let report = check_config(cluster)?;
    ensure!(!report.contains(WARNING), "{report}");
    Ok(())
}

/// Whether each member lets a v2 client without a password write outside of Flannel's prefix.
fn is_v2_open(cluster: &Cluster) -> anyhow::Result<Vec<bool>> {
    let is_open = |address| {
        let status = V2Client::new(&[address], TIMEOUT).request("PUT", "/other", &[])?.status;
        ensure!(status < 300 || status == 401, "the status is {status}");
        Ok(status != 401)
    };
    addresses(cluster).into_iter().map(is_open).collect()
}

fn start(program: &ServerBinary, flags: &[&str]) -> anyhow::Result<Cluster> {
    Cluster::start(&ClusterConfig::new(program, ALL.len()).with_flags(&["--bcrypt-cost=4"]).with_flags(flags))
}

/// Upgrades the cluster and rolls it back. With both programs, v2 is closed outside of Flannel's prefix, and `check` passes.
fn ensure_same_access(
    mut cluster: Cluster,
    check: impl Fn(&Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let programs = [ServerBinary::kvorum()?, build_release(LAST_RELEASE)?];
    with_flannel(&mut cluster, |cluster, flannel| {
        for program in &programs {
            expect_no_warning(cluster)?;
            flannel.roll(cluster, program)?;
            ensure!(is_v2_open(cluster)? == [false; 3]);
            shell(cluster, "ETCDCTL_API=2 kvorumctl -u root:secret set /key 1")?;
            check(cluster)?;
        }
        Ok(())
    })?;
    cluster.mark_passed()
}

fn write_as_v3_root(cluster: &Cluster) -> anyhow::Result<()> {
    shell(cluster, "kvorumctl --user root:secret put key 1")
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn upgrade_with_v3_users_changes_no_access() -> anyhow::Result<()> {
    for (flags, prefix) in [(&[][..], NETWORK), (&[BRIDGE][..], "/bridged/coreos.com/network")] {
        let cluster = start(&build_release(LAST_RELEASE)?, flags)?;
        shell(&cluster, &format!("{V3_USERS}; {}", open_prefix(prefix)))?;
        ensure_same_access(cluster, write_as_v3_root)?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn upgrade_with_v2_users_changes_no_access_to_the_bridged_keys() -> anyhow::Result<()> {
    let cluster = start(&build_release(LAST_RELEASE)?, &[BRIDGE])?;
    shell(&cluster, V2_USERS)?;
    ensure_same_access(cluster, |cluster| {
        let client = cluster.member(1).client()?;
        let keys = ["/own", "/bridged/coreos.com/network/key", "/bridged/other"];
        ensure!(keys.map(|key| client.put(key, "1").is_ok()) == [true, true, false]);
        Ok(())
    })
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn upgrade_with_users_in_both_apis_changes_no_access() -> anyhow::Result<()> {
    let cluster = start(&build_release(LAST_RELEASE)?, &[])?;
    shell(&cluster, &format!("{V3_USERS}; {V2_USERS}"))?;
    ensure_same_access(cluster, write_as_v3_root)
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn new_cluster_with_a_root_password_file_rolls_back_and_keeps_v2_closed() -> anyhow::Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, "secret\n")?;
    let flag = format!("--initial-root-password-file={}", file.path().display());
    let cluster =
        start(&ServerBinary::kvorum()?, &[&flag, &format!("--max-level={}", types::PREVIOUS_LEVEL)])?;
    shell(&cluster, &open_prefix(NETWORK))?;
    ensure_same_access(cluster, write_as_v3_root)
}

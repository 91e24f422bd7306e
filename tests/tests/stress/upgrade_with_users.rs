//! Rolling upgrades from the last release, and rollbacks, of clusters with users. The commands are those of the manual.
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
use ::tests::{Cluster, ServerBinary, repository_root, until};
use anyhow::{Context, ensure};

use crate::upgrade::{HELD, LAST_RELEASE, build_release};

const TIMEOUT: Duration = Duration::from_mins(1);
const ALL: [usize; 3] = [0, 1, 2];
/// Flannel writes and sees so many leases between two restarts.
const ROUNDS: u64 = 20;
const NETWORK: &str = "/coreos.com/network";
const BRIDGE: &str = "--v2-bridge-prefix=/bridged/";
const WARNING: &str = "warning: clients can be locked out";

const V3_USERS: &str =
    "kvorumctl user add root:secret; kvorumctl user grant-role root root; kvorumctl auth enable";
const V2_USERS: &str = "export ETCDCTL_API=2; kvorumctl user add root:secret; kvorumctl auth enable
    kvorumctl -u root role revoke guest --path '/*' --readwrite
    kvorumctl -u root role grant guest --path '/coreos.com/network*' --readwrite";

/// The first shell block of a page that contains `text`.
fn documented_commands(page: &str, text: &str) -> anyhow::Result<String> {
    let content = fs::read_to_string(repository_root().join(page))?;
    let mut blocks = content.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks
        .find(|block| block.contains(text))
        .map(str::to_owned)
        .with_context(|| format!("{page} lacks {text}"))
}

/// Runs commands that would ask for root's password.
fn shell(cluster: &Cluster, commands: &str) -> anyhow::Result<()> {
    let program = kvorumctl_path()?;
    let dirs = program.parent().map(ToOwned::to_owned).into_iter().chain(["/usr/bin".into(), "/bin".into()]);
    let commands = commands
        .replace("--user root ", "--user root:secret ")
        .replace("-u root ", "-u root:secret ")
        .replace("user add root\n", "user add root:secret\n");
    let output = Command::new("bash")
        .args(["-ec", &commands])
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

fn expect_warning(cluster: &mut Cluster, end: &str) -> anyhow::Result<()> {
    let report = check_config(cluster)?;
    ensure!(report.lines().any(|line| line.starts_with(WARNING) && line.contains(end)), "{end}: {report}");
    Ok(())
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

/// The level is held, so that the last release can come back.
fn start(program: &ServerBinary, flags: &[&str]) -> anyhow::Result<Cluster> {
    Cluster::start(
        &ClusterConfig::new(program, ALL.len()).with_flags(&["--bcrypt-cost=4", HELD]).with_flags(flags),
    )
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn upgrade_with_v3_users_closes_v2_except_for_the_opened_prefix() -> anyhow::Result<()> {
    let (old, new) = (build_release(LAST_RELEASE)?, ServerBinary::kvorum()?);
    for (flags, prefix) in [(&[][..], NETWORK), (&[BRIDGE][..], "/bridged/coreos.com/network")] {
        let mut cluster = start(&old, flags)?;
        shell(&cluster, V3_USERS)?;
        with_flannel(&mut cluster, |cluster, flannel| {
            expect_warning(cluster, "v2-anonymous: none")?;
            shell(
                cluster,
                &documented_commands("docs/CHANGELOG.md", "v2-anonymous")?.replace(NETWORK, prefix),
            )?;
            let opened = format!("v2-anonymous: readwrite on the prefix {prefix:?}");
            expect_warning(cluster, &opened)?;
            flannel.roll(cluster, &new)?;
            ensure!(is_v2_open(cluster)? == [false; 3]);
            expect_no_warning(cluster)?;
            flannel.roll(cluster, &old)?;
            ensure!(is_v2_open(cluster)? == [true; 3]);
            expect_warning(cluster, &opened)
        })?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn upgrade_with_v2_users_closes_the_bridged_keys_that_the_guest_lacks() -> anyhow::Result<()> {
    let (old, new) = (build_release(LAST_RELEASE)?, ServerBinary::kvorum()?);
    let mut cluster = start(&old, &[BRIDGE])?;
    shell(&cluster, V2_USERS)?;
    let writable = |cluster: &Cluster| {
        let client = cluster.member(1).client()?;
        anyhow::Ok(["/own", "/bridged/app/key", "/bridged/other"].map(|key| client.put(key, "1").is_ok()))
    };
    with_flannel(&mut cluster, |cluster, flannel| {
        expect_warning(cluster, r#"On the keys below "/bridged/""#)?;
        shell(cluster, &documented_commands("docs/CHANGELOG.md", "role grant guest")?)?;
        expect_warning(cluster, r#"write on "/app/*""#)?;
        flannel.roll(cluster, &new)?;
        ensure!(writable(cluster)? == [true, true, false] && is_v2_open(cluster)? == [false; 3]);
        expect_no_warning(cluster)?;
        flannel.roll(cluster, &old)?;
        ensure!(writable(cluster)? == [true; 3] && is_v2_open(cluster)? == [false; 3]);
        shell(cluster, "ETCDCTL_API=2 kvorumctl -u root role grant guest --path '/*' --readwrite")?;
        expect_no_warning(cluster)
    })?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn upgrade_with_users_in_both_apis_changes_no_access() -> anyhow::Result<()> {
    let (old, new) = (build_release(LAST_RELEASE)?, ServerBinary::kvorum()?);
    let mut cluster = start(&old, &[])?;
    shell(&cluster, &format!("{V3_USERS}; {V2_USERS}"))?;
    with_flannel(&mut cluster, |cluster, flannel| {
        for program in [&new, &old] {
            expect_no_warning(cluster)?;
            flannel.roll(cluster, program)?;
            ensure!(is_v2_open(cluster)? == [false; 3]);
            shell(cluster, "kvorumctl --user root put key 1; ETCDCTL_API=2 kvorumctl -u root set /key 1")?;
        }
        Ok(())
    })?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=upgrades: builds a release"]
fn new_cluster_with_a_root_password_file_rolls_back_and_keeps_v2_closed() -> anyhow::Result<()> {
    let (old, file) = (build_release(LAST_RELEASE)?, tempfile::NamedTempFile::new()?);
    fs::write(&file, "secret\n")?;
    let flag = format!("--initial-root-password-file={}", file.path().display());
    let mut cluster = start(&ServerBinary::kvorum()?, &[&flag])?;
    shell(&cluster, &documented_commands("docs/CHANGELOG.md", "v2-anonymous")?)?;
    with_flannel(&mut cluster, |cluster, flannel| {
        expect_no_warning(cluster)?;
        shell(cluster, &documented_commands("docs/operations/upgrade.md", "role add guest")?)?;
        flannel.roll(cluster, &old)?;
        ensure!(is_v2_open(cluster)? == [false; 3]);
        shell(cluster, "kvorumctl --user root put key 1; ETCDCTL_API=2 kvorumctl -u root set /key 1")
    })?;
    cluster.mark_passed()
}

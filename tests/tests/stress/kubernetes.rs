//! A real kube-apiserver runs while its etcd is replaced by Kvorum. `.ci/kubernetes` installs it.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ::tests::cluster::Settings;
use ::tests::node::cache;
use ::tests::{Cluster, Program, Release, free_port, root, until};
use anyhow::{Context, ensure};

const PATIENCE: Duration = Duration::from_mins(3);
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A process that is killed when the test ends.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

fn start_api_server(cluster: &Cluster, port: u16) -> anyhow::Result<Running> {
    ensure!(
        Command::new(root().join(".ci/kubernetes")).status()?.success(),
        "kube-apiserver is not installed"
    );
    let folder = cluster.folder();
    fs::write(folder.join("tokens.csv"), "secret,admin,1,system:masters\n")?;
    let key =
        Command::new("openssl").args(["genrsa", "-out", "key.pem", "2048"]).current_dir(folder).status()?;
    ensure!(key.success(), "openssl fails");
    let servers: Vec<String> = (0..3).map(|number| cluster.member(number).setup.client_url()).collect();
    let child = Command::new(cache()?.join("kubernetes/bin/kube-apiserver"))
        .args([format!("--etcd-servers={}", servers.join(",")), format!("--secure-port={port}")])
        .args([
            "--bind-address=127.0.0.1",
            "--advertise-address=192.0.2.1",
            "--endpoint-reconciler-type=none",
        ])
        .args(["--cert-dir=certs", "--token-auth-file=tokens.csv", "--service-cluster-ip-range=10.0.0.0/24"])
        .args(["--service-account-key-file=key.pem", "--service-account-signing-key-file=key.pem"])
        .arg("--service-account-issuer=https://localhost")
        .current_dir(folder)
        .stderr(File::create(folder.join("kube-apiserver.log"))?)
        .spawn()?;
    Ok(Running(child))
}

fn curl(port: u16, path: &str) -> Command {
    let mut command = Command::new("curl");
    command.args(["-fsNk", "--noproxy", "*", "-H", "Authorization: Bearer secret"]).stdin(Stdio::null());
    command.args(["-H", "Content-Type: application/json", &format!("https://127.0.0.1:{port}{path}")]);
    command
}

/// Repeats a request until it succeeds, and returns the response.
fn insist(port: u16, path: &str) -> anyhow::Result<String> {
    let ask = || curl(port, path).args(["-m", "10"]).output().ok().filter(|output| output.status.success());
    Ok(String::from_utf8(until(PATIENCE, ask).with_context(|| format!("{path} fails"))?.stdout)?)
}

/// Creates a config map. An attempt that has timed out may have done so.
fn create(port: u16, name: &str) -> anyhow::Result<()> {
    let body = format!(r#"{{"metadata": {{"name": "{name}"}}}}"#);
    let succeeds =
        |command: &mut Command| command.args(["-m", "10"]).output().is_ok_and(|done| done.status.success());
    let exists = || {
        succeeds(curl(port, CONFIG_MAPS).args(["-d", &body]))
            || succeeds(&mut curl(port, &format!("{CONFIG_MAPS}/{name}")))
    };
    until(PATIENCE, || exists().then_some(())).with_context(|| format!("{name} cannot be created"))
}

fn wait_seen(events: &Path, name: &str) -> anyhow::Result<()> {
    let seen = || fs::read_to_string(events).ok().filter(|events| events.contains(&format!("\"{name}\"")));
    until(PATIENCE, seen).map(drop).with_context(|| format!("the watch misses {name}"))
}

#[test]
fn api_server_and_its_watches_go_on_while_etcd_is_replaced() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Settings::new(&Program::release(Release::ALL[1])?, 3).pace(100, 1000))?;
    let (port, events) = (free_port()?, cluster.folder().join("events"));
    let mut api_server = start_api_server(&cluster, port)?;
    insist(port, "/readyz")?;
    create(port, "before")?;
    let stored = insist(port, &format!("{CONFIG_MAPS}/before"))?;
    let watch =
        Running(curl(port, &format!("{CONFIG_MAPS}?watch=true")).stdout(File::create(&events)?).spawn()?);
    wait_seen(&events, "before")?;

    for number in 0..3 {
        cluster.member_mut(number).kill()?;
        cluster.member_mut(number).set_program(&Program::kvorum()?);
    }
    cluster.start_all()?;

    create(port, "after")?;
    wait_seen(&events, "after")?;
    ensure!(insist(port, &format!("{CONFIG_MAPS}/before"))? == stored, "an object has changed");
    let list = insist(port, CONFIG_MAPS)?;
    ensure!(list.contains("\"before\"") && list.contains("\"after\""), "{list}");
    insist(port, "/readyz")?;
    ensure!(api_server.0.try_wait()?.is_none(), "kube-apiserver has exited");
    drop((watch, api_server));
    cluster.done()
}

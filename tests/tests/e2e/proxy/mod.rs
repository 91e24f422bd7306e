//! The three proxies as processes, in front of real members. docs/operations/proxies.md describes them.

mod browsers;
mod doctor;
mod dropped_packets;
mod failures;
mod grpc;
mod key_versions;
mod metrics;
mod prefix_stats;
mod routing;
mod srv;
mod stop;
mod tcp;
mod tls;
mod unused_parts;
mod usage;
mod v2;
mod watches;

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use ::tests::{ServerBinary, StandaloneServer, etcdctl, free_port, http1, until};
use anyhow::{Context, ensure};
use tempfile::TempDir;

use crate::support::KillOnDrop;

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProxyKind {
    V2,
    Gateway,
    Grpc,
}

/// A process whose output is in a file. It is killed when this is dropped.
struct ChildProcess {
    child: KillOnDrop,
    dir: TempDir,
}

impl ChildProcess {
    fn start(command: &mut Command) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let output = File::create(dir.path().join("output"))?;
        command.current_dir(dir.path()).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        Ok(Self { child: KillOnDrop(command.spawn()?), dir })
    }

    fn output(&self) -> String {
        fs::read_to_string(self.dir.path().join("output")).unwrap_or_default()
    }

    fn wait_for_output(&self, text: &str) -> anyhow::Result<()> {
        let found = until(TIMEOUT, || self.output().contains(text).then_some(()));
        found.with_context(|| format!("no {text:?} in:\n{}", self.output()))
    }
}

struct Proxy {
    kind: ProxyKind,
    address: SocketAddr,
    process: ChildProcess,
}

impl Proxy {
    /// `members` are peer URLs for the v2 proxy, and client URLs for the others.
    fn start(kind: ProxyKind, members: &[String], flags: &[&str]) -> anyhow::Result<Self> {
        Self::start_with_command(Command::new(ServerBinary::kvorum()?.path), kind, members, flags)
    }

    fn start_with_command(
        mut command: Command,
        kind: ProxyKind,
        members: &[String],
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()?));
        let (listen, endpoints) =
            (format!("--listen-addr={address}"), format!("--endpoints={}", members.join(",")));
        let ready = match kind {
            ProxyKind::V2 => {
                command.args(["--proxy=on", &format!("--listen-client-urls=http://{address}")]);
                let pairs: Vec<String> =
                    (1..).zip(members).map(|(number, url)| format!("m{number}={url}")).collect();
                command.args((!pairs.is_empty()).then(|| format!("--initial-cluster={}", pairs.join(","))));
                "v2 proxy started listening"
            }
            ProxyKind::Gateway => {
                command.args(["gateway", "start", &listen, &endpoints]);
                "ready to proxy client requests"
            }
            ProxyKind::Grpc => {
                command.args(["grpc-proxy", "start", &listen, &endpoints]);
                "started gRPC proxy"
            }
        };
        let process = ChildProcess::start(command.args(flags))?;
        process.wait_for_output(ready)?;
        Ok(Self { kind, address, process })
    }

    fn start_for_node(kind: ProxyKind, node: &StandaloneServer, flags: &[&str]) -> anyhow::Result<Self> {
        let url = if kind == ProxyKind::V2 { peer_url(node) } else { node.url() };
        Self::start(kind, &[url], flags)
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// etcdctl for this proxy, with the API that it serves.
    fn etcdctl_command(&self) -> Command {
        let mut command = etcdctl::command();
        command.args(["--endpoints", &self.url()]);
        match self.kind {
            // Otherwise, it asks for the members, and goes around the proxy.
            ProxyKind::V2 => command.env("ETCDCTL_API", "2").args(["--no-sync", "--total-timeout=10s"]),
            _ => command.env("ETCDCTL_API", "3").arg("--command-timeout=10s"),
        };
        command
    }

    fn put(&self, key: &str, value: &str) -> anyhow::Result<()> {
        let output = self
            .etcdctl_command()
            .args([if self.kind == ProxyKind::V2 { "set" } else { "put" }, key, value])
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    fn run_etcdctl(&self, arguments: &[&str]) -> anyhow::Result<String> {
        etcdctl::run(&self.url(), arguments)
    }

    fn http_request(&self, method: &str, target: &str) -> anyhow::Result<http1::Reply> {
        http_request(self.address, method, target)
    }
}

fn start_node() -> anyhow::Result<StandaloneServer> {
    StandaloneServer::start(&ServerBinary::kvorum()?, &[])
}

fn peer_url(node: &StandaloneServer) -> String {
    format!("http://127.0.0.1:{}", node.peer_port)
}

fn http_request(address: SocketAddr, method: &str, target: &str) -> anyhow::Result<http1::Reply> {
    Ok(http1::send_on_new_connection(address, &http1::encode_request(method, target, &[], None), TIMEOUT)?)
}

/// Waits until a page of metrics has this line.
fn wait_for_metric_line(address: SocketAddr, path: &str, line: &str) -> anyhow::Result<()> {
    let mut page = String::new();
    let found = until(TIMEOUT, || {
        page = http_request(address, "GET", path).ok()?.body_text();
        page.lines().any(|found| found == line).then_some(())
    });
    let name = line.split([' ', '{']).next().unwrap_or_default();
    found.with_context(|| {
        format!("no {line}: {:?}", page.lines().filter(|line| line.starts_with(name)).collect::<Vec<_>>())
    })
}

/// The text of the error that `result` must be.
fn expect_error_text<T: std::fmt::Debug>(result: anyhow::Result<T>) -> anyhow::Result<String> {
    match result {
        Ok(value) => anyhow::bail!("it succeeds: {value:?}"),
        Err(error) => Ok(format!("{error:#}")),
    }
}

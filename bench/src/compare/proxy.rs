//! Compares gRPC proxies with 10,000 watchers of one prefix. The member behind each is the first system.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::{sleep, timeout};

use super::server::Server;
use super::systems::{self, System};
use super::table::spread;
use crate::call::Caller;
use crate::output;
use crate::stream::{Figure, Target, shared};

const READY_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The settings of the comparison.
pub(crate) struct ProxySettings {
    /// The entries of `--systems`.
    pub(crate) systems: Vec<String>,
    /// The kvorum program, unless it is next to this one.
    pub(crate) kvorum: Option<PathBuf>,
    /// The number of repetitions.
    pub(crate) rounds: u64,
}

/// A proxy's process, which is killed when this is dropped.
struct Process(std::process::Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Prints a table with the medians.
pub(crate) async fn run(settings: &ProxySettings) -> Result<ExitCode> {
    let systems = systems::find(&settings.systems, settings.kvorum.as_deref())?;
    let versions: Vec<&str> = systems.iter().map(|system| system.version.as_str()).collect();
    output::line(&format!(
        "| streams | figure | {} |\n|{}",
        versions.join(" | "),
        "---|".repeat(systems.len() + 2)
    ));
    for (own_streams, streams) in [(false, "100"), (true, "10,000")] {
        let mut runs: Vec<Vec<Vec<Figure>>> = vec![Vec::new(); systems.len()];
        for round in 0..settings.rounds as usize {
            for turn in 0..systems.len() {
                let at = (round + turn) % systems.len();
                let figures = measure(&systems[at], &systems[0], own_streams).await;
                runs[at].push(figures.with_context(|| format!("the proxy of {}", systems[at].name))?);
            }
        }
        for (row, figure) in runs[0][0].iter().enumerate() {
            let cell = |rounds: &Vec<Vec<Figure>>| {
                let values: Vec<f64> = rounds.iter().map(|figures| figures[row].value).collect();
                spread(&values)
            };
            let cells: Vec<String> = runs.iter().map(cell).collect();
            output::line(&format!("| {streams} | {} | {} |", figure.name, cells.join(" | ")));
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn measure(proxy: &System, member: &System, own_streams: bool) -> Result<Vec<Figure>> {
    let folder = tempfile::tempdir_in(super::TMPFS)?;
    let member = Server::start(member, folder.path()).await?;
    let authority = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    let mut command = std::process::Command::new(&proxy.program);
    command.args(["grpc-proxy", "start", "--endpoints", &member.authority()]);
    command.args(["--listen-addr", &authority, "--advertise-client-url", &authority]);
    let process = Process(
        command.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?,
    );
    let ready = async {
        while async { Caller::connect(&authority).await?.finds(b"a").await }.await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(READY_MAX, ready).await.context("it does not start")?;
    shared::measure(&Target { authority, pid: process.0.id() }, &member.authority(), own_streams).await
}

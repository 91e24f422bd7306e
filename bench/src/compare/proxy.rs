//! Compares gRPC proxies with 10,000 watchers of one prefix. The member behind each is the first system.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::{sleep, timeout};

use super::server::ServerProcess;
use super::systems::{self, ServerProgram};
use super::table::format_median_and_range;
use crate::call::UnaryClient;
use crate::child::{ChildProcess, isolated_command};
use crate::output;
use crate::stream::{Measurement, TargetServer, proxy_watch};

const READY_TIMEOUT: Duration = Duration::from_secs(30);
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

/// Prints a table with the medians.
pub(crate) async fn run_proxy(settings: &ProxySettings) -> Result<ExitCode> {
    let systems = systems::find_server_programs(&settings.systems, settings.kvorum.as_deref())?;
    let versions: Vec<&str> = systems.iter().map(|system| system.version.as_str()).collect();
    output::print_line(&format!(
        "| load | figure | {} |\n|{}",
        versions.join(" | "),
        "---|".repeat(systems.len() + 2)
    ));
    for (own_streams, name) in [(false, "100 streams"), (true, "10,000 streams")] {
        let mut runs: Vec<Vec<Vec<Measurement>>> = vec![Vec::new(); systems.len()];
        for round in 0..settings.rounds as usize {
            for turn in 0..systems.len() {
                let at = (round + turn) % systems.len();
                let figures = measure(&systems[at], &systems[0], own_streams).await;
                runs[at].push(figures.with_context(|| format!("the proxy of {}", systems[at].name))?);
            }
        }
        for (row, figure) in runs[0][0].iter().enumerate() {
            let cell = |rounds: &Vec<Vec<Measurement>>| {
                let values: Vec<f64> = rounds.iter().map(|figures| figures[row].value).collect();
                format_median_and_range(&values)
            };
            let cells: Vec<String> = runs.iter().map(cell).collect();
            output::print_line(&format!("| {name} | {} | {} |", figure.name, cells.join(" | ")));
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn measure(
    proxy: &ServerProgram,
    member: &ServerProgram,
    own_streams: bool,
) -> Result<Vec<Measurement>> {
    let dir = tempfile::tempdir_in(super::settings::TMPFS)?;
    let member = ServerProcess::start(member, dir.path()).await?;
    let authority = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    let mut command = isolated_command(&proxy.program);
    command.args(["grpc-proxy", "start", "--endpoints", &member.client_address()]);
    command.args(["--listen-addr", &authority, "--advertise-client-url", &authority]);
    let process = ChildProcess::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()))?;
    let ready = async {
        while async { UnaryClient::connect(&authority).await?.check_ready().await }.await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(READY_TIMEOUT, ready).await.context("it does not start")?;
    let target = TargetServer { authority, pid: process.0.id() };
    proxy_watch::measure(&target, &member.client_address(), own_streams).await
}

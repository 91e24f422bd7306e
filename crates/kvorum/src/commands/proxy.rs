//! Runs a proxy: its log, the service manager, and signals.

use std::error::Error;
use std::process::ExitCode;

use flags::quotes::with_quoted_values;
use telemetry::{LogLevel, LogSettings, init_queued_log};
use tokio::signal::unix::{SignalKind, signal};

use crate::commands::process::{
    Invocation, exit_by_signal, log_fatal, log_to_stderr, print_stdout, wait_for_signal,
    write_ignoring_errors,
};
use crate::proxy::flags::ProxyCommand;
use crate::proxy::{RunningProxy, StartError, grpc, tcp};
use crate::runtime::rlimit;
use crate::runtime::systemd::Manager;

/// Runs `gateway` or `grpc-proxy` to its end.
pub(super) fn run(command: ProxyCommand, invocation: &Invocation) -> ExitCode {
    let options = match command.parse(&invocation.arguments[1..]) {
        Ok(Some(options)) => options,
        Ok(None) => return print_stdout(&command.help()),
        Err(error) => {
            write_ignoring_errors(&mut std::io::stderr(), &format!("Error: {error}\n"));
            return ExitCode::FAILURE;
        }
    };
    let level = if options.is_true("debug") { LogLevel::Debug } else { LogLevel::default() };
    let _log = match init_queued_log(&LogSettings { level, ..LogSettings::default() }) {
        Ok(log) => log,
        Err(error) => {
            log_to_stderr();
            return log_fatal("failed to start", &error);
        }
    };
    options.warn_of_ignored_flags();
    let quoted = options.quoted_values();
    for warning in &quoted {
        tracing::warn!("{warning}");
    }
    rlimit::raise_open_files_limit();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return log_fatal("failed to start", &error),
    };
    let manager = Manager::from_env(&invocation.environment);
    let ending = match command {
        ProxyCommand::Gateway => runtime.block_on(serve(tcp::start(&options), &manager)),
        ProxyCommand::GrpcProxy => runtime.block_on(serve(grpc::start(&options), &manager)),
    };
    runtime.shutdown_background();
    let ending = ending.map_err(|error| std::io::Error::other(with_quoted_values(error, &quoted)));
    ending.map_or_else(|error| log_fatal("failed to start", &error), exit_by_signal)
}

/// Serves until a signal arrives, and returns its number.
pub(super) async fn serve(
    starting: impl Future<Output = Result<RunningProxy, StartError>>,
    manager: &Manager,
) -> Result<i32, Box<dyn Error>> {
    let mut signals = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let running = tokio::select! {
        running = Box::pin(starting) => running?,
        signal = wait_for_signal(&mut signals) => return Ok(signal),
    };
    manager.notify_ready("forwarding the requests of clients");
    let pings = async {
        while let Some(ping_interval) = manager.ping_interval() {
            manager.ping_watchdog();
            tokio::time::sleep(ping_interval).await;
        }
        std::future::pending().await
    };
    let signal = tokio::select! {
        signal = wait_for_signal(&mut signals) => signal,
        never = pings => never,
    };
    manager.notify_stopping("finishing open requests");
    tokio::select! {
        () = running.server.stop() => {}
        _ = wait_for_signal(&mut signals) => {}
    }
    Ok(signal)
}

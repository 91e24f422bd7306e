//! The main program: arguments, log, member, signals and shutdown.
//!
//! INVARIANT: a process that gets a signal stops gracefully, and then terminates by that signal.

pub mod config;
mod exit_deadline;
pub mod health;
mod lockout;
mod process;
mod proxy;
mod ready_summary;
mod recover;
mod rehearse;
pub(crate) mod reload;
mod restart;
mod restore;
pub mod verify;

use std::error::Error;
use std::os::unix::process::CommandExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use flags::parse::{CommandLineError, ParsedArgs, parse};
use flags::quotes::with_quoted_values;
use flags::settings::{Notice, Settings};
use lifecycle::decision::{RefuseReason, Verdict};
use server::StopReason;
use telemetry::{flush_log, init_queued_log, init_terminal_log};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{error, info, warn};

pub use process::Invocation;

use crate::commands::config::CommandOutput;
use crate::commands::exit_deadline::ExitDeadline;
use crate::commands::process::{
    CLIENT_NAMES, exit_by_signal, log_fatal, log_to_stderr, print_stdout, wait_for_signal,
    write_ignoring_errors,
};
use crate::commands::restart::RestartState;
use crate::config::Config;
use crate::help;
use crate::proxy::flags::ProxyCommand;
use crate::proxy::v2::{self, ProcessRole};
use crate::runtime::launch::{LaunchError, RunningMember};
use crate::runtime::lost_directory::wait_for_removal;
use crate::runtime::systemd::Manager;
use crate::runtime::{allocator, condition, rlimit};

/// Replaces this process by the command-line client.
fn exec_cli_client(invocation: &Invocation, name: &str) -> ExitCode {
    let beside = std::env::current_exe().map(|own| own.with_file_name(name));
    let error = match beside {
        Ok(path) => std::process::Command::new(path).args(&invocation.arguments).exec(),
        Err(error) => error,
    };
    write_ignoring_errors(
        &mut std::io::stderr(),
        &format!("kvorum: cannot run {name} from the same directory: {error}\n"),
    );
    ExitCode::FAILURE
}

/// Runs the program to its end.
pub fn run(mut invocation: Invocation) -> ExitCode {
    allocator::fit_to_limit(memory::MemoryLimit::detect());
    match invocation.take_program_name() {
        Some(name) if CLIENT_NAMES.contains(&name.as_str()) => return exec_cli_client(&invocation, &name),
        Some(name) => invocation.name = name,
        None => {}
    }
    // As in etcd, a subcommand must be exactly the first argument.
    if invocation.arguments.first().is_some_and(|word| word == "health") {
        return health::run(&invocation.arguments[1..]);
    }
    match invocation.arguments.first().map(String::as_str) {
        Some("config") => {
            return print_output(&config::run(&invocation.arguments[1..], &invocation.environment));
        }
        Some("verify") => {
            return print_output(&verify::run(&invocation.arguments[1..], &invocation.environment));
        }
        Some("recover") => return recover::run(&invocation.arguments[1..], &invocation.environment),
        Some("restore") => return restore::run(&invocation.arguments[1..], &invocation.environment),
        Some("rehearse") => {
            invocation.arguments.remove(0);
            return rehearse::run(invocation);
        }
        Some("demo") => {
            let complaint =
                crate::demo::run(&invocation.arguments[1..]).err().map(|error| format!("kvorum: {error}\n"));
            let status = u8::from(complaint.is_some());
            return print_output(&CommandOutput {
                text: String::new(),
                complaint: complaint.unwrap_or_default(),
                status,
            });
        }
        Some("version") => return print_stdout(&help::version(&invocation.name)),
        Some("man") => return print_stdout(&help::manual()),
        Some("completion") => return print_stdout(&help::completion()),
        Some("gateway") => return proxy::run(ProxyCommand::Gateway, &invocation),
        Some("grpc-proxy") => return proxy::run(ProxyCommand::GrpcProxy, &invocation),
        _ => {}
    }
    match parse(invocation.arguments.iter().cloned(), invocation.environment.iter().cloned()) {
        Ok(ParsedArgs::Help) => {
            write_ignoring_errors(&mut std::io::stderr(), &help::usage());
            write_ignoring_errors(&mut std::io::stdout(), &help::flags());
            ExitCode::SUCCESS
        }
        Ok(ParsedArgs::Version) => {
            write_ignoring_errors(&mut std::io::stdout(), &help::version(&invocation.name));
            ExitCode::SUCCESS
        }
        Ok(ParsedArgs::Run(mut settings)) => match RestartState::load(&mut settings, &invocation.environment)
        {
            Ok(restart) => run_member(settings, invocation, &restart),
            Err(refused) => {
                log_to_stderr();
                log_fatal("failed to verify flags", refused.as_ref())
            }
        },
        Err(CommandLineError::Usage { text, advice }) => {
            // At the end, where it is most visible.
            let advice = advice.map_or_default(|advice| format!("{advice}\n"));
            write_ignoring_errors(&mut std::io::stderr(), &format!("{text}\n{}{advice}", help::usage()));
            ExitCode::from(2)
        }
        Err(refused @ CommandLineError::Verify(_)) => {
            log_to_stderr();
            log_fatal("failed to verify flags", &refused)
        }
    }
}

fn print_output(answer: &CommandOutput) -> ExitCode {
    write_ignoring_errors(&mut std::io::stdout(), &answer.text);
    write_ignoring_errors(&mut std::io::stderr(), &answer.complaint);
    ExitCode::from(answer.status)
}

fn run_member(mut settings: Settings, invocation: Invocation, restart: &RestartState) -> ExitCode {
    restart::block_sigpipe();
    let (role, mut config) = match config::read_role_and_config(&mut settings, &invocation.environment) {
        Ok(read) => read,
        Err(error) => {
            log_to_stderr();
            return log_fatal("failed to verify flags", error.as_ref());
        }
    };
    restart.ignore_one_time_flags(&mut config);
    // Before any thread or log file exists. If root lacks the right to do that, it runs as itself.
    drop(datadir::create_files_as_owner_of(&config.data_dir.join("member")));
    // A summary replaces the log lines that scripts wait for.
    let has_summary = ready_summary::is_enabled(&invocation.name, &settings);
    let init = if has_summary { init_terminal_log } else { init_queued_log };
    let log = match init(&config.log) {
        Ok(log) => log,
        Err(error) => {
            log_to_stderr();
            return log_fatal("failed to verify flags", &error);
        }
    };
    // The default hook writes to stderr, which may block before the member learns of the panic.
    std::panic::set_hook(Box::new(
        |panic| error!(%panic, thread = std::thread::current().name(), "a thread has panicked"),
    ));
    for notice in &settings.notices {
        log_notice(notice);
    }
    for (name, _) in invocation.environment.iter().filter(|(_, value)| !value.is_empty()) {
        let flag = name.strip_prefix("KVORUM_").map(|rest| rest.to_ascii_lowercase().replace('_', "-"));
        if flag.is_some_and(|flag| flags::Flag::named(&flag).is_some() && !settings.is_set(&flag)) {
            warn!(
                { "environment-variable" } = name,
                "this variable has no effect; settings begin with ETCD_"
            );
        }
    }
    if let Some(reason) = &config.startup.ignored_settings {
        warn!(reason, "this member ignores settings that were made for another image");
    }
    if let Some(warning) = config.compaction_warning() {
        warn!("{warning}");
    }
    let quoted = settings.quoted_values();
    for warning in &quoted {
        warn!("{warning}");
    }
    if !matches!(role, ProcessRole::Proxy(_)) {
        config.wildcard_warnings().for_each(|warning| warn!("{warning}"));
    }
    if let Some(url) = config.advertise_peer_urls.first().filter(|_| config.startup.has_default_route_url) {
        info!(host = url.host(), "detected default host for advertise");
    }
    if !settings.is_set("data-dir") {
        warn!({ "data-dir" } = %config.data_dir.display(), "'data-dir' was empty; using default");
    }
    allocator::fit_to_limit(config.server.memory.limit);
    rlimit::raise_open_files_limit();
    crate::runtime::failpoint::enable_from_env(&invocation.environment);
    // This runtime accepts connections and waits for signals. Clients are served by the workers.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return log_fatal("failed to start", &error),
    };
    let manager = Manager::from_env(&invocation.environment);
    runtime.spawn(reload::reload_on_sighup(invocation, settings, log, restart.log_level.clone()));
    let serving = AssertUnwindSafe(|| {
        runtime.block_on(serve_member_or_proxy(&role, &config, has_summary, &manager, restart))
    });
    let ending = catch_unwind(serving).unwrap_or_else(|panic| Err(stdx::panic_text(&*panic).into()));
    // The member is already stopped, so the remaining tasks do not affect the data.
    runtime.shutdown_background();
    match ending {
        Ok(Some(signal)) => exit_by_signal(signal),
        Ok(None) => {
            flush_log();
            ExitCode::SUCCESS
        }
        Err(error) if error.downcast_ref().is_some_and(LaunchError::is_about_flags) => {
            log_fatal("failed to serve", &std::io::Error::other(with_quoted_values(error, &quoted)))
        }
        Err(error) => log_fatal("failed to serve", error.as_ref()),
    }
}

/// Runs a member or a v2 proxy. Returns the number of the signal that ended it, if one did.
async fn serve_member_or_proxy(
    role: &ProcessRole,
    config: &Config,
    has_summary: bool,
    manager: &Manager,
    restart: &RestartState,
) -> Result<Option<i32>, Box<dyn Error>> {
    let proxy_options = match role {
        ProcessRole::Proxy(options) => options,
        role => match (serve_member(config, has_summary, manager, restart).await, role) {
            (Err(error), ProcessRole::Fallback(options)) if v2::is_cluster_full(error.as_ref()) => {
                warn!("discovery cluster is full, falling back to proxy");
                options
            }
            (ending, _) => return ending,
        },
    };
    proxy::serve(v2::start(proxy_options, config), manager).await.map(Some)
}

/// Runs the member until a signal arrives, until it is removed from the cluster, or until it fails. Returns the number
/// of the signal, if there was one.
async fn serve_member(
    config: &Config,
    has_summary: bool,
    manager: &Manager,
    restart: &RestartState,
) -> Result<Option<i32>, Box<dyn Error>> {
    let mut signals = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    // With a handler, a write beyond `ulimit -f` fails with an error, instead of ending the process without a message.
    let _file_too_large = signal(SignalKind::from_raw(signal_hook::consts::SIGXFSZ))?;
    info!(
        { "server-version" } = api::version::SERVER, { "kvorum-version" } = help::VERSION, name = config.server.cluster.name,
        { "data-dir" } = %config.data_dir.display(), { "max-request-bytes" } = config.server.api.limits.request_bytes_max,
        { "max-txn-ops" } = config.server.api.limits.txn_ops_max, { "enable-v2" } = config.server.api.enable_v2,
        "starting an etcd server"
    );
    let urls: Vec<String> = config.listen_client_urls.iter().map(ToString::to_string).collect();
    let serving = format!("serving clients at {}", urls.join(", "));
    let (registry, state) = (telemetry::Registry::new(), tokio::sync::watch::Sender::default());
    let mut reporters = tokio::task::JoinSet::new();
    reporters.spawn(condition::publish(
        state.subscribe(),
        registry.clone(),
        manager.clone(),
        serving.clone(),
    ));
    reporters.spawn(ping_watchdog(manager.clone()));
    let is_conversion = datadir::has_etcd_data(&config.data_dir, config.wal_dir.as_deref());
    let mut running = tokio::select! {
        running = RunningMember::start(config, registry, state.clone()) => running?,
        // etcd's units may have a time limit for the start, which a conversion would exceed again and again.
        () = manager.extend_start_timeout(), if is_conversion => unreachable!("it never completes"),
        // Bootstrapping waits for the other initial members without a time limit.
        signal = wait_for_signal(&mut signals) => return Ok(Some(signal)),
    };
    let member = running.member().clone();
    let exit_deadline = ExitDeadline::after_failure_of(member.clone());
    if !has_summary {
        log_urls(config, &member);
    }
    let ready = async {
        member.wait_ready().await;
        // If only an operator can bring about authentication, clients get that reason at once, and do not wait.
        running.serve_clients();
        member.wait_for_required_auth().await;
    };
    let ended = tokio::select! {
        () = ready => None,
        ended = wait_for_member_stop(&member, config, &mut signals) => Some(ended),
    };
    let ended = if let Some(ended) = ended {
        ended
    } else {
        if has_summary {
            flush_log();
            write_ignoring_errors(&mut std::io::stderr(), &ready_summary::ready_text(config, &member));
        } else {
            log_ready(config, &member);
        }
        manager.notify_ready(&serving);
        wait_for_member_stop(&member, config, &mut signals).await
    };
    if ended.is_err()
        && let Some(reason) = member.keep_last_copy().await
    {
        exit_deadline.cancel();
        running.serve_clients();
        manager.notify_ready(reason);
        state.send_replace(types::MemberState::Fenced.because(reason, types::NextStep::None));
        let (own, tls) = (member.peer_status(), running.peer_tls.clone());
        let signal = tokio::select! {
            signal = wait_for_signal(&mut signals) => Some(signal),
            () = wait_for_removal(own, config, tls, &state) => None,
        };
        running.stop().await;
        return Ok(signal);
    }
    if ended.is_err() && (member.needs_restart() || config.startup.would_continue_recovery()) {
        // Open requests would wait for a quorum, or read the old history. For the data, this is the same as a crash.
        let Err(error) = restart.exec();
        warn!(%error, "cannot restart in order to go on with the recovery; start this member again");
    }
    drop(reporters);
    let rejoins = ended.is_err() && config.startup.would_rejoin();
    if !rejoins {
        manager.notify_stopping("transferring leadership and finishing open requests");
    }
    let stopping = async {
        if matches!(ended, Ok(Some(_))) {
            // Clients are still served, so that they do not notice the change of the leader.
            member.step_down().await;
        }
        running.stop().await;
    };
    tokio::select! {
        () = stopping => {}
        signal = wait_for_signal(&mut signals) => {
            // All acknowledged writes are in the WAL, and the next start replays them.
            warn!("received a second signal; exiting immediately");
            // As process 1 of a container, it returns from this call.
            let _: ExitCode = exit_by_signal(signal);
            std::process::exit(0);
        }
    }
    if rejoins {
        // A new process has no file of the old data open, and takes the same path as after a supervisor's restart.
        let Err(error) = restart.exec();
        warn!(%error, "cannot restart in order to rejoin; start this member again");
    }
    if ended.is_ok() {
        info!(name = config.server.cluster.name, { "data-dir" } = %config.data_dir.display(), "closed etcd server");
    }
    ended.map_err(Into::into)
}

/// Waits for the end of the member: the number of a signal, `None` if it was removed from the cluster, or the reason of
/// its failure.
async fn wait_for_member_stop(
    member: &server::Member,
    config: &Config,
    signals: &mut (Signal, Signal),
) -> Result<Option<i32>, String> {
    tokio::select! {
        signal = wait_for_signal(signals) => Ok(Some(signal)),
        end = member.wait_stop_reason() => match end {
            StopReason::Failed(reason) => Err(reason),
            StopReason::Removed if config.startup.verdict() == Some(Verdict::Replaced) => {
                Err(RefuseReason::Fenced(Verdict::Replaced).to_string())
            }
            StopReason::Removed => {
                // Operators search for etcd's words.
                warn!(advice = "set --initial-cluster-state=existing, move the directory aside, and keep it until the cluster is healthy", "data-dir used by this member must be removed");
                Ok(None)
            }
        },
    }
}

/// Logs the URLs of the member, in etcd's words.
fn log_urls(config: &Config, member: &server::Member) {
    let list = |urls: &[types::MemberUrl]| urls.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    info!(
        { "local-member-id" } = %member.id(),
        { "initial-advertise-peer-urls" } = list(&config.advertise_peer_urls),
        { "listen-peer-urls" } = list(&config.listen_peer_urls),
        { "advertise-client-urls" } = list(&config.advertise_client_urls),
        { "listen-client-urls" } = list(&config.listen_client_urls),
        { "listen-metrics-urls" } = list(&config.listen_metrics_urls),
        "now serving peer/client/metrics"
    );
    for url in &config.listen_peer_urls {
        info!(address = url.address(), "serving peer traffic");
    }
}

/// Logs that clients are served, with the lines that other software waits for.
fn log_ready(config: &Config, member: &server::Member) {
    let urls: Vec<String> = config.advertise_client_urls.iter().map(ToString::to_string).collect();
    let version = api::version::CLUSTER;
    let version = version.rsplit_once('.').map_or(version, |(minor, _)| minor);
    info!(
        { "cluster-id" } = %member.cluster(), { "local-member-id" } = %member.id(), { "cluster-version" } = version,
        "set initial cluster version"
    );
    info!({ "cluster-version" } = version, "enabled capabilities for version");
    info!({ "cluster-version" } = version, "cluster version is updated");
    info!(
        { "local-member-id" } = %member.id(), { "cluster-id" } = %member.cluster(),
        { "local-member-attributes" } = format!("{{Name:{} ClientURLs:[{}]}}", config.server.cluster.name, urls.join(" ")),
        "published local member to cluster through raft"
    );
    info!("ready to serve client requests");
    info!(service = "", status = "SERVING", "grpc service status changed");
    for url in &config.listen_client_urls {
        let address = url.address();
        if url.scheme().is_tls() {
            info!(traffic = "grpc+http", address, "serving client traffic securely");
            continue;
        }
        info!(
            traffic = "grpc+http",
            address, "serving client traffic insecurely; this is strongly discouraged!"
        );
    }
    for url in &config.listen_metrics_urls {
        info!(address = url.to_string(), "serving metrics");
    }
}

/// Sends watchdog messages in every state, because a restart ends none of them. After the process has executed itself again,
/// the watchdog runs from the beginning.
async fn ping_watchdog(manager: Manager) {
    let Some(ping_interval) = manager.ping_interval() else { return };
    let mut rounds = tokio::time::interval(ping_interval);
    loop {
        rounds.tick().await;
        manager.ping_watchdog();
    }
}

fn log_notice(notice: &Notice) {
    match notice {
        Notice::VariableUsed { name, value } => {
            info!(
                { "variable-name" } = name,
                { "variable-value" } = value,
                "recognized and used environment variable"
            );
        }
        Notice::VariableUnknown { name } => {
            warn!({ "environment-variable" } = name, "unrecognized environment variable");
        }
        Notice::Overruled { name, loser, winner } => warn!(
            { "flag-name" } = name, %loser, %winner,
            "a setting has two values: flags override variables, and variables override the file unless they would \
             weaken its security or hide its data"
        ),
        Notice::FlagIgnored { name, reason } => warn!({ "flag-name" } = name, reason, "flag has no effect"),
        Notice::FlagForgotten { name } => {
            warn!({ "flag-name" } = name, "flag is no longer supported - ignoring");
        }
        Notice::OlderName { name, newer } => {
            info!({ "flag-name" } = name, newer, "flag has been renamed");
        }
    }
}

//! `lock`: holds a named lock while a command runs, or until interrupted.

use std::ffi::OsString;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use clap::Args;
use client::{KeepAlive, KeepAliveEvent};
use proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};

use crate::commands::support::common;
use crate::commands::support::signal::StopSignal;
use crate::error::{CliError, CliResult, exit};
use crate::flags::parse_seconds;
use crate::session::Session;

/// The timeout for revoking the lease at the end.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  kvorumctl lock deploy -- ./deploy.sh --fast")]
pub(crate) struct LockArgs {
    /// Name of the lock, and a command to run while holding it.
    #[arg(value_name = "NAME [COMMAND ...]")]
    args: Vec<OsString>,
    /// Command after `--`.
    #[arg(last = true, hide = true)]
    command: Vec<OsString>,
    /// Seconds until the lock is released if this program dies.
    #[arg(long, default_value = "10", value_parser = parse_seconds, value_name = "SECONDS")]
    ttl: i64,
}

/// A lease that is kept alive and revoked at the end.
pub(crate) struct LeaseSession {
    pub(crate) lease: i64,
    keep_alive: KeepAlive,
}

impl LockArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let mut words = self.args.into_iter().chain(self.command);
        let Some(name) = words.next() else {
            let text = "lock takes a lock name argument and an optional command to execute";
            return Err(CliError::bad_arguments(text));
        };
        let command: Vec<OsString> = words.collect();
        let mut stop = StopSignal::listen()?;
        let mut held = tokio::select! {
            held = LeaseSession::grant(session, self.ttl) => held?,
            () = stop.recv() => return Err(CliError::general("context canceled")),
        };
        let request = LockRequest { name: common::arg_bytes(name), lease: held.lease };
        let locked = tokio::select! {
            locked = session.client.call(request, None) => locked.map_err(CliError::from),
            () = held.wait_expired() => Err(CliError::general("session expired")),
            () = stop.recv() => Err(CliError::general("context canceled")),
        };
        let done = match locked {
            Err(failure) => Err(failure),
            Ok(lock) if command.is_empty() => hold_lock(session, &lock, &mut held, &mut stop).await,
            Ok(lock) => run(&lock, &command).await,
        };
        held.revoke(session).await;
        done
    }
}

/// Prints the key and waits.
async fn hold_lock(
    session: &Session,
    lock: &LockResponse,
    held: &mut LeaseSession,
    stop: &mut StopSignal,
) -> CliResult {
    let reply = session.call(RangeRequest { key: lock.key.clone(), ..Default::default() }).await?;
    if reply.kvs.is_empty() {
        return Err(CliError::general("lock lost on init"));
    }
    session.show(&reply)?;
    tokio::select! {
        () = stop.recv() => {
            let unlock = UnlockRequest { key: lock.key.clone() };
            session.client.call(unlock, Some(RELEASE_TIMEOUT)).await?;
            Ok(())
        }
        () = held.wait_expired() => Err(CliError::general("session expired")),
    }
}

/// Runs a command while holding the lock. Its exit code becomes that of the program.
async fn run(lock: &LockResponse, command: &[OsString]) -> CliResult {
    let revision = lock.header.map_or(0, |header| header.revision);
    let variables = [
        ("ETCD_LOCK_KEY", String::from_utf8_lossy(&lock.key).into_owned()),
        ("ETCD_LOCK_REV", revision.to_string()),
    ];
    let status = run_child_process(command, &variables).await.map_err(CliError::general)?;
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => {
            Err(CliError::new(u8::try_from(code).unwrap_or(exit::ERROR), format!("exit status {code}")))
        }
        // As in etcdctl, if a signal has ended it.
        None => Err(CliError::new(u8::MAX, status.to_string())),
    }
}

/// Runs a command with additional environment variables and waits for it.
pub(crate) async fn run_child_process(
    command: &[OsString],
    variables: &[(&str, String)],
) -> Result<ExitStatus, String> {
    let (program, arguments) = command.split_first().ok_or("no command is given")?;
    let shown = program.to_string_lossy();
    let mut child = Command::new(program);
    child.args(arguments).envs(variables.iter().map(|(name, value)| (*name, value)));
    child.stdin(Stdio::null());
    // Waits in a separate thread, so that leases are still kept alive.
    let waited = tokio::task::spawn_blocking(move || child.status()).await;
    waited.map_err(|error| error.to_string())?.map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound if !shown.contains('/') => {
            format!("exec: {shown:?}: executable file not found in $PATH")
        }
        _ => format!("fork/exec {shown}: {error}"),
    })
}

impl LeaseSession {
    /// Grants a lease with this TTL and keeps it alive.
    pub(crate) async fn grant(session: &Session, ttl: i64) -> Result<Self, CliError> {
        let granted =
            session.client.call(LeaseGrantRequest { ttl, id: 0 }, session.long_command_timeout()).await?;
        Ok(Self { lease: granted.id, keep_alive: KeepAlive::start(&session.client, granted.id) })
    }

    /// Waits until the lease is lost.
    pub(crate) async fn wait_expired(&mut self) {
        while let Some(Ok(KeepAliveEvent::Kept(_))) = self.keep_alive.next().await {}
    }

    /// Revokes the lease, which also deletes its keys.
    pub(crate) async fn revoke(self, session: &Session) {
        drop(self.keep_alive);
        // Ignore errors: the lease expires anyway.
        let _lost = session.client.call(LeaseRevokeRequest { id: self.lease }, Some(RELEASE_TIMEOUT)).await;
    }
}

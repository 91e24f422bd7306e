//! Runs the command of `lock` below a [supervisor](super::supervisor), and tells that how long the lock is held.

use std::ffi::OsString;
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::pin::pin;
use std::process::{Command, Stdio};

use proto::v3lockpb::LockResponse;
use rustix::io::{FdFlags, fcntl_setfd};
use tokio::io::AsyncWriteExt as _;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

use super::deadline;
use super::lease_session::{LeaseSession, Loss};
use super::process_tree::{adopt_orphans, descendants};
use super::supervisor::{self, Message, setup_error, stop_processes};
use crate::commands::support::signal::StopSignal;
use crate::error::{CliError, CliResult, exit};
use crate::output::etcdctl_compat;

/// Runs a command while `lock` is held. Its exit code becomes that of the program.
pub(super) async fn run_under_lock(
    lease: &LeaseSession,
    lock: &LockResponse,
    command: &[OsString],
    stop: &mut StopSignal,
) -> CliResult {
    let revision = lock.header.map_or(0, |header| header.revision);
    // A shell that has replaced itself by this program may have left children, which are no part of the command.
    let inherited = descendants(&[]);
    adopt_orphans().map_err(setup_error)?;
    // If the parent has left SIGCHLD ignored, the exit status of the supervisor would be discarded.
    let _handler = signal(SignalKind::child()).map_err(setup_error)?;
    let (mut sender, receiver) = pipe::pipe().map_err(setup_error)?;
    fcntl_setfd(&receiver, FdFlags::empty()).map_err(setup_error)?;
    // This path also works if the program was upgraded during the wait for the lock.
    let mut child = Command::new("/proc/self/exe")
        .arg0(supervisor::NAME)
        .arg(if etcdctl_compat::is_active() { "compat" } else { supervisor::OWN_STYLE })
        .arg(format!("/proc/self/fd/{}", receiver.as_raw_fd()))
        .args(command)
        .env("ETCD_LOCK_KEY", &*String::from_utf8_lossy(&lock.key))
        .env("ETCD_LOCK_REV", revision.to_string())
        // Scripts rely on a command that does not consume their input.
        .stdin(Stdio::null())
        .spawn()
        .map_err(setup_error)?;
    drop(receiver);

    let mut exited = tokio::task::spawn_blocking(move || child.wait());
    let (mut deleted, mut is_deleted) = (pin!(lease.wait_deleted(&lock.key, revision)), false);
    let mut deadlines = lease.deadlines();
    let mut message = Message::Renewed(*deadlines.borrow_and_update());
    let status = loop {
        // It fails if the supervisor has exited.
        let _closed = sender.write_all(message.encode().as_bytes()).await;
        message = tokio::select! {
            status = &mut exited => break status,
            Ok(()) = deadlines.changed() => Message::Renewed(*deadlines.borrow_and_update()),
            () = &mut deleted, if !is_deleted => Message::KeyDeleted,
            () = stop.recv() => Message::Interrupted,
        };
        is_deleted |= message == Message::KeyDeleted;
    };

    match status.ok().and_then(Result::ok).and_then(|status| status.code()) {
        Some(0) if is_deleted || lease.is_deleted(&lock.key).await => Err(CliError::general(format!(
            "the lock was lost before the command ended: {}",
            Loss::KeyDeleted.reason()
        ))),
        Some(0) => Ok(()),
        // The supervisor has printed the message.
        Some(code) => Err(CliError::silent(u8::try_from(code).unwrap_or(exit::ERROR))),
        None => {
            Err(stop_processes(|| descendants(&inherited), deadline::now(), "its supervisor was killed")
                .await)
        }
    }
}

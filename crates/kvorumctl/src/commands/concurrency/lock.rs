//! `lock`: holds a named lock while a command runs, or until interrupted.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use proto::v3lockpb::{LockRequest, UnlockRequest};

use super::lease_session::LeaseSession;
use super::supervised::run_under_lock;
use crate::commands::support::signal::StopSignal;
use crate::commands::support::{common, slips};
use crate::error::{CliError, CliResult};
use crate::flags::parse_seconds;
use crate::session::Session;

/// The timeout for releasing the lock at the end.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(
    after_help = "The command and its children are stopped before the lock can expire: with SIGTERM when a fifth of the TTL is \
                  left, at most 10 seconds, and with SIGKILL shortly before its end. They are also stopped if the lock's key is \
                  deleted, or if this program is killed or stays suspended. The exit status is then 1. To outlast the loss of a \
                  member, name all members in --endpoints. To outlast a longer outage, raise --ttl.\n\nExample:\n  kvorumctl lock deploy -- ./deploy.sh --fast"
)]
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

impl LockArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let mut words = self.args.into_iter().chain(self.command);
        let Some(name) = words.next() else {
            let text = "lock takes a lock name argument and an optional command to execute";
            return Err(CliError::bad_arguments(text));
        };
        if name.is_empty() {
            slips::refuse("the name of the lock is empty")?;
        }
        let command: Vec<OsString> = words.collect();
        let mut stop = StopSignal::listen()?;
        let lease = tokio::select! {
            lease = LeaseSession::grant(session, self.ttl) => lease?,
            () = stop.recv() => return Err(CliError::general("context canceled")),
        };
        let request = LockRequest { name: common::arg_bytes(name), lease: lease.lease };
        let locked = tokio::select! {
            locked = lease.acquire(request) => locked,
            () = stop.recv() => Err(CliError::general("context canceled")),
        };
        let done = match locked {
            Err(failure) => Err(failure),
            Ok(lock) if command.is_empty() => {
                lease.show_and_hold(session, &lock.key, &mut stop).await?;
                let unlock = UnlockRequest { key: lock.key };
                session.client.call(unlock, Some(RELEASE_TIMEOUT)).await.map(drop).map_err(CliError::from)
            }
            Ok(lock) => run_under_lock(&lease, &lock, &command, &mut stop).await,
        };
        lease.revoke().await;
        done
    }
}

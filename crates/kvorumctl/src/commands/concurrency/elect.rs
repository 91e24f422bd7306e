//! `elect`: takes part in an election, or observes its leaders.

use std::time::Duration;

use clap::Args;
use client::{ClientError, Code};
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::v3electionpb::{CampaignRequest, LeaderRequest, ResignRequest};
use tokio::time::sleep;

use crate::commands::concurrency::lease_session::LeaseSession;
use crate::commands::support::common::key_range;
use crate::commands::support::signal::StopSignal;
use crate::commands::support::slips;
use crate::error::{CliError, CliResult};
use crate::session::Session;

/// The TTL of the lease in seconds: how long the leadership lasts if the program dies.
const TTL: i64 = 60;

/// The timeout for giving up the leadership at the end.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before a closed stream is reopened.
const REOPEN_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvorumctl elect master node-1\n  kvorumctl elect master --listen")]
pub(crate) struct ElectArgs {
    /// Name of the election, and the value to announce as its leader.
    #[arg(value_name = "ELECTION [PROPOSAL]")]
    args: Vec<String>,
    /// Print the leader and each new one, without taking part.
    #[arg(short, long)]
    listen: bool,
}

impl ElectArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let mut args = self.args.into_iter();
        let (Some(election), proposal, None) = (args.next(), args.next(), args.next()) else {
            let text = "elect takes one election name argument and an optional proposal argument";
            return Err(CliError::bad_arguments(text));
        };
        if election.is_empty() {
            slips::refuse("the name of the election is empty")?;
        }
        match (proposal, self.listen) {
            (None, true) => observe(session, election).await,
            (None, false) => Err(CliError::bad_arguments("no proposal argument but -l not set")),
            (Some(_), true) => Err(CliError::bad_arguments("proposal given but -l is set")),
            (Some(proposal), false) => campaign(session, election, proposal).await,
        }
    }
}

async fn campaign(session: &Session, election: String, proposal: String) -> CliResult {
    let mut stop = StopSignal::listen()?;
    let lease = tokio::select! {
        lease = LeaseSession::grant(session, TTL) => lease?,
        () = stop.recv() => return Err(CliError::general("context canceled")),
    };
    let name = election.into_bytes().into();
    let request = CampaignRequest { name, lease: lease.lease, value: proposal.into_bytes().into() };
    let elected = tokio::select! {
        elected = lease.acquire(request) => elected,
        () = stop.recv() => Err(CliError::general("context canceled")),
    };
    let done = match elected {
        Ok(elected) => {
            let leader = elected.leader.unwrap_or_default();
            let held = lease.show_and_hold(session, &leader.key, &mut stop).await;
            held.map_err(|failure| failure.wrap_message("elect: {}"))?;
            let resign = ResignRequest { leader: Some(leader) };
            session.client.call(resign, Some(RESIGN_TIMEOUT)).await.map(drop).map_err(CliError::from)
        }
        Err(failure) => Err(failure),
    };
    lease.revoke().await;
    done
}

/// Fails if this user may not observe the election. The service does not say why it has ended, so this reads the same keys.
async fn check_observe_permission(session: &Session, revision_request: &LeaderRequest) -> CliResult {
    let (key, range_end) = key_range([&revision_request.name, &b"/"[..]].concat().into(), true, false);
    let request = RangeRequest { key, range_end, limit: 1, ..Default::default() };
    match session.client.call(request, session.timeout()).await {
        Err(error)
            if matches!(
                error.code(),
                Some(Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument)
            ) =>
        {
            Err(error.into())
        }
        // Any other error may be transient.
        _ => Ok(()),
    }
}

/// Prints each leader until interrupted.
async fn observe(session: &Session, election: String) -> CliResult {
    let mut stop = StopSignal::listen()?;
    let request = LeaderRequest { name: election.into_bytes().into() };
    let mut last = None;
    loop {
        let mut leaders = tokio::select! {
            leaders = session.client.call_streaming(request.clone(), None) => leaders?,
            () = stop.recv() => return Ok(()),
        };
        loop {
            let leader = tokio::select! {
                leader = leaders.next() => leader,
                () = stop.recv() => return Ok(()),
            };
            let leader = match leader {
                Some(Ok(leader)) => leader,
                Some(Err(ClientError::Refused(status))) if status.code() != Code::Unavailable => {
                    check_observe_permission(session, &request).await?;
                    break;
                }
                _ => break,
            };
            // After a reconnect, the stream starts with the leader that was printed last.
            if leader.kv != last {
                last.clone_from(&leader.kv);
                let kvs = leader.kv.into_iter().collect();
                session.show(&RangeResponse { header: leader.header, kvs, ..Default::default() })?;
            }
        }
        sleep(REOPEN_DELAY).await;
    }
}

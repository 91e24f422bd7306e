//! `cluster-health`: checks each member at its advertised client URLs.

use std::time::Duration;

use clap::Args;
use client::{Endpoint, HttpRequest};
use serde_json::Value;

use super::error::{EXIT_SERVER, EXIT_UNHEALTHY};
use super::output::str_field;
use super::session::{V2Session, string_list};
use crate::error::{CliError, CliResult};
use crate::output::{eprint_line, print_line};

/// The timeout for one member.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(super) struct ClusterHealthArgs {
    /// Check again every 10 seconds, until interrupted.
    #[arg(short, long)]
    forever: bool,
}

impl ClusterHealthArgs {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        let members = match session.members().await {
            Ok(members) if !members.is_empty() => members,
            _ => {
                eprint_line("cluster may be unhealthy: failed to list members");
                return Err(CliError::silent(EXIT_SERVER));
            }
        };
        loop {
            let mut healthy = 0;
            for member in &members {
                healthy += usize::from(check_member(session, member).await?);
            }
            match healthy {
                0 => print_line("cluster is unavailable")?,
                all if all == members.len() => print_line("cluster is healthy")?,
                _ => print_line("cluster is degraded")?,
            }
            if !self.forever {
                return if healthy == members.len() { Ok(()) } else { Err(CliError::silent(EXIT_UNHEALTHY)) };
            }
            print_line("\nnext check after 10 second...\n")?;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Checks one member and prints the result. Returns whether it is healthy.
async fn check_member(session: &V2Session, member: &Value) -> Result<bool, CliError> {
    let (id, urls) = (str_field(member, "id"), string_list(&member["clientURLs"]));
    if urls.is_empty() {
        print_line(&format!("member {id} is unreachable: no available published client urls"))?;
        return Ok(false);
    }
    for url in &urls {
        let failed = |reason: String| {
            print_line(&format!("failed to check the health of member {id} on {url}: {reason}"))
        };
        let endpoint = match Endpoint::parse(url) {
            Ok(endpoint) => endpoint,
            Err(error) => {
                failed(error.to_string())?;
                continue;
            }
        };
        let only = session.client.for_endpoint(&endpoint);
        match only.http_request(&HttpRequest::get("/health"), Some(HEALTH_TIMEOUT)).await {
            Ok(page) => {
                let health: Value = serde_json::from_slice(&page.body).unwrap_or_default();
                let is_healthy = str_field(&health, "health") == "true";
                let word = if is_healthy { "healthy" } else { "unhealthy" };
                print_line(&format!("member {id} is {word}: got {word} result from {url}"))?;
                return Ok(is_healthy);
            }
            Err(cause) => {
                let reason =
                    cause.failures().first().map_or_else(|| cause.to_string(), |known| known.reason.clone());
                failed(reason)?;
            }
        }
    }
    print_line(&format!("member {id} is unreachable: [{}] are all unreachable", urls.join(" ")))?;
    Ok(false)
}

//! `raise-level`: raises the cluster beyond the level of the previous release.

use client::{ClientError, Code};
use proto::kvorumpb::{LevelRaiseRequest, LevelRaiseResponse};

use crate::commands::support::common::TextReply;
use crate::error::{CliError, CliResult};
use crate::session::Session;

pub(crate) const HELP: &str = "After an upgrade, the cluster keeps a level that the previous release can open. Run this command when all \
                               members have the new version, and you trust it. No member restarts. From then on, a rollback needs a snapshot.";

pub(crate) async fn run(session: &Session) -> CliResult {
    let reply = call(session).await?;
    let LevelRaiseResponse { previous_level, level, .. } = reply;
    let sentence = if previous_level < level {
        format!("The level has risen from {previous_level} to {level}. A rollback now needs a snapshot.")
    } else {
        format!("The cluster has level {previous_level} already, and no member supports a higher one.")
    };
    session.show(&TextReply::new(sentence, "kvorumpb.LevelRaiseResponse", reply.header, &reply))
}

/// A member that is not upgraded yet does not know the call, so the other endpoints get it too.
pub(crate) async fn call(session: &Session) -> Result<LevelRaiseResponse, CliError> {
    let is_unknown = |error: &ClientError| error.code() == Some(Code::Unimplemented);
    match session.client.call(LevelRaiseRequest {}, session.timeout()).await {
        Err(error) if is_unknown(&error) => {}
        result => return Ok(result?),
    }
    let mut outdated = Vec::new();
    for endpoint in session.client.endpoints() {
        match session.client.for_endpoint(endpoint).call(LevelRaiseRequest {}, session.timeout()).await {
            Err(error) if is_unknown(&error) => outdated.push(endpoint.to_string()),
            Err(error) if error.code() != Some(Code::FailedPrecondition) => {}
            result => return Ok(result?),
        }
    }
    Err(CliError::general(format!(
        "the level cannot rise, because these endpoints run an older version, or etcd: {}. Upgrade all members first",
        outdated.join(", ")
    )))
}

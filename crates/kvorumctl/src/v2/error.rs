//! Errors of v2 commands. Their exit codes and messages differ from v3.

use std::ffi::OsStr;

use client::ClientError;
use serde_json::Value;

use crate::commands::support::slips;
use crate::error::{CliError, CliResult, exit};

/// A member returned an error, or none responded.
pub(super) const EXIT_SERVER: u8 = 4;
/// No member responded to a request for the list of members.
pub(super) const EXIT_CONNECTION: u8 = 2;
/// At least one member is unhealthy.
pub(super) const EXIT_UNHEALTHY: u8 = 5;

/// Invalid arguments.
pub(super) fn usage_error(text: &str) -> CliError {
    CliError::general(format!(" {text}"))
}

/// [`slips::refuse`], with the form and the exit code of v2.
pub(super) fn refuse_slip(text: &str) -> CliResult {
    slips::refuse(text).map_err(|_| usage_error(text))
}

/// [`slips::refuse_extra_args`], with the form and the exit code of v2.
pub(super) fn refuse_extra_args(args: &[impl AsRef<OsStr>], count_max: usize) -> CliResult {
    slips::refuse_extra_args(args, count_max)
        .map_err(|failure| usage_error(&failure.text.unwrap_or_default()))
}

/// Converts an error into a message without the prefix `Error:`.
pub(super) fn strip_error_prefix(failure: CliError) -> CliError {
    let details = failure.text.into_iter().chain(failure.details).collect();
    CliError { status: exit::ERROR, text: None, details }
}

/// A message without the prefix `Error:`.
pub(super) fn plain_error(text: impl Into<String>) -> CliError {
    CliError { status: exit::ERROR, text: None, details: vec![text.into()] }
}

/// An error returned for a request about keys.
pub(super) fn keys_api_error(body: &Value) -> CliError {
    let text = |field: &str| body[field].as_str().unwrap_or_default();
    let number = |field: &str| body[field].as_u64().unwrap_or_default();
    let sentence =
        format!(" {}: {} ({}) [{}]", number("errorCode"), text("message"), text("cause"), number("index"));
    let mut error = CliError::new(EXIT_SERVER, sentence);
    if number("errorCode") == 300 && text("cause").ends_with("database space exceeded") {
        error.details.push("hint: without ETCDCTL_API=2, `kvorumctl status` shows which limit is reached, and `kvorumctl keys stat` where the keys are".to_owned());
    }
    error
}

/// No endpoint responded; lists the failure of each.
pub(super) fn unavailable_error(error: &ClientError, status: u8) -> CliError {
    if error.failures().is_empty() || matches!(error, ClientError::Broken { .. }) {
        let details =
            error.failures().iter().map(|failure| format!("endpoint {}: {}", failure.place, failure.reason));
        return CliError { status, text: Some(format!(" {error}")), details: details.collect() };
    }
    let reasons = error.failures().iter().enumerate().map(|(at, failure)| {
        let host = failure.place.rsplit('/').next().unwrap_or_default();
        let reason = if failure.kind == client::FailureKind::ConnectionRefused {
            format!("dial tcp {host}: connect: connection refused")
        } else {
            format!("{host}: {}", failure.reason)
        };
        format!("error #{at}: {reason}")
    });
    let reasons: Vec<String> = reasons.collect();
    let text = format!(" client: etcd cluster is unavailable or misconfigured; {}", reasons.join("; "));
    let details = std::iter::once(String::new()).chain(reasons).collect();
    CliError { status, text: Some(text), details }
}

//! Errors of commands: the exit code and message of etcdctl, with additional hints.

use std::fmt::Write as _;

use client::{ClientError, FailureKind};
use tls::RejectionKind;

/// Exit codes, as in etcdctl.
pub(crate) mod exit {
    /// A member returned an error, or did not respond.
    pub(crate) const ERROR: u8 = 1;
    /// The connection or the authentication failed.
    pub(crate) const BAD_CONNECTION: u8 = 2;
    /// The input is invalid.
    pub(crate) const INVALID_INPUT: u8 = 3;
    /// An output format or option is not supported.
    pub(crate) const BAD_FEATURE: u8 = 4;
    /// The command was interrupted.
    pub(crate) const INTERRUPTED: u8 = 5;
    /// Reading or writing a file or stream failed.
    pub(crate) const IO: u8 = 6;
    /// The arguments are invalid.
    pub(crate) const BAD_ARGUMENTS: u8 = 128;
}

const NO_CLIENT_PORT: &str = "the endpoint answers, but does not serve the v3 API";

/// An error message and the exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CliError {
    pub(crate) status: u8,
    /// Printed after `Error: `. Without it, no such line is printed.
    pub(crate) text: Option<String>,
    /// Further lines.
    pub(crate) details: Vec<String>,
}

/// The result of a command.
pub(crate) type CliResult = Result<(), CliError>;

impl CliError {
    pub(crate) fn new(status: u8, text: impl Into<String>) -> Self {
        Self { status, text: Some(text.into()), details: Vec::new() }
    }

    /// An error whose message was already printed.
    pub(crate) fn silent(status: u8) -> Self {
        Self { status, text: None, details: Vec::new() }
    }

    pub(crate) fn bad_arguments(text: impl Into<String>) -> Self {
        Self::new(exit::BAD_ARGUMENTS, text)
    }

    pub(crate) fn general(text: impl Into<String>) -> Self {
        Self::new(exit::ERROR, text)
    }

    pub(crate) fn io(text: impl Into<String>) -> Self {
        Self::new(exit::IO, text)
    }

    /// Replaces the exit code.
    pub(crate) fn with_status(self, status: u8) -> Self {
        Self { status, ..self }
    }

    /// Embeds the message in a sentence, in place of `{}`.
    pub(crate) fn wrap_message(self, sentence: &str) -> Self {
        let text = self.text.map(|text| sentence.replacen("{}", &text, 1));
        Self { text, ..self }
    }

    /// The text for stderr.
    pub(crate) fn to_text(&self) -> String {
        let mut lines = String::new();
        if let Some(text) = &self.text {
            let _ = writeln!(lines, "Error: {text}");
        }
        for detail in &self.details {
            let _ = writeln!(lines, "{detail}");
        }
        lines
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        let status =
            if matches!(error, ClientError::Credentials(_)) { exit::BAD_CONNECTION } else { exit::ERROR };
        let text = etcdctl_message(&error);
        let mut details: Vec<String> = error
            .failures()
            .iter()
            .map(|failure| format!("endpoint {}: {}", failure.place, failure.reason))
            .collect();
        if matches!(error, ClientError::Deadline { may_have_happened: true, .. }) {
            details.push("the request may have been executed".to_owned());
        }
        details.extend(hint_for_error(&error, &text).map(|hint| format!("hint: {hint}")));
        Self { status, text: Some(text), details }
    }
}

/// The message in etcdctl's format. Errors unknown to etcdctl are printed as gRPC errors.
fn etcdctl_message(error: &ClientError) -> String {
    match error {
        ClientError::Refused(status) if status.message().ends_with("status: 404 Not Found") => {
            NO_CLIENT_PORT.to_owned()
        }
        ClientError::Refused(status) if !status.message().starts_with("etcdserver: ") => {
            format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
        }
        ClientError::Credentials(error) => etcdctl_message(error),
        error => error.to_string(),
    }
}

const PEER_PORT_HINT: &str =
    "this looks like a peer port (2380) or a metrics port: use the client port, usually 2379";

const QUORUM_HINT: &str = "the cluster needs a quorum, so more than half of the voters must run: check with `endpoint health --cluster`";

/// A hint for an endpoint that accepted the socket, but did not get as far as the request.
fn connection_hint(failure: &client::EndpointFailure) -> Option<&'static str> {
    const CERTIFICATE_HINT: &str =
        "the member requires a client certificate from a CA that it trusts: use --cert and --key";
    Some(match failure.kind {
        FailureKind::Tls(RejectionKind::NotTls) => {
            "this port does not use TLS: use http://, and leave out --cacert, --cert and --key"
        }
        FailureKind::Tls(RejectionKind::UnknownAuthority) => {
            "name the CA that has signed the member's certificate with --cacert"
        }
        // rustls has one error for this, for a certificate without any names, and for a name that is not allowed.
        FailureKind::Tls(_) if failure.reason.contains("certificate is valid for") => {
            "use a name that the certificate has, or create one with this name"
        }
        FailureKind::Tls(
            RejectionKind::CertificateRequired | RejectionKind::CertificateRejected | RejectionKind::Alert,
        ) => CERTIFICATE_HINT,
        FailureKind::Closed if failure.place.starts_with("https") => CERTIFICATE_HINT,
        FailureKind::Closed => "this port seems to require TLS: use https://, with --cacert",
        FailureKind::NotHttp2 => PEER_PORT_HINT,
        FailureKind::LoginTimeout => {
            "a login needs a quorum, so more than half of the voters must run; with a client certificate, `status` works without --user"
        }
        _ if failure.reason.contains("no leader") => QUORUM_HINT,
        _ => return None,
    })
}

/// A hint for solving the problem.
fn hint_for_error(error: &ClientError, text: &str) -> Option<&'static str> {
    const HINTS: [(&str, &str); 15] = [
        (NO_CLIENT_PORT, PEER_PORT_HINT),
        (
            "database space exceeded",
            "the database is full, or was: `kvorumctl alarm resolve` frees space and disarms the alarm. Without an alarm, only \
             this member has a full disk or too small a quota",
        ),
        (
            "required revision has been compacted",
            "the history is already compacted up to that revision or beyond it: use a newer one",
        ),
        (
            "required revision is a future revision",
            "the cluster has not reached that revision: `endpoint status -w fields` shows where it is",
        ),
        (
            "trying to send message larger than max",
            "use smaller values, or raise --max-request-bytes, here and on every member, and --max-send-bytes on a proxy",
        ),
        ("user name is empty", "authentication is on: use --user NAME[:PASSWORD]"),
        ("needs a root of v2", "use --user with a v2 user that has the role root"),
        (
            "permission denied",
            "`user get NAME --detail` shows what the user may do; while only v2 has users, bridged keys need its role guest, or --user with a root of v2",
        ),
        ("authentication failed", "check --user and --password"),
        ("no leader", QUORUM_HINT),
        (
            "unhealthy cluster",
            "a member is down, or has been connected for less than five seconds: check with `status`, and try again",
        ),
        ("unknown service kvorumpb.Sites", "sites need Kvorum 0.4 or later on all members"),
        ("bad leader transferee", "only a voter can lead; `site promote` gives the votes to a standby site"),
        ("too many requests", "the cluster is overloaded: try again, or send fewer requests at a time"),
        ("requested lease not found", "the lease has expired or never existed: `lease list` shows all"),
    ];
    if let Some(hint) = error.failures().iter().find_map(connection_hint) {
        return Some(hint);
    }
    if matches!(error, ClientError::Deadline { failures, .. } if !failures.is_empty()) {
        return Some(
            "is a member running there? Set its address with --endpoints; wait longer with --command-timeout",
        );
    }
    HINTS.iter().find(|(part, _)| text.contains(part)).map(|(_, hint)| *hint)
}

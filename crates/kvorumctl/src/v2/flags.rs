//! The flags that all v2 commands share.

use clap::Args;

use crate::flags::parse_duration;

/// The flags that all commands share.
#[derive(Clone, Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a separate flag")]
pub(super) struct GlobalFlags {
    /// Print each request on stderr.
    #[arg(long)]
    pub(super) debug: bool,
    /// Use only the given endpoints, not those that the cluster announces.
    #[arg(long)]
    pub(super) no_sync: bool,
    /// Output format: simple, extended or json.
    #[arg(short = 'o', long, default_value = "simple", value_name = "FORM")]
    pub(super) output: String,
    /// Domain to look up endpoints in, by its DNS SRV records.
    #[arg(short = 'D', long, value_name = "DOMAIN")]
    pub(super) discovery_srv: Option<String>,
    /// Accept SRV records of endpoints without TLS.
    #[arg(long)]
    pub(super) insecure_discovery: bool,
    /// Members to connect to.
    #[arg(long, visible_aliases = ["endpoint", "peers"], short_alias = 'C', value_delimiter = ',', value_name = "URLS")]
    pub(super) endpoints: Vec<String>,
    /// Client certificate.
    #[arg(long, value_name = "FILE")]
    pub(super) cert_file: Option<String>,
    /// Private key of the client certificate.
    #[arg(long, value_name = "FILE")]
    pub(super) key_file: Option<String>,
    /// CA certificates that the server's certificate must be signed by.
    #[arg(long, value_name = "FILE")]
    pub(super) ca_file: Option<String>,
    /// User to authenticate as. Without a password, it asks for one.
    #[arg(short = 'u', long, value_name = "NAME[:PASSWORD]")]
    pub(super) username: Option<String>,
    /// Password of the user.
    #[arg(long, value_name = "PASSWORD")]
    pub(super) password: Option<String>,
    /// Timeout of one request.
    #[arg(long, default_value = "2s", value_parser = parse_duration, value_name = "TIME")]
    pub(super) timeout: std::time::Duration,
    /// Timeout of a command, except for watches.
    #[arg(long, default_value = "5s", value_parser = parse_duration, value_name = "TIME")]
    pub(super) total_timeout: std::time::Duration,
    /// Print the version.
    #[arg(short = 'v', long)]
    pub(super) version: bool,
}

//! Commands for keys and directories.

use std::fmt::Write as _;
use std::io::{self, Read as _};

use clap::Args;
use client::Method;

use super::error::{keys_api_error, refuse_extra_args, refuse_slip, usage_error};
use super::output::Format;
use super::session::{RequestBody, V2Reply, V2Session, key_path};
use crate::error::{CliError, CliResult, exit};
use crate::flags::parse_bool;
use crate::output::print;

/// The maximum size of a value from stdin, in bytes.
const VALUE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The fields of a query or a form.
pub(super) type FormParams = Vec<(&'static str, String)>;

#[derive(Debug, Args)]
pub(super) struct GetArgs {
    #[arg(value_name = "KEY")]
    args: Vec<String>,
    /// Sort by name.
    #[arg(long)]
    sort: bool,
    #[command(flatten)]
    pub(super) consistency: QuorumArg,
}

#[derive(Debug, Args)]
pub(super) struct LsArgs {
    #[arg(value_name = "KEY")]
    args: Vec<String>,
    /// Sort by name.
    #[arg(long)]
    sort: bool,
    /// List everything below it, too.
    #[arg(short, long)]
    recursive: bool,
    /// Add a slash to directories.
    #[arg(short = 'p')]
    slash: bool,
    #[command(flatten)]
    pub(super) consistency: QuorumArg,
}

// Whether a read needs a quorum. A doc comment would become the help of the commands.
#[derive(Debug, Args)]
pub(super) struct QuorumArg {
    /// Read through a majority, as Kvorum does by default; --quorum=false reads the endpoint's own data.
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
          value_parser = parse_bool, value_name = "BOOL")]
    quorum: Option<bool>,
}

/// A key and a value. Without a value, it is read from stdin.
#[derive(Debug, Args)]
struct KeyValueArgs {
    #[arg(value_name = "KEY")]
    key: Option<String>,
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    value: Option<String>,
    #[arg(hide = true)]
    extra: Vec<String>,
}

/// The TTL of a key or directory.
#[derive(Debug, Args)]
struct TtlArg {
    /// Seconds until it expires; 0 means never.
    #[arg(long, default_value_t = 0, allow_negative_numbers = true, value_name = "SECONDS")]
    ttl: i64,
}

#[derive(Debug, Args)]
pub(super) struct SetArgs {
    #[command(flatten)]
    pair: KeyValueArgs,
    #[command(flatten)]
    expiry: TtlArg,
    /// Only if this is its current value.
    #[arg(long, allow_hyphen_values = true, value_name = "VALUE")]
    swap_with_value: Option<String>,
    /// Only if it was last modified at this index.
    #[arg(long, value_name = "INDEX")]
    swap_with_index: Option<u64>,
}

#[derive(Debug, Args)]
pub(super) struct MkArgs {
    #[command(flatten)]
    pair: KeyValueArgs,
    /// Create it in this directory, under a name that sorts after all others.
    #[arg(long)]
    in_order: bool,
    #[command(flatten)]
    expiry: TtlArg,
}

#[derive(Debug, Args)]
pub(super) struct UpdateArgs {
    #[command(flatten)]
    pair: KeyValueArgs,
    #[command(flatten)]
    expiry: TtlArg,
}

#[derive(Debug, Args)]
pub(super) struct RmArgs {
    #[arg(value_name = "KEY")]
    args: Vec<String>,
    /// Remove an empty directory, too.
    #[arg(long)]
    dir: bool,
    /// Remove everything below it, too.
    #[arg(short, long)]
    recursive: bool,
    /// Only if this is its current value.
    #[arg(long, allow_hyphen_values = true, value_name = "VALUE")]
    with_value: Option<String>,
    /// Only if it was last modified at this index.
    #[arg(long, value_name = "INDEX")]
    with_index: Option<u64>,
}

#[derive(Debug, Args)]
pub(super) struct DirArgs {
    #[arg(value_name = "KEY")]
    args: Vec<String>,
    #[command(flatten)]
    expiry: TtlArg,
}

impl V2Session {
    /// Sends a request for a key. An error response is returned as a failure.
    pub(super) async fn send_key_request(
        &self,
        method: Method,
        key: &str,
        query: FormParams,
        body: RequestBody,
    ) -> Result<V2Reply, CliError> {
        check_reply(self.send(method, &key_path(key, &query), body).await?)
    }

    async fn put(&self, key: &str, query: FormParams, body: FormParams) -> Result<V2Reply, CliError> {
        self.send_key_request(Method::PUT, key, query, form_body(body)).await
    }

    /// Prints the result for a key. For a directory, only in formats that show more than the value.
    fn show_unless_dir(&self, reply: &V2Reply) -> CliResult {
        if reply.node().is_dir && self.format == Format::Simple {
            Ok(())
        } else {
            self.format.print_reply(reply)
        }
    }
}

/// Returns the response, or a failure if it is an error.
pub(super) fn check_reply(reply: V2Reply) -> Result<V2Reply, CliError> {
    if reply.body["errorCode"].is_number() {
        return Err(keys_api_error(&reply.body));
    }
    if reply.status >= 300 || reply.nodes.is_empty() {
        return Err(CliError::new(
            super::error::EXIT_SERVER,
            format!(" unexpected status code {}", reply.status),
        ));
    }
    Ok(reply)
}

fn form_body(fields: FormParams) -> RequestBody {
    RequestBody::Form(fields.into_iter().map(|(name, value)| (name, value.into())).collect())
}

fn key_arg(args: &[String]) -> Result<&str, CliError> {
    refuse_extra_args(args, 1)?;
    args.first().map(String::as_str).ok_or_else(|| usage_error("key required"))
}

impl KeyValueArgs {
    fn read_key_and_value(self) -> Result<(String, String), CliError> {
        refuse_extra_args(&self.extra, 0)?;
        let key = self.key.ok_or_else(|| usage_error("key required"))?;
        if let Some(value) = self.value {
            return Ok((key, value));
        }
        let mut bytes = Vec::new();
        let read = io::stdin().take(VALUE_BYTES_MAX).read_to_end(&mut bytes);
        read.map_err(|error| usage_error(&format!("stdin: {error}")))?;
        if bytes.is_empty() {
            return Err(usage_error("value required"));
        }
        let value = String::from_utf8(bytes);
        value.map(|value| (key, value)).map_err(|_| usage_error("the value from stdin is not valid UTF-8"))
    }
}

impl QuorumArg {
    pub(super) fn is_local(&self) -> bool {
        self.quorum == Some(false)
    }

    /// Without the flag, the member's default counts.
    fn param(&self) -> Option<(&'static str, String)> {
        self.quorum.map(|quorum| ("quorum", quorum.to_string()))
    }
}

impl TtlArg {
    fn param(&self) -> Result<Option<(&'static str, String)>, CliError> {
        if self.ttl < 0 {
            refuse_slip("--ttl is negative, so the key would never expire")?;
        }
        Ok((self.ttl > 0).then(|| ("ttl", self.ttl.to_string())))
    }
}

/// The conditions of the flags `FLAG-value` and `FLAG-index`. v2 cannot compare with an empty value or with index 0, and a
/// write without its condition would replace what another client has written.
fn condition_params(flag: &str, value: Option<String>, index: Option<u64>) -> Result<FormParams, CliError> {
    if value.as_deref() == Some("") {
        return Err(usage_error(&format!(
            "{flag}-value is empty, and v2 cannot compare with an empty value: use {flag}-index, or leave the flag out"
        )));
    }
    if index == Some(0) {
        return Err(usage_error(&format!(
            "{flag}-index is 0, which no key has: use mk for a key that must not exist, or leave the flag out"
        )));
    }
    let value = value.map(|value| ("prevValue", value));
    Ok(value.into_iter().chain(index.map(|index| ("prevIndex", index.to_string()))).collect())
}

/// The parameters for the flags that are set.
fn switch_params<const N: usize>(switches: [(&'static str, bool); N]) -> FormParams {
    switches.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| (name, "true".to_owned())).collect()
}

impl GetArgs {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        let key = key_arg(&self.args)?;
        let mut query = FormParams::from_iter(self.consistency.param());
        query.extend(switch_params([("sorted", self.sort)]));
        let reply = session.send_key_request(Method::GET, key, query, RequestBody::Empty).await?;
        if reply.node().is_dir {
            let sentence = format!("{}: is a directory", reply.node().key);
            return Err(CliError { status: exit::ERROR, text: None, details: vec![sentence] });
        }
        session.format.print_reply(&reply)
    }
}

impl LsArgs {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        refuse_extra_args(&self.args, 1)?;
        let key = self.args.first().map_or("/", String::as_str);
        let mut query = FormParams::from_iter(self.consistency.param());
        query.extend(switch_params([("recursive", self.recursive), ("sorted", self.sort)]));
        let reply = session.send_key_request(Method::GET, key, query, RequestBody::Empty).await?;
        if session.format != Format::Simple {
            return session.format.print_reply(&reply);
        }
        let mut lines = String::new();
        for node in reply.nodes.iter().filter(|node| node.depth > 0 || !node.is_dir) {
            let slash = if self.slash && node.is_dir { "/" } else { "" };
            let _ = writeln!(lines, "{}{slash}", node.key);
        }
        print(lines.as_bytes())
    }
}

impl SetArgs {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        let (key, value) = self.pair.read_key_and_value()?;
        let mut body = vec![("value", value)];
        body.extend(self.expiry.param()?);
        let conditions = condition_params("--swap-with", self.swap_with_value, self.swap_with_index)?;
        session.format.print_reply(&session.put(&key, conditions, body).await?)
    }
}

impl MkArgs {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        let (key, value) = self.pair.read_key_and_value()?;
        let mut body = vec![("value", value)];
        body.extend(self.expiry.param()?);
        let reply = if self.in_order {
            session.send_key_request(Method::POST, &key, FormParams::new(), form_body(body)).await?
        } else {
            session.put(&key, vec![("prevExist", "false".to_owned())], body).await?
        };
        session.format.print_reply(&reply)
    }
}

impl UpdateArgs {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        let (key, value) = self.pair.read_key_and_value()?;
        let mut body = vec![("value", value)];
        body.extend(self.expiry.param()?);
        session.format.print_reply(&session.put(&key, vec![("prevExist", "true".to_owned())], body).await?)
    }
}

impl RmArgs {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        let key = key_arg(&self.args)?;
        let mut query = condition_params("--with", self.with_value, self.with_index)?;
        query.extend(switch_params([("recursive", self.recursive), ("dir", self.dir)]));
        session
            .show_unless_dir(&session.send_key_request(Method::DELETE, key, query, RequestBody::Empty).await?)
    }
}

impl DirArgs {
    /// Creates or changes a directory. `exists` is the required `prevExist`, if any.
    pub(super) async fn put_dir(self, session: &V2Session, exists: Option<bool>) -> CliResult {
        let key = key_arg(&self.args)?;
        let mut query = vec![("dir", "true".to_owned())];
        query.extend(exists.map(|exists| ("prevExist", exists.to_string())));
        let body = self.expiry.param()?.into_iter().collect();
        session.show_unless_dir(&session.put(key, query, body).await?)
    }

    pub(super) async fn remove_dir(self, session: &V2Session) -> CliResult {
        let key = key_arg(&self.args)?;
        if self.expiry.ttl != 0 {
            refuse_slip("rmdir removes at once, and has no --ttl: use updatedir --ttl")?;
        }
        let query = vec![("dir", "true".to_owned())];
        session
            .show_unless_dir(&session.send_key_request(Method::DELETE, key, query, RequestBody::Empty).await?)
    }
}

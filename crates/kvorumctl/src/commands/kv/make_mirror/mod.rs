//! `make-mirror`: copies keys to another cluster, and then mirrors all changes.
//!
//! The position is saved in a key at the destination, and the mirror continues from there after a restart. If the history
//! since then was compacted, the keys that differ are copied again. With `--no-position`, and by default under the name
//! `etcdctl`, there is no such key, and each start copies everything.
//!
//! `--verify` compares both clusters instead. With `--position`, it compares the destination with the source revision
//! that the position refers to, so the mirror may keep running.
//!
//! INVARIANT: each transaction of the source is written in one transaction, unless it exceeds the limits.
//! INVARIANT: with a position, no key at the destination ever returns to an older state.
//! INVARIANT: after its first copy, a mirror with a position replaces and deletes only what it has written itself.
//! INVARIANT: a first copy deletes keys only with `--overwrite` or `--position`.

mod change;
mod copy;
mod feed;
mod first_copy;
mod follow;
mod history;
mod keys;
mod metrics_port;
mod position;
mod progress;
mod verify;
mod write;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use client::{Call, Client, ClientError, Code};
use proto::etcdserverpb::RangeRequest;
use tokio::time::sleep;

use self::position::{DEFAULT_KEYS_PREFIX, MirrorPosition};
use self::progress::Progress;
use crate::commands::support::common::{is_compacted, key_range};
use crate::commands::support::signal::run_until_signal;
use crate::error::{CliError, CliResult};
use crate::flags::parse_duration;
use crate::go;
use crate::output::{eprint_line, etcdctl_compat};
use crate::session::{Session, client_config};

/// The pause before a request without a response is repeated. Repeating a write of the mirror is harmless.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// etcd's error for a revision that is gone.
const COMPACTED_TEXT: &str = "etcdserver: mvcc: required revision has been compacted";

const OVERWRITE_HINT: &str = "hint: the mirror has stopped to protect the destination. With --verify, and without --position, it \
                              lists the keys that differ. To discard them at the destination, run it once with --overwrite";

const MISSING_CHANGES_HINT: &str =
    "hint: the source no longer has these changes. To copy all keys, leave out --rev";

#[derive(Clone, Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
#[command(
    after_help = "Examples:\n  kvorumctl make-mirror --prefix=app/ --dest-prefix=copy/ other:2379\n  kvorumctl make-mirror \
                  --prefix=app/ --overwrite other:2379\n  kvorumctl make-mirror --prefix=app/ --verify other:2379"
)]
pub(crate) struct MakeMirrorArgs {
    /// Endpoints of the destination cluster.
    #[arg(value_name = "DESTINATION")]
    args: Vec<String>,
    /// Only mirror keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PREFIX")]
    prefix: String,
    /// Replace --prefix by this prefix at the destination.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PREFIX")]
    dest_prefix: String,
    /// Remove --prefix from keys at the destination.
    #[arg(long)]
    no_dest_prefix: bool,
    /// Only mirror changes from this revision on; copy nothing first.
    #[arg(long, default_value = "0", value_parser = go::parse_int, value_name = "REVISION")]
    rev: i64,
    /// Save the position in this key at the destination, instead of the default key. The first copy then deletes keys at the
    /// destination that the source does not have.
    #[arg(long, value_name = "KEY")]
    position: Option<String>,
    /// Save no position, and check nothing. Each start writes all keys again, and misses the deletions since the last run.
    #[arg(long, conflicts_with = "position")]
    no_position: bool,
    /// Leave keys that only the destination has. A copy neither stops at them nor deletes them.
    #[arg(long)]
    keep_other_keys: bool,
    /// Ignore the saved position, and make the destination equal to the source. What others have written there is lost.
    #[arg(long, conflicts_with = "verify")]
    overwrite: bool,
    /// Compare both clusters by hash and write nothing.
    #[arg(long, conflicts_with = "rev")]
    verify: bool,
    /// Interval of progress reports on stderr; 0s turns them off.
    #[arg(long, default_value = "10s", value_parser = parse_duration, value_name = "TIME")]
    progress_every: Duration,
    /// Serve progress and lag as metrics at http://HOST:PORT/metrics.
    #[arg(long, value_name = "HOST:PORT")]
    metrics_listen: Option<String>,
    /// Maximum number of keys per transaction at the destination.
    #[arg(long, default_value_t = 128, value_name = "COUNT")]
    max_txn_ops: usize,
    /// User at the destination.
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    dest_user: Option<String>,
    /// Password at the destination.
    #[arg(long, value_name = "PASSWORD")]
    dest_password: Option<String>,
    /// Client certificate for the destination.
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<String>,
    /// Private key of --dest-cert.
    #[arg(long, value_name = "FILE")]
    dest_key: Option<String>,
    /// CA certificates of the destination.
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<String>,
    /// Allow connections to the destination without TLS.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true,
          default_missing_value = "true", hide_possible_values = true, value_name = "true|false")]
    dest_insecure_transport: bool,
}

/// A running mirror between two clusters.
struct Mirror {
    flags: MakeMirrorArgs,
    source: Client,
    target: Client,
    timeout: Option<Duration>,
    progress: Arc<Progress>,
}

impl MakeMirrorArgs {
    /// The prefix of the mirrored keys at the destination.
    fn target_prefix(&self) -> &str {
        if self.dest_prefix.is_empty() && !self.no_dest_prefix { &self.prefix } else { &self.dest_prefix }
    }

    /// etcdctl writes no key of its own, and scripts that call it may rely on that.
    fn keeps_position(&self) -> bool {
        self.position.is_some() || !(self.no_position || etcdctl_compat::is_active())
    }

    /// What the default keys of this mirror start with, whatever its source is.
    fn default_position_prefix(&self) -> String {
        position::default_key_prefix(&self.prefix, self.target_prefix(), self.rev.max(0))
    }

    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let [destination] = self.args.as_slice() else {
            return Err(CliError::bad_arguments("make-mirror takes one destination argument"));
        };
        if !self.dest_prefix.is_empty() && self.no_dest_prefix {
            let text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
            return Err(CliError::bad_arguments(text));
        }
        let deletes_in_first_copy =
            self.position.is_some() && self.rev <= 0 && !self.keep_other_keys && !self.verify;
        if deletes_in_first_copy && self.no_dest_prefix && !self.prefix.is_empty() {
            let text = "--position needs a separate prefix at the destination: use --dest-prefix, or --keep-other-keys";
            return Err(CliError::bad_arguments(text));
        }
        let mut globals = session.globals.clone();
        globals.user = self.dest_user.clone();
        globals.password = self.dest_password.clone();
        globals.cert = self.dest_cert.clone();
        globals.key = self.dest_key.clone();
        globals.cacert = self.dest_cacert.clone();
        globals.insecure_transport = self.dest_insecure_transport;
        // The rest is about the source.
        (globals.auth_jwt_token, globals.discovery_srv) = (None, None);
        globals.insecure_skip_tls_verify = false;
        let target = Client::new(client_config(&globals, destination.split(','))?);
        let progress = Arc::new(Progress::default());
        let mirror = Arc::new(Mirror {
            source: session.client.clone(),
            target,
            timeout: session.timeout(),
            progress: Arc::clone(&progress),
            flags: self,
        });
        if mirror.flags.verify {
            return mirror.verify(session).await;
        }
        let (source, request) = (mirror.source.clone(), mirror.source_revision_request());
        let (every, listen) = (mirror.flags.progress_every, mirror.flags.metrics_listen.clone());
        let next = match (mirror.flags.keeps_position(), mirror.flags.overwrite) {
            (false, _) => "without --position the next run starts from the beginning",
            (true, false) => "run the same command again to continue",
            (true, true) => "run the command again without --overwrite to continue",
        };
        let work = async {
            let served = metrics_port::serve(listen, Arc::clone(&progress));
            tokio::select! {
                done = Box::pin(mirror.run()) => done,
                done = progress.print_count_periodically() => done,
                done = progress.poll_source_revision(&source, request, every) => done,
                done = served => done,
            }
        };
        let on_signal = || progress.interrupted_message(next);
        let done = Box::pin(run_until_signal(work, on_signal)).await;
        done.map_err(|mut failure| {
            // If a signal stopped it, the message already contains this. After a refusal, repeating the command does not help.
            let is_final = |line: &String| line == OVERWRITE_HINT || line == MISSING_CHANGES_HINT;
            if failure.text.is_some() && !failure.details.iter().any(is_final) {
                failure.details.push(if progress.has_progress() {
                    progress.interrupted_message(next)
                } else {
                    "nothing was written or deleted at the destination".to_owned()
                });
            }
            failure
        })
    }
}

impl Mirror {
    async fn run(self: &Arc<Self>) -> CliResult {
        if !self.flags.keeps_position() {
            let start = if self.flags.rev > 0 { self.flags.rev } else { self.copy_all_keys().await? + 1 };
            return self.follow_without_position(start).await;
        }
        let (mut position, _) = self.load_position().await?;
        eprint_line(&format!("the position is kept in {} at the destination", go::quote(position.key())));
        let done = Box::pin(self.run_from(&mut position)).await;
        if done.is_ok() || position.was_written() {
            return done;
        }
        // The last write of a mirror that was killed can arrive after its successor has read the position.
        match self.load_position().await {
            Ok((mut later, _)) if later.mod_revision() != position.mod_revision() => {
                Box::pin(self.run_from(&mut later)).await
            }
            _ => done,
        }
    }

    /// Reads the position saved by an earlier run. Also returns the destination's revision at that time.
    async fn load_position(&self) -> Result<(MirrorPosition, i64), CliError> {
        let header =
            self.source.call(self.source_revision_request(), self.timeout).await?.header.unwrap_or_default();
        let (flags, cluster) = (&self.flags, header.cluster_id);
        let key = flags
            .position
            .clone()
            .unwrap_or_else(|| format!("{}{cluster:x}", flags.default_position_prefix()));
        let mut position = MirrorPosition::new(&key, cluster, &flags.prefix, flags.target_prefix())
            .with_start_revision(flags.rev.max(0))
            .with_endpoints(self.source_endpoints());
        let reply = self.target.call(position.read_request(), self.timeout).await;
        let reply = reply.map_err(|error| self.position_access_error(error))?;
        position.load(&reply, self.flags.overwrite)?;
        Ok((position, reply.header.map_or(0, |header| header.revision)))
    }

    /// The error of a request that reads or writes only the position.
    fn position_access_error(&self, error: ClientError) -> CliError {
        if error.code() != Some(Code::PermissionDenied) {
            return error.into();
        }
        let mut failure = CliError::from(error);
        failure.details.push(match &self.flags.position {
            Some(key) => format!("hint: let --dest-user read and write {}, the key of --position", go::quote(key.as_bytes())),
            None => format!(
                "hint: the mirror keeps its position below {DEFAULT_KEYS_PREFIX} at the destination. Let --dest-user read and \
                 write that prefix, or name another key with --position, which also lets the first copy delete keys that the \
                 source lacks. With --no-position, the mirror needs no key, but misses deletions while it is down"
            ),
        });
        failure
    }

    async fn run_from(self: &Arc<Self>, position: &mut MirrorPosition) -> CliResult {
        match position.state() {
            Some(state) if state.is_complete => {
                eprint_line(&format!("continuing after revision {}", state.revision));
            }
            Some(_) => eprint_line("continuing an incomplete copy"),
            None if self.flags.overwrite => eprint_line(
                "overwriting the destination; remove --overwrite before the next start, or it does so again",
            ),
            None if self.flags.rev > 0 => eprint_line(&format!("starting at revision {}", self.flags.rev)),
            None => eprint_line("no saved position: copying everything"),
        }
        if self.flags.rev > 0 {
            return self.follow_without_copy(position).await;
        }
        if !position.state().is_some_and(|state| state.is_complete) {
            self.copy_differences(position).await?;
        } else if self.flags.position.is_none() {
            self.check_no_key_is_missing(position).await?;
        }
        loop {
            self.follow_until_compacted(position).await?;
            eprint_line("the source has compacted the missing history: copying everything again");
            self.copy_differences(position).await?;
        }
    }

    /// A cheap read that returns the current revision of the source. It only needs permissions that the mirror has
    /// anyway.
    fn source_revision_request(&self) -> RangeRequest {
        let prefix = self.flags.prefix.as_bytes();
        let key = if prefix.is_empty() { &b"\0"[..] } else { prefix };
        RangeRequest { key: Bytes::copy_from_slice(key), keys_only: true, ..Default::default() }
    }

    fn source_endpoints(&self) -> Vec<String> {
        self.source.endpoints().map(ToString::to_string).collect()
    }

    fn source_range(&self) -> (Bytes, Bytes) {
        key_range(self.flags.prefix.clone().into_bytes().into(), true, false)
    }

    /// The range of the mirror at the destination: its prefix, or all keys.
    fn target_range(&self) -> (Bytes, Bytes) {
        key_range(self.flags.target_prefix().to_owned().into(), true, false)
    }

    /// Whether a read should be repeated: with a position, temporary errors are waited out.
    fn is_retried(&self, error: &ClientError) -> bool {
        self.flags.keeps_position() && is_transient(error)
    }

    /// Sends a request that changes nothing.
    async fn call_with_retry<C: Call>(&self, client: &Client, request: C) -> Result<C::Reply, ClientError> {
        loop {
            match client.call(request.clone(), self.timeout).await {
                Err(error) if self.is_retried(&error) => sleep(RETRY_DELAY).await,
                reply => return reply,
            }
        }
    }

    /// The name of a source key at the destination, or `None` if it is a position on either side.
    fn dest_key(&self, key: &[u8]) -> Option<Bytes> {
        let rest = key.strip_prefix(self.flags.prefix.as_bytes()).unwrap_or(key);
        let name = Bytes::from([self.flags.target_prefix().as_bytes(), rest].concat());
        (!key.starts_with(DEFAULT_KEYS_PREFIX.as_bytes()) && !self.is_position_key(&name)).then_some(name)
    }

    /// Whether a key of the destination is this mirror's position, or the default key of any mirror.
    fn is_position_key(&self, key: &[u8]) -> bool {
        key.starts_with(DEFAULT_KEYS_PREFIX.as_bytes())
            || self.flags.position.as_ref().is_some_and(|position| position.as_bytes() == key)
    }
}

/// Whether an error is temporary, such as a missing leader or a lost connection.
fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Broken { .. } | ClientError::Deadline { .. } | ClientError::Cut { .. } => true,
        error => matches!(error.code(), Some(Code::Unavailable | Code::ResourceExhausted)),
    }
}

/// The error of a mirror that stops to protect the destination.
fn refusal_to_overwrite(reason: String) -> CliError {
    let mut failure = CliError::general(reason);
    failure.details.push(OVERWRITE_HINT.to_owned());
    failure
}

/// The error if another client has changed this key at the destination.
fn foreign_write_error(key: &[u8]) -> CliError {
    refusal_to_overwrite(format!(
        "another client has changed {} at the destination, and the mirror would undo that",
        go::quote(key)
    ))
}

//! `make-mirror`: copies keys to another cluster, and then mirrors all changes.
//!
//! With `--position KEY`, the position is saved in a key at the destination, and the mirror continues from there after
//! a restart. If the history since then was compacted, all keys are copied again, and surplus keys at the destination
//! are deleted.
//!
//! `--verify` compares both clusters instead. With a position, it compares the destination with the source revision
//! that the position refers to, so the mirror may keep running.
//!
//! INVARIANT: each transaction of the source is written in one transaction, unless it exceeds the limits.
//! INVARIANT: with a position, no key at the destination ever returns to an older state.

mod copy;
mod position;
mod progress;
mod verify;
mod write;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use client::{Call, Client, ClientError, Code, Watch};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use tokio::time::{interval, sleep};

use self::position::{MirrorPosition, MirrorStage};
use self::progress::Progress;
use crate::commands::support::common::key_range;
use crate::commands::support::signal::run_until_signal;
use crate::error::{CliError, CliResult, exit};
use crate::flags::parse_duration;
use crate::go;
use crate::output::eprint_line;
use crate::session::{Session, client_config};

/// The interval of progress requests to the source.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The pause before a write without a response is repeated. Repeating a write of the mirror is harmless.
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Examples:\n  kvorumctl make-mirror --prefix=app/ --dest-prefix=copy/ other:2379\n  kvorumctl make-mirror \
                  --position=mirror/app --prefix=app/ other:2379\n  kvorumctl make-mirror --position=mirror/app \
                  --prefix=app/ --verify other:2379"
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
    /// Save the position in this key at the destination, and continue from it after a restart. Also deletes keys at the
    /// destination that the source does not have.
    #[arg(long, value_name = "KEY", conflicts_with = "rev")]
    position: Option<String>,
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
    /// Private key of that certificate.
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
    position: Option<MirrorPosition>,
}

impl MakeMirrorArgs {
    /// The prefix of the mirrored keys at the destination.
    fn target_prefix(&self) -> &str {
        if self.dest_prefix.is_empty() && !self.no_dest_prefix { &self.prefix } else { &self.dest_prefix }
    }

    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let [destination] = self.args.as_slice() else {
            return Err(CliError::bad_arguments("make-mirror takes one destination argument"));
        };
        if !self.dest_prefix.is_empty() && self.no_dest_prefix {
            let text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
            return Err(CliError::bad_arguments(text));
        }
        if self.position.is_some() && (self.no_dest_prefix && !self.prefix.is_empty()) {
            let text = "--position needs a separate prefix at the destination: use --dest-prefix";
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
        let mut mirror = Mirror {
            source: session.client.clone(),
            target,
            timeout: session.timeout(),
            progress: Arc::clone(&progress),
            position: None,
            flags: self,
        };
        if mirror.flags.verify {
            return mirror.verify(session).await;
        }
        let (source, request) = (mirror.source.clone(), mirror.source_revision_request());
        let (every, listen) = (mirror.flags.progress_every, mirror.flags.metrics_listen.clone());
        let has_position = mirror.flags.position.is_some();
        let work = async {
            let served = progress::serve_metrics(listen, Arc::clone(&progress));
            tokio::select! {
                done = Box::pin(mirror.run()) => done,
                done = progress.print_count_periodically() => done,
                done = progress.poll_source_revision(&source, request, every) => done,
                done = served => done,
            }
        };
        let on_signal = || progress.interrupted_message(has_position);
        let done = Box::pin(run_until_signal(work, on_signal)).await;
        done.map_err(|mut failure| {
            // If a signal stopped it, the message already contains this.
            if failure.text.is_some() {
                failure.details.push(if progress.has_progress() {
                    progress.interrupted_message(has_position)
                } else {
                    "nothing was written or deleted at the destination".to_owned()
                });
            }
            failure
        })
    }
}

impl Mirror {
    async fn run(&mut self) -> CliResult {
        if let Some(key) = self.flags.position.clone() {
            self.load_position(&key).await?;
        }
        let mut start = match self.position.as_ref().and_then(MirrorPosition::mirrored_revision) {
            Some(revision) => revision + 1,
            None if self.flags.rev > 0 => self.flags.rev,
            None => self.copy_all_keys().await? + 1,
        };
        while self.follow_changes(start).await? {
            eprint_line("the source has compacted the missing history: copying everything again");
            start = self.copy_all_keys().await? + 1;
        }
        Ok(())
    }

    /// Reads the position saved by an earlier run.
    async fn load_position(&mut self, key: &str) -> CliResult {
        let header =
            self.source.call(self.source_revision_request(), self.timeout).await?.header.unwrap_or_default();
        let mut position =
            MirrorPosition::new(key, header.cluster_id, &self.flags.prefix, self.flags.target_prefix());
        position.load(&self.target, self.timeout).await?;
        match position.mirrored_revision() {
            Some(revision) if revision > header.revision => {
                return Err(CliError::general(format!(
                    "the mirror is at revision {revision}, but the source only at {}: the source was restored from a backup. Delete \
                     {key} at the destination to copy everything again",
                    header.revision
                )));
            }
            Some(revision) => eprint_line(&format!("continuing after revision {revision}")),
            None => eprint_line("no saved position: copying everything"),
        }
        self.position = Some(position);
        Ok(())
    }

    /// Mirrors changes from revision `start` on. Returns true if the history was compacted and everything must be
    /// copied again.
    async fn follow_changes(&mut self, start: i64) -> Result<bool, CliError> {
        let (key, range_end) = self.source_range();
        let create = WatchCreateRequest { key, range_end, start_revision: start, ..Default::default() };
        let mut watch = Watch::open_ignoring_progress(&self.source, create);
        let watch_progress = watch.progress();
        let mut ticks = interval(PROGRESS_INTERVAL);
        self.progress.start_following(start - 1);
        loop {
            let reply = tokio::select! {
                reply = watch.next() => reply,
                _ = ticks.tick() => {
                    watch_progress.request();
                    continue;
                }
            };
            let Some(reply) = reply else { return Err(CliError::general("the watch has ended")) };
            let reply = reply?;
            if reply.canceled {
                if reply.compact_revision > 0 && self.position.is_some() {
                    return Ok(true);
                }
                let compacted = "etcdserver: mvcc: required revision has been compacted";
                let reason = if reply.compact_revision > 0 { compacted } else { &reply.cancel_reason };
                return Err(CliError::new(exit::INTERRUPTED, reason));
            }
            for change in reply.events.chunk_by(|one, next| event_revision(one) == event_revision(next)) {
                let requests = change.iter().filter_map(|event| self.request_for_event(event)).collect();
                self.write_requests(
                    requests,
                    change.first().map(|event| MirrorStage::At(event_revision(event))),
                )
                .await?;
                self.progress.set_mirrored_revision(change.first().map_or(0, event_revision));
            }
            if reply.events.is_empty() {
                self.progress.set_mirrored_revision(reply.header.map_or(0, |header| header.revision));
            }
        }
    }

    /// A cheap read that returns the current revision of the source. It only needs permissions that the mirror has
    /// anyway.
    fn source_revision_request(&self) -> RangeRequest {
        let prefix = self.flags.prefix.as_bytes();
        let key = if prefix.is_empty() { &b"\0"[..] } else { prefix };
        RangeRequest { key: Bytes::copy_from_slice(key), keys_only: true, ..Default::default() }
    }

    fn source_range(&self) -> (Bytes, Bytes) {
        key_range(self.flags.prefix.clone().into_bytes().into(), true, false)
    }

    /// Sends a request. With a position, retries temporary errors until there is a response.
    async fn call_with_retry<C: Call + Clone>(
        &self,
        client: &Client,
        request: C,
    ) -> Result<C::Reply, CliError> {
        loop {
            match client.call(request.clone(), self.timeout).await {
                Err(error) if self.position.is_some() && is_transient(&error) => sleep(RETRY_DELAY).await,
                reply => return Ok(reply?),
            }
        }
    }

    /// The key at the destination.
    fn dest_key(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(self.flags.prefix.as_bytes()).unwrap_or(key);
        match self.flags.dest_prefix.as_bytes() {
            [] if self.flags.no_dest_prefix => Bytes::copy_from_slice(rest),
            [] => Bytes::copy_from_slice(key),
            prefix => [prefix, rest].concat().into(),
        }
    }

    fn is_position_key(&self, key: &[u8]) -> bool {
        self.position.as_ref().is_some_and(|position| position.key() == key)
    }

    fn put_request(&self, pair: &KeyValue) -> Option<Request> {
        let (key, value) = (self.dest_key(&pair.key), pair.value.clone());
        let put = PutRequest { key, value, ..Default::default() };
        (!self.is_position_key(&put.key)).then_some(Request::RequestPut(put))
    }

    fn request_for_event(&self, event: &Event) -> Option<Request> {
        let pair = event.kv.clone().unwrap_or_default();
        match event.r#type() {
            EventType::Put => self.put_request(&pair),
            EventType::Delete => {
                let delete = DeleteRangeRequest { key: self.dest_key(&pair.key), ..Default::default() };
                (!self.is_position_key(&delete.key)).then_some(Request::RequestDeleteRange(delete))
            }
        }
    }
}

/// Whether an error is temporary, such as a missing leader or a lost connection.
fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Broken { .. } | ClientError::Deadline { .. } | ClientError::Cut { .. } => true,
        error => matches!(error.code(), Some(Code::Unavailable | Code::ResourceExhausted)),
    }
}

fn event_revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |pair| pair.mod_revision)
}

//! `import`: changes the keys with a prefix to those of a source while the cluster serves, or shows what that would change.
//!
//! INVARIANT: nothing is written before the whole source was checked, and the cluster was read in each API that is needed.

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;

use super::cluster::{Cluster, next_page_across_compactions, transfer_session, warn_left_out};
use super::content::{BackupInput, Content, Coverage, DumpKind, Keys, Spool, V2Coverage, read_backup};
use super::dump::IS_PAGE;
use super::report::{NAMED_MAX, Reporter};
use super::scope::{Deletions, Scope};
use super::start_keys::StartKeys;
use super::text_file::{KEYS_MAX, Opened, TextFile, key_digest};
use super::v2_api::Listing;
use super::v2_plan::Comparison;
use super::v2_tree::{Tree, has_replacement, queue_index};
use super::v2_write::V2Writer;
use super::v3_write::V3Writer;
use super::{Api, SelectionArgs, common_directory, markers_above, narrower_prefix, now, v2_prefix};
use crate::commands::maintenance::snapshot::source::is_backup;
use crate::commands::support::common::key_range;
use crate::commands::support::pages::RangePager;
use crate::commands::support::progress;
use crate::commands::support::signal::StopSignal;
use crate::commands::support::stream::input_path;
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{eprint_line, pluralize};
use crate::session::Session;

/// A text file up to this size is read in a moment.
const SMALL_FILE_BYTES_MAX: u64 = 1024 * 1024;

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
#[command(
    mut_arg("skip_hash_check", |flag| flag.help(
        "Accept an export that was edited, a dump whose values are all empty, or an etcd file without a checksum"
    )),
    after_help = "Keys that already have the same value are not written again. A key that another client writes meanwhile is left alone. So is \
                  one that has a lease or a TTL, and the command fails if the key had none in the source. You can interrupt an import, and run it again.\n\n\
                  Examples:\n  kvorumctl import --prefix=/app/ --to-time=2027-01-05T09:00:00Z --dry-run /backups\n  \
                  kvorumctl import --prefix=/app/ --rev=41\n  kvorumctl import app.jsonl\n  \
                  kvorumctl import --delete --prefix app/ --dest-prefix copy/ app.jsonl"
)]
pub(crate) struct ImportArgs {
    /// A snapshot, a directory or s3://bucket/prefix with backups, a file of `export`, the output of `get --prefix -w json` or of a
    /// recursive v2 GET, or - for stdin. Without it, --rev reads the cluster's history.
    #[arg(value_name = "SOURCE")]
    source: Option<PathBuf>,
    /// Show what would change, key by key, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Show the values too.
    #[arg(long, requires = "dry_run")]
    show_values: bool,
    /// Delete the keys with the prefix that the source lacks.
    #[arg(long)]
    delete: bool,
    /// Bring back a missing key that had a lease or a TTL, if that still runs.
    #[arg(long)]
    with_leases: bool,
    /// Replace --prefix by this prefix.
    #[arg(long, value_name = "PREFIX")]
    dest_prefix: Option<String>,
    #[command(flatten)]
    selection: SelectionArgs,
}

/// What a first pass over the selected v3 keys has found.
#[derive(Default)]
struct KeySummary {
    count: usize,
    /// Only for `--delete`.
    digests: HashSet<[u8; 16]>,
    /// The highest index in the name of a bridged job.
    last_job: Option<u64>,
    has_bridged: bool,
}

impl ImportArgs {
    pub(crate) async fn run(mut self, session: &Session) -> CliResult {
        self.check_flags()?;
        let reporter = Reporter::new(session.output, self.dry_run, self.show_values);
        let stopped = || format!("import stopped: {}; run it again to continue", reporter.summary());
        let add_progress = |mut failure: CliError| {
            failure.details.push(format!("before that, {}; run it again to continue", reporter.summary()));
            failure
        };
        let mut stop = StopSignal::listen()?;
        let opening = async { Ok::<_, CliError>(transfer_session(session, &self.selection).await) };
        let session = &stop.run(Box::pin(opening), stopped).await?;
        let connecting =
            async { Cluster::connect(session, &self.selection, self.dest()).await.map_err(add_progress) };
        let cluster = stop.run(Box::pin(connecting), stopped).await?;
        let listing = async { Ok::<_, CliError>(self.list_start_keys(session, &cluster).await) };
        let start_keys = stop.run(Box::pin(listing), stopped).await?;

        let source = self.source.clone();
        let content = match source.as_deref() {
            Some(path) if !is_backup(path) => match stop.run(self.open_file(path), stopped).await? {
                Opened::Text(content) => *content,
                Opened::Backup(stream) => {
                    self.read_backup(BackupInput::Stream(path, stream), &cluster, session).await?
                }
            },
            None if !self.selection.backup.names_backup() => {
                stop.run(Box::pin(self.read_history(&cluster)), stopped).await?
            }
            path => self.read_backup(BackupInput::Path(path), &cluster, session).await?,
        };
        let import = Import { args: &self, session, cluster: &cluster, start_keys, reporter: &reporter };
        stop.run(Box::pin(import.run(content, add_progress)), stopped).await?;
        reporter.finish()
    }

    fn dest(&self) -> &str {
        self.dest_prefix.as_deref().unwrap_or(self.selection.prefix())
    }

    /// This comes before the source is read, which can take minutes.
    async fn list_start_keys(&self, session: &Session, cluster: &Cluster<'_>) -> StartKeys {
        let (selection, mut keys) = (&self.selection, StartKeys::default());
        let text_file = self.source.as_deref().filter(|path| !is_backup(path));
        let is_small = text_file
            .and_then(|path| path.metadata().ok())
            .is_some_and(|file| file.is_file() && file.len() <= SMALL_FILE_BYTES_MAX);
        // A few keys do not justify a listing of the whole cluster.
        if self.dry_run || is_small && self.dest().is_empty() {
            return keys;
        }
        let bridge = cluster.bridge.as_deref();
        let is_backup = text_file.is_none() && (self.source.is_some() || selection.backup.names_backup());
        let has_own_tree = bridge.is_none() || selection.v2_bridge_prefix.as_deref() == Some("");
        if text_file.is_some() || is_backup && has_own_tree {
            keys.list_v2(cluster, &v2_prefix(self.dest())).await;
        }
        for prefix in Scope::new(selection, self.dest(), bridge, false).dest_prefixes() {
            if let Ok(revision) = cluster.revision() {
                keys.list_v3(session, prefix, revision).await;
            }
        }
        keys
    }

    fn check_flags(&self) -> CliResult {
        if self.selection.prefix.as_deref() == Some("") {
            return Err(CliError::bad_arguments(
                "--prefix is empty, which means all keys of the cluster: leave the flag out if you want to import them all",
            ));
        }
        let revision = self.selection.revision()?;
        if self.source.is_some() || self.selection.backup.names_backup() {
            return Ok(());
        }
        self.selection.refuse_backup_flags("the cluster's history")?;
        revision.map(drop).ok_or_else(|| {
            CliError::bad_arguments(
                "name a backup or a file to import, or a revision of the cluster's history with --rev",
            )
        })
    }

    async fn open_file(&self, path: &Path) -> Result<Opened, CliError> {
        let (path, may_be_edited) = (input_path(path)?, self.selection.backup.skip_hash_check);
        let (sender, opened) = tokio::sync::oneshot::channel();
        // A pipe can block for ever, and at its end the program waits for the threads of tokio's pool.
        std::thread::Builder::new()
            .spawn(move || drop(sender.send(TextFile { path: &path, may_be_edited }.open())))
            .map_err(|error| CliError::general(format!("cannot start a thread: {error}")))?;
        let opened = opened
            .await
            .map_err(|_| CliError::general("the file was not read: its thread has panicked"))??;
        if matches!(opened, Opened::Text(_)) {
            self.selection.refuse_backup_flags("an export or a dump")?;
            if self.selection.revision()?.is_some() {
                return Err(CliError::bad_arguments(
                    "an export or a dump has only one revision: leave out the file, or the revision",
                ));
            }
        }
        Ok(opened)
    }

    /// This has temporary files to remove, so it handles signals itself.
    async fn read_backup(
        &mut self,
        input: BackupInput<'_>,
        cluster: &Cluster<'_>,
        session: &Session,
    ) -> Result<Content, CliError> {
        let reading =
            read_backup(input, &mut self.selection, cluster.bridge.as_deref(), &session.environment);
        Ok(Box::pin(reading).await?.0)
    }

    /// Copies the keys first, because a compaction could remove their revision at any time.
    async fn read_history(&self, cluster: &Cluster<'_>) -> Result<Content, CliError> {
        let (mut keys, mut spool) =
            (cluster.read_keys(&self.selection, self.selection.revision()?).await?, Spool::default());
        while let Some(page) = keys.next().await? {
            page.iter().try_for_each(|pair| spool.push(pair, None))?;
        }
        let coverage = Coverage { v3_prefixes: keys.prefixes, ..Coverage::default() };
        Ok(Content { keys: Keys::Spool(spool), nodes: Tree::default(), coverage })
    }
}

/// An import whose source was read.
struct Import<'a> {
    args: &'a ImportArgs,
    session: &'a Session,
    cluster: &'a Cluster<'a>,
    start_keys: StartKeys,
    reporter: &'a Reporter,
}

impl Import<'_> {
    /// `add_progress` is for the errors after the first write.
    async fn run(&self, mut content: Content, add_progress: impl Fn(CliError) -> CliError) -> CliResult {
        let scope = self.choose_scope(&mut content)?;
        let nodes = match &scope.v2 {
            Some((prefix, dest)) => content.nodes.select(prefix, dest).map_err(CliError::bad_arguments)?,
            None => Tree::default(),
        };
        content.nodes = Tree::default();
        let keys = self.summarize_keys(&scope, &mut content.keys)?;
        let mut deletions = if self.args.delete {
            scope.deletions(&content.coverage, keys.has_bridged)?
        } else {
            Deletions::default()
        };
        if content.coverage.gap == Some(IS_PAGE) {
            eprint_line(&format!("warning: the dump is incomplete: {IS_PAGE}"));
        }
        if content.coverage.dump == Some(DumpKind::V2) {
            warn_of_replacements(&nodes);
        }
        let is_empty = keys.count == 0 && nodes.nodes().is_empty();
        if is_empty {
            eprint_line(&format!(
                "note: the source has no keys with the prefix {}",
                go::quote(self.args.selection.prefix().as_bytes())
            ));
        }
        let listing = self.list_nodes(&nodes, deletions.v2.as_ref()).await?;
        if let Err(error) = &self.cluster.v2
            && !self.args.selection.prefix().is_empty()
        {
            warn_left_out("any keys of a v2 bridge", error);
        }
        deletions.v3_prefixes = self.readable_prefixes(deletions.v3_prefixes, is_empty).await?;
        self.note_uncovered_keys(&deletions, &keys.digests).await?;

        let bar = progress::counting_spinner("keys");
        if keys.count > 0 || !deletions.v3_prefixes.is_empty() {
            let start_revision = self.cluster.revision()?;
            warn_of_later_jobs(keys.last_job, start_revision as u64);
            let writer = V3Writer {
                session: self.session,
                reporter: self.reporter,
                bar: &bar,
                scope: &scope,
                start_revision,
                start_keys: &self.start_keys,
                with_leases: self.args.with_leases,
                expiring_directories: self.expiring_directories(&scope).await?,
            };
            writer.put_all(scope.select_keys(content.keys.read()?)).await.map_err(&add_progress)?;
            let spared = deletions.spared.as_deref();
            for prefix in deletions.v3_prefixes {
                writer.delete_others(prefix, &keys.digests, spared).await.map_err(&add_progress)?;
            }
        }
        if let (Some(listing), Ok(Some(api))) = (&listing, &self.cluster.v2) {
            let comparison = Comparison {
                source: &nodes,
                cluster: &listing.tree,
                deletion: deletions.v2.as_ref(),
                start_index: api.start_index.unwrap_or(listing.index),
                start_names: &self.start_keys.v2,
                with_leases: self.args.with_leases,
                now: now(),
            };
            let steps = comparison.plan();
            let writes = steps.iter().filter(|step| step.outcome.is_write()).count();
            warn_of_later_jobs(
                nodes.nodes().keys().filter_map(|name| queue_index(name)).max(),
                listing.index + writes as u64,
            );
            V2Writer::new(api, self.reporter, &bar, !listing.lacks_hidden)
                .run(&steps)
                .await
                .map_err(&add_progress)?;
        }
        bar.finish_and_clear();
        Ok(())
    }

    fn choose_scope(&self, content: &mut Content) -> Result<Scope, CliError> {
        let (selection, bridge) = (&self.args.selection, self.cluster.bridge.as_deref());
        let prefers_tree = match bridge {
            Some(bridge) if selection.includes(Api::V2) => self.prefers_tree(bridge, content)?,
            _ => false,
        };
        Ok(Scope::new(selection, self.args.dest(), bridge, prefers_tree))
    }

    /// Whether the own v2 tree of the source decides about the keys of the cluster's bridge.
    ///
    /// A member with the bridge keeps its earlier tree, and so do its backups. So the tree of a backup counts only on request.
    fn prefers_tree(&self, bridge: &[u8], content: &mut Content) -> Result<bool, CliError> {
        if self.args.selection.v2_bridge_prefix.as_deref() == Some("") {
            return Ok(true);
        }
        let has_nodes = content.nodes.has_names_with(&v2_prefix(self.args.selection.prefix()));
        let bridged = content
            .keys
            .read()?
            .find(|key| key.as_ref().map_or(true, |key| key.pair.key.starts_with(bridge)));
        if bridged.transpose()?.is_some() {
            if has_nodes {
                eprint_line(
                    "note: the source has keys of the v2 bridge, so its own v2 tree is left out; --v2-bridge-prefix='' imports that instead",
                );
            }
            return Ok(false);
        }
        let Coverage { v3_prefixes, is_bridge_unknown, .. } = &content.coverage;
        let has_only_tree = has_nodes || v3_prefixes.is_empty();
        if !*is_bridge_unknown {
            return Ok(has_only_tree);
        }
        if has_only_tree {
            return Err(hidden_tree_error());
        }
        if !v3_prefixes.iter().any(|prefix| narrower_prefix(&prefix[..], bridge).is_some()) {
            eprint_line(
                "warning: the file lacks the keys of the v2 bridge: export it again with --v2-bridge-prefix",
            );
        }
        Ok(false)
    }

    fn summarize_keys(&self, scope: &Scope, keys: &mut Keys) -> Result<KeySummary, CliError> {
        let mut summary = KeySummary::default();
        for key in scope.select_keys(keys.read()?) {
            let key = key?.pair.key;
            summary.count += 1;
            if key.is_empty() {
                return Err(CliError::bad_arguments(
                    "an empty --dest-prefix leaves nothing of the key that equals --prefix",
                ));
            }
            if scope.is_bridged(&key) {
                summary.has_bridged = true;
                summary.last_job = summary.last_job.max(queue_index(&String::from_utf8_lossy(&key)));
            }
            if self.args.delete {
                if summary.count > KEYS_MAX {
                    return Err(CliError::general(format!(
                        "--delete supports at most {KEYS_MAX} keys: import one prefix at a time"
                    )));
                }
                summary.digests.insert(key_digest(&key));
            }
        }
        Ok(summary)
    }

    /// The cluster's nodes that the import concerns. `None` if there are none, or if v2 is left out.
    async fn list_nodes(
        &self,
        nodes: &Tree,
        deletion: Option<&V2Coverage>,
    ) -> Result<Option<Listing>, CliError> {
        let (mut names, dest) = (nodes.nodes().keys(), v2_prefix(self.args.dest()));
        let ends = [names.next(), names.next_back(), deletion.map(|deletion| &deletion.prefix)];
        let Some(first) = ends.iter().flatten().next() else { return Ok(None) };
        let common =
            ends.iter().flatten().map(|name| common_directory(first.as_bytes(), name.as_bytes()).len()).min();
        let prefix = &first[..common.unwrap_or_default().max(dest.len())];
        let is_needed = !nodes.nodes().is_empty() || self.args.selection.api == Some(Api::V2);
        let Some((api, mut listing)) = self.cluster.list_nodes(prefix, is_needed).await? else {
            return Ok(None);
        };
        if listing.lacks_hidden {
            api.add_hidden_nodes(&mut listing, nodes).await?;
            if deletion.is_some() {
                eprint_line("note: this server does not list hidden v2 keys, so --delete leaves them alone");
            }
        }
        api.resolve_binary_values(&mut listing, nodes).await?;
        Ok(Some(listing))
    }

    /// Tells how many selected keys `--delete` leaves alone, because the dump may not have been asked for them.
    async fn note_uncovered_keys(&self, deletions: &Deletions, in_source: &HashSet<[u8; 16]>) -> CliResult {
        let mut count = 0;
        for prefix in self.readable_prefixes(deletions.uncovered.clone(), false).await? {
            let range = key_range(prefix, true, false);
            let mut pages =
                RangePager::new(&self.session.client, range, 0, self.session.timeout()).keys_only();
            while let Some(page) = next_page_across_compactions(&mut pages).await? {
                let is_uncovered = |key: &[u8]| {
                    !deletions.v3_prefixes.iter().chain(&deletions.spared).any(|other| key.starts_with(other))
                        && !in_source.contains(&key_digest(key))
                };
                count += page.iter().filter(|pair| is_uncovered(&pair.key)).count() as u64;
            }
        }
        if count > 0 {
            eprint_line(&format!(
                "note: --delete spares {} with the prefix, because a dump covers only the longest prefix that all its keys have, \
                 and a dump of one key only that key. An export or a snapshot covers its whole prefix",
                pluralize(count, "key")
            ));
        }
        Ok(())
    }

    /// Drops the prefixes that the user may not list, with a warning, unless nothing else is left to do.
    async fn readable_prefixes(
        &self,
        prefixes: Vec<Bytes>,
        is_source_empty: bool,
    ) -> Result<Vec<Bytes>, CliError> {
        let mut readable = Vec::new();
        for prefix in prefixes {
            match self.cluster.read_refusal(&prefix).await? {
                None => readable.push(prefix),
                Some(refusal) if is_source_empty => return Err(refusal),
                Some(refusal) => warn_left_out(
                    &format!("deletions of v3 keys with the prefix {}", go::quote(&prefix)),
                    &refusal,
                ),
            }
        }
        Ok(readable)
    }

    /// The markers of the cluster's bridged directories that have a TTL.
    async fn expiring_directories(&self, scope: &Scope) -> Result<BTreeSet<Bytes>, CliError> {
        let mut markers = BTreeSet::new();
        for prefix in scope.bridged_dest_prefixes() {
            let above = markers_above(&prefix, self.cluster.bridge.as_deref()).into_iter();
            for range in
                above.map(|key| key_range(key, false, false)).chain([key_range(prefix.clone(), true, false)])
            {
                let mut pages = RangePager::new(&self.session.client, range, 0, self.session.timeout());
                loop {
                    let page = match next_page_across_compactions(&mut pages).await {
                        Ok(Some(page)) => page,
                        Err(error) if error.code() != Some(client::Code::PermissionDenied) => {
                            return Err(error.into());
                        }
                        // A write there would be refused too.
                        Ok(None) | Err(_) => break,
                    };
                    let expiring = page
                        .into_iter()
                        .filter(|pair| pair.lease != 0 && scope.is_directory_marker(&pair.key));
                    markers.extend(expiring.map(|pair| pair.key));
                }
            }
        }
        Ok(markers)
    }
}

fn hidden_tree_error() -> CliError {
    let hint = "hint: if the backup is from a time with the bridge, pass its prefix with --v2-bridge-prefix to the command that reads the \
                backup. If it is older, import with --v2-bridge-prefix=''. --api=v3 leaves v2 out";
    CliError {
        details: vec![hint.to_owned()],
        ..CliError::general(
            "the v2 tree of this backup may be one that the v2 bridge has replaced; nothing was imported",
        )
    }
}

/// Names the nodes of a v2 dump that may have lost bytes.
fn warn_of_replacements(nodes: &Tree) {
    let mut damaged = nodes.nodes().iter().filter(|(name, node)| {
        has_replacement(name.as_bytes()) || node.value.as_deref().is_some_and(has_replacement)
    });
    for (name, _) in damaged.by_ref().take(NAMED_MAX as usize) {
        eprint_line(&format!(
            "warning: the dump has U+FFFD in {}, as v2 shows bytes that are not UTF-8; only a backup has those bytes",
            go::quote(name.as_bytes())
        ));
    }
    if let others @ 1.. = damaged.count() {
        eprint_line(&format!("warning: the dump has U+FFFD in {}", pluralize(others as u64, "more key")));
    }
}

/// A POST names a job after the next index, which an import cannot raise.
fn warn_of_later_jobs(last_job: Option<u64>, index: u64) {
    if let Some(last_job) = last_job.filter(|last_job| *last_job > index) {
        eprint_line(&format!(
            "warning: the source has jobs of a queue with names up to {last_job}, but the index of v2 is only {index}. A new job sorts \
             before them, and a POST fails if its name is taken, so let the consumers take these jobs before you start the producers"
        ));
    }
}

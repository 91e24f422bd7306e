//! What a source has, once it was read and checked completely, and how a backup gives that.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, Write as _};
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use proto::mvccpb::KeyValue;
use restore::{BackupContent, BackupKey, Selection};
use tempfile::SpooledTempFile;
use types::KeyRange;

use super::v2_tree::{Node, Tree, directory_of, node_name};
use super::{Api, SelectionArgs, narrower_prefix, outermost_prefixes, v2_prefix};
use crate::error::CliError;
use crate::output::eprint_line;

/// Up to this size, keys need no temporary file.
const SPOOL_MEMORY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Stands for `None` in a record of the spool.
const NO_EXPIRATION: i64 = i64::MIN;

/// The keys and nodes of a source. It may have more than the selected ones.
#[derive(Default)]
pub(super) struct Content {
    pub(super) keys: Keys,
    pub(super) nodes: Tree,
    pub(super) coverage: Coverage,
}

/// Where a source is complete, so that a key which it lacks did not exist.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    pub(super) v3_prefixes: Vec<Bytes>,
    pub(super) v2: Option<V2Coverage>,
    pub(super) dump: Option<DumpKind>,
    /// Whether it comes from a backup, which does not tell whether the bridge had hidden its v2 tree.
    pub(super) is_bridge_unknown: bool,
    /// Why the source is complete nowhere.
    pub(super) gap: Option<&'static str>,
}

/// What a dump has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DumpKind {
    /// `v3_prefixes` is only what its keys have in common.
    V3Keys,
    /// `v3_prefixes` is its key. It may have been read without `--prefix`, so it tells nothing about longer keys.
    SingleV3Key,
    /// Bytes that are not UTF-8 were replaced by U+FFFD.
    V2,
}

#[derive(Clone, Debug, Default)]
pub(super) struct V2Coverage {
    pub(super) prefix: String,
    pub(super) includes_hidden: bool,
    /// Directories that may have content which the source does not show.
    pub(super) unlisted: BTreeSet<String>,
}

/// A v3 key of a source.
#[derive(Clone, Debug)]
pub(super) struct SourceKey {
    pub(super) pair: KeyValue,
    /// The end of its lease, if that stands for a TTL of the v2 bridge.
    pub(super) expiration: Option<i64>,
}

/// The v3 keys of a source, which can be read several times.
pub(super) enum Keys {
    Spool(Spool),
    Backup(Box<BackupContent>),
}

impl Default for Keys {
    fn default() -> Self {
        Self::Spool(Spool::default())
    }
}

impl Keys {
    pub(super) fn read(
        &mut self,
    ) -> Result<Box<dyn Iterator<Item = Result<SourceKey, CliError>> + '_>, CliError> {
        Ok(match self {
            Self::Spool(spool) => {
                let keys = spool.read().map_err(temporary_file_error)?;
                Box::new(keys.map(|key| key.map_err(temporary_file_error)))
            }
            Self::Backup(backup) => {
                Box::new(backup.keys().map(|key| key.map(SourceKey::from).map_err(temporary_file_error)))
            }
        })
    }
}

impl From<BackupKey> for SourceKey {
    fn from(key: BackupKey) -> Self {
        let pair = KeyValue {
            key: key.key,
            value: key.value,
            create_revision: key.create_revision as i64,
            mod_revision: key.mod_revision as i64,
            version: key.version as i64,
            lease: key.lease.0,
        };
        Self { pair, expiration: key.lease_deadline.map(|deadline| deadline.0) }
    }
}

/// Keys in the order of their arrival, in memory or in a temporary file without a name. All are added before the first is read.
pub(super) struct Spool(BufWriter<SpooledTempFile>);

impl Default for Spool {
    fn default() -> Self {
        Self(BufWriter::new(SpooledTempFile::new(SPOOL_MEMORY_BYTES_MAX)))
    }
}

impl Spool {
    pub(super) fn push(&mut self, pair: &KeyValue, expiration: Option<i64>) -> Result<(), CliError> {
        let record = pair.encode_to_vec();
        let head = [(record.len() as u64).to_le_bytes(), expiration.unwrap_or(NO_EXPIRATION).to_le_bytes()];
        self.0
            .write_all(head.as_flattened())
            .and_then(|()| self.0.write_all(&record))
            .map_err(temporary_file_error)
    }

    fn read(&mut self) -> io::Result<impl Iterator<Item = io::Result<SourceKey>>> {
        self.0.rewind()?;
        let mut file = BufReader::new(self.0.get_mut());
        let mut read_record = move || {
            if file.fill_buf()?.is_empty() {
                return Ok(None);
            }
            let (mut length, mut end) = ([0; 8], [0; 8]);
            file.read_exact(&mut length)?;
            file.read_exact(&mut end)?;
            let mut record = vec![0; u64::from_le_bytes(length) as usize];
            file.read_exact(&mut record)?;
            let expiration = Some(i64::from_le_bytes(end)).filter(|end| *end != NO_EXPIRATION);
            let pair = KeyValue::decode(Bytes::from(record)).map_err(io::Error::other);
            pair.map(|pair| Some(SourceKey { pair, expiration }))
        };
        Ok(std::iter::from_fn(move || read_record().transpose()))
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is given to `map_err`")]
fn temporary_file_error(error: io::Error) -> CliError {
    let dir = std::env::temp_dir();
    CliError::io(format!(
        "cannot use a temporary file in {}: {error}; TMPDIR names another directory",
        dir.display()
    ))
}

/// The backup that a command names.
pub(super) enum BackupInput<'a> {
    /// Without a path, the flags name it.
    Path(Option<&'a Path>),
    Stream(&'a Path, Box<dyn Read + Send>),
}

/// Reads the selected keys of a backup, and all keys of the v2 bridge. A signal stops it.
pub(super) async fn read_backup(
    input: BackupInput<'_>,
    args: &mut SelectionArgs,
    bridge: Option<&[u8]>,
    environment: &BTreeMap<String, String>,
) -> Result<(Content, restore::BackupFacts), CliError> {
    args.backup.to_revision = args.revision()?.map(|revision| revision as u64);
    let is_selected = |bridge: &&[u8]| {
        args.includes(Api::V2) || narrower_prefix(*bridge, args.prefix().as_bytes()).is_some()
    };
    let bridge = bridge.filter(is_selected).map(Bytes::copy_from_slice);
    let reads_tree = args.includes(Api::V2) && args.named_bridge().is_none();
    let prefixes = outermost_prefixes(args.v3_prefixes(None).into_iter().chain(bridge).collect());
    let v2_prefix = v2_prefix(args.prefix());
    let selection = Selection {
        v3: prefixes.first().zip(prefixes.last()).map(|(first, last)| KeyRange {
            start: KeyRange::with_prefix(first.clone()).start,
            end: KeyRange::with_prefix(last.clone()).end,
        }),
        v2: reads_tree.then(|| types::v2::Path::clean(directory_of(&v2_prefix))),
    };
    let backup = match input {
        BackupInput::Path(path) => args.backup.open(path, selection, environment).await?,
        BackupInput::Stream(name, stream) => {
            args.backup.open_stream(name, stream, selection, environment).await?
        }
    };
    let facts = backup.facts.clone();
    eprint_line(&format!("read {}", facts.summary()));
    if args.api == Some(Api::V2) && facts.v2_index.is_none() && prefixes.is_empty() {
        return Err(CliError::general(
            "a snapshot of etcd has no v2 keys: name the data directory of a stopped member instead",
        ));
    }
    let mut nodes = Tree::default();
    for node in backup.ancestors().iter().cloned().map(Ok).chain(backup.nodes()) {
        let node = node.map_err(temporary_file_error)?;
        let name = node_name(node.path.as_str(), node.value.is_none());
        if name.starts_with(&v2_prefix) || node.value.is_none() && v2_prefix.starts_with(&name) {
            let expiration = node.expiration.map(|time| time.0);
            nodes
                .insert(name, Node { value: node.value, expiration, modified_index: 0 })
                .map_err(CliError::general)?;
        }
    }
    let v2 = V2Coverage { prefix: v2_prefix, includes_hidden: true, ..V2Coverage::default() };
    let v2 = (reads_tree && facts.v2_index.is_some()).then_some(v2);
    let is_tree_of_etcd = v2.is_some() && facts.cluster.is_none();
    let is_bridge_unknown = reads_tree && args.v2_bridge_prefix.is_none() && !is_tree_of_etcd;
    let coverage = Coverage { v3_prefixes: prefixes, v2, is_bridge_unknown, ..Coverage::default() };
    Ok((Content { keys: Keys::Backup(Box::new(backup)), nodes, coverage }, facts))
}

//! Keeps the newest version of each selected v3 key, and the selected v2 nodes, in bounded memory.
//!
//! Versions arrive in any order. The newest of each key is held in memory, and if those become too many, they go to an external
//! sort. Nodes arrive in the order of their rows, which is that of the result.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use backend::{Family, Span, Store};
use etcd_snapshot::Sorter;
use lease::{LeaseInfo, Leases};
use mvcc::Version;
use types::{LeaseId, Revision};

use super::content::{NamedLeases, encode_node, encode_version};
use super::spool::SpoolWriter;
use super::{BackupContent, BackupFacts, BackupNode, BackupNodes, Selection, parent, temp_error};
use crate::{Progress, RestoreError, SourceError};

/// The memory of the versions that have not gone to the sorter.
const HELD_BYTES_MAX: usize = if cfg!(test) { 2 << 10 } else { 16 << 20 };
/// The memory of a held version besides its key and its record.
const HELD_OVERHEAD_BYTES: usize = 128;
/// With less, the sorter refuses to merge many runs.
const SORTER_BYTES: usize = 32 << 20;
/// The size of the revision and the number of the change at the end of a [`sort_key`].
const POSITION_BYTES: usize = 12;

/// The revision of a change, and its number in the request.
type ChangePosition = (u64, u32);

pub(super) struct Collector<'a> {
    selection: &'a Selection,
    temp_dir: &'a Path,
    held: BTreeMap<Vec<u8>, (ChangePosition, Vec<u8>)>,
    held_bytes: usize,
    sorter: Option<Sorter<'static>>,
    leases: NamedLeases,
    nodes: SpoolWriter,
    ancestors: Vec<BackupNode>,
    /// `None` until a row of Kvorum's database has been added.
    v2_index: Option<u64>,
}

impl<'a> Collector<'a> {
    pub(super) fn new(selection: &'a Selection, temp_dir: &'a Path) -> Result<Self, RestoreError> {
        Ok(Self {
            selection,
            temp_dir,
            held: BTreeMap::new(),
            held_bytes: 0,
            sorter: None,
            leases: NamedLeases::new(),
            nodes: SpoolWriter::create(temp_dir).map_err(temp_error(temp_dir))?,
            ancestors: Vec::new(),
            v2_index: None,
        })
    }

    pub(super) fn add_version(&mut self, version: &Version<'_>) -> Result<(), RestoreError> {
        let position = (version.main, version.sub);
        if !self.selection.has_key(version.key)
            || self.held.get(version.key).is_some_and(|(held, _)| *held > position)
        {
            return Ok(());
        }
        if let Some(lease) = version.held.map(|held| LeaseId(held.lease)).filter(|lease| lease.is_some()) {
            self.leases.entry(lease).or_default();
        }
        let record = encode_version(version);
        self.held_bytes += record.len();
        match self.held.insert(version.key.to_vec(), (position, record)) {
            Some((_, replaced)) => self.held_bytes -= replaced.len(),
            None => self.held_bytes += version.key.len() + HELD_OVERHEAD_BYTES,
        }
        if self.held_bytes > HELD_BYTES_MAX {
            self.spill().map_err(temp_error(self.temp_dir))?;
        }
        Ok(())
    }

    /// Must be called after the versions that name the lease.
    pub(super) fn add_lease(&mut self, id: LeaseId, info: LeaseInfo) {
        self.leases.entry(id).and_modify(|named| *named = Some(info));
    }

    /// Takes the leases and the index of v2 from the rows of [`Family::Meta`]. Must be called after the versions.
    pub(super) fn add_meta_row(&mut self, key: &[u8], row: &[u8]) -> Result<(), RestoreError> {
        if let Some((id, info)) = Leases::decode_row(key, row).map_err(apply::OpenError::Leases)? {
            self.add_lease(id, info);
        }
        let index = v2store::decode_index_row(key, row).map_err(apply::OpenError::V2)?;
        self.v2_index = index.or(self.v2_index).or(Some(v2store::INDEX_FIRST));
        Ok(())
    }

    pub(super) fn add_node(&mut self, node: &BackupNode) -> Result<(), RestoreError> {
        if node.path.is_root() {
            return Ok(());
        }
        if self.selection.has_node(&node.path) {
            self.nodes.push(&encode_node(node)).map_err(temp_error(self.temp_dir))?;
        } else if node.value.is_none() && self.selection.leads_through(&node.path) {
            self.ancestors.push(node.clone());
        }
        Ok(())
    }

    /// Continues with the state in a database: its versions after the revision `after`, its leases and its nodes. Of the nodes
    /// that were added before, those that `is_in_store` are replaced. Returns the revision of the database.
    pub(super) fn add_store(
        &mut self,
        store: &Store,
        after: Revision,
        is_in_store: impl Fn(&BackupNode) -> bool,
        progress: &Progress,
    ) -> Result<Revision, RestoreError> {
        let visited = mvcc::for_each_version_by_key(store, &mut |version| {
            let added = check_stopped(progress)
                .and_then(|()| if version.main > after.0 { self.add_version(version) } else { Ok(()) });
            added.map_or_else(ControlFlow::Break, ControlFlow::Continue)
        });
        if let ControlFlow::Break(error) = visited.map_err(apply::OpenError::Mvcc)? {
            return Err(error);
        }
        let earlier_index = self.v2_index.unwrap_or_default();
        for_each_row(store, Family::Meta, progress, |key, row| self.add_meta_row(key, row))?;
        if self.selection.v2.is_some() {
            self.merge_nodes(store, earlier_index, is_in_store, progress)?;
        }
        Ok(mvcc::stored_revision(store).map_err(apply::OpenError::Mvcc)?)
    }

    /// The store has all directories. No write has named an earlier file that it lacks, so that file still exists if its directory
    /// is still the one that it was at `earlier_index`.
    fn merge_nodes(
        &mut self,
        store: &Store,
        earlier_index: u64,
        is_in_store: impl Fn(&BackupNode) -> bool,
        progress: &Progress,
    ) -> Result<(), RestoreError> {
        let failed = temp_error(self.temp_dir);
        let earlier = std::mem::replace(&mut self.nodes, SpoolWriter::create(self.temp_dir).map_err(failed)?);
        self.ancestors.clear();
        let mut earlier = BackupNodes(earlier.finish().map_err(failed)?.records()).peekable();
        let mut kept_directories = HashSet::from(["/".to_owned()]);
        let mut add_earlier = |collector: &mut Self, kept: &HashSet<String>, before: Option<&[u8]>| {
            let is_due = |node: &io::Result<BackupNode>| match (node, before) {
                (Ok(node), Some(row)) => node.path.as_str().bytes().chain(*b"/").lt(row.iter().copied()),
                _ => true,
            };
            while let Some(node) = earlier.next_if(is_due).transpose().map_err(failed)? {
                if !is_in_store(&node) && parent(node.path.as_str()).is_some_and(|above| kept.contains(above))
                {
                    collector.add_node(&node)?;
                }
            }
            Ok::<_, RestoreError>(())
        };
        for_each_row(store, Family::V2, progress, |key, row| {
            let Some(node) = BackupNode::decode(key, row).map_err(apply::OpenError::V2)? else {
                return Ok(());
            };
            add_earlier(self, &kept_directories, Some(key))?;
            if node.value.is_none() && node.created_index <= earlier_index {
                kept_directories.insert(node.path.as_str().to_owned());
            }
            self.add_node(&node)
        })?;
        add_earlier(self, &kept_directories, None)
    }

    /// Completes `facts` with the counts and the index of v2.
    pub(super) fn finish(
        mut self,
        facts: BackupFacts,
        progress: &Progress,
    ) -> Result<BackupContent, RestoreError> {
        let failed = temp_error(self.temp_dir);
        let written = self.write_keys(progress);
        check_stopped(progress)?;
        let keys = written.and_then(SpoolWriter::finish).map_err(failed)?;
        let nodes = self.nodes.finish().map_err(failed)?;
        let v2_index = self.v2_index.filter(|_| self.selection.v2.is_some());
        let facts = BackupFacts { v2_index, key_count: keys.count, node_count: nodes.count, ..facts };
        Ok(BackupContent { facts, keys, leases: Arc::new(self.leases), nodes, ancestors: self.ancestors })
    }

    fn write_keys(&mut self, progress: &Progress) -> io::Result<SpoolWriter> {
        let mut keys = SpoolWriter::create(self.temp_dir)?;
        let mut push = |record: &[u8]| if record.is_empty() { Ok(()) } else { keys.push(record) };
        if self.sorter.is_some() {
            self.spill()?;
        }
        self.held.values().try_for_each(|(_, record)| push(record))?;
        if let Some(sorter) = self.sorter.take() {
            let mut previous = Vec::new();
            sorter.finish()?.for_each::<io::Error>(|sort_key, record| {
                let key = &sort_key[..sort_key.len() - POSITION_BYTES];
                if progress.is_stopped() {
                    return Err(io::ErrorKind::Interrupted.into());
                }
                if key == previous.as_slice() {
                    return Ok(());
                }
                key.clone_into(&mut previous);
                push(record)
            })?;
        }
        Ok(keys)
    }

    fn spill(&mut self) -> io::Result<()> {
        let sorter = match &mut self.sorter {
            Some(sorter) => sorter,
            none => none.insert(Sorter::new(tempfile::tempfile_in(self.temp_dir)?, SORTER_BYTES, &|| true)),
        };
        self.held_bytes = 0;
        std::mem::take(&mut self.held)
            .into_iter()
            .try_for_each(|(key, (position, record))| sorter.add(&sort_key(&key, position), &record))
    }
}

/// Sorts like the key, and the newest version first. Zero bytes are escaped, so that the two at its end precede any longer key.
fn sort_key(key: &[u8], (main, sub): ChangePosition) -> Vec<u8> {
    let mut sort_key = Vec::with_capacity(key.len() + 2 + POSITION_BYTES);
    for &byte in key {
        sort_key.push(byte);
        if byte == 0 {
            sort_key.push(u8::MAX);
        }
    }
    sort_key.extend([0, 0].into_iter().chain((!main).to_be_bytes()).chain((!sub).to_be_bytes()));
    sort_key
}

fn for_each_row(
    store: &Store,
    family: Family,
    progress: &Progress,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), RestoreError>,
) -> Result<(), RestoreError> {
    let snapshot = store.snapshot();
    let mut cursor = snapshot.scan_bulk(family, &Span::default());
    while let Some((key, row)) = cursor.row() {
        check_stopped(progress)?;
        visit(key, row)?;
        cursor.step();
    }
    Ok(cursor.finish()?)
}

fn check_stopped(progress: &Progress) -> Result<(), RestoreError> {
    if progress.is_stopped() { Err(SourceError::Stopped.into()) } else { Ok(()) }
}

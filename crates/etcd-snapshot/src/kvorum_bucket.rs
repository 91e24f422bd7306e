//! The separate bucket: rows of Kvorum's database that etcd does not have, in their original encoding.
//!
//! It does not contain the values of v3 keys, which are only stored in etcd's bucket.

use backend::{Family, Span, Store};
use bolt::{BoltError, FileLayout, ReadAt, Reader, Row, Writer};
use snap::{SnapshotHeader, SnapshotId};
use types::{ClusterHistory, ClusterId, Index, MemberId, Revision, Term};

use crate::import::{BatchWriter, ImportError, import_keys};
use crate::{ExportError, buckets};

/// The key of the header row. It sorts after the rows of families with a smaller letter.
const HEADER_KEY: &[u8] = b"h";
/// The version of the format.
const FORMAT: u64 = 1;
/// The families in this bucket, each with the first letter of its rows, in order. The family of keys is restored from
/// etcd's bucket.
const FAMILY_PREFIXES: [(u8, Family); 4] =
    [(b'd', Family::Meta), (b'm', Family::Members), (b'r', Family::Revisions), (b'v', Family::V2)];

/// Writes the bucket.
pub(crate) fn write_bucket<W: std::io::Write>(
    store: &Store,
    head: &SnapshotHeader,
    file: &mut Writer<W>,
) -> Result<(), ExportError> {
    file.bucket(buckets::KVORUM)?;
    let (snapshot, mut prefixed) = (store.snapshot(), Vec::new());
    let mut is_headed = false;
    for (letter, family) in FAMILY_PREFIXES {
        if !is_headed && *HEADER_KEY < [letter][..] {
            file.put(HEADER_KEY, &encode_header(head))?;
            is_headed = true;
        }
        let mut cursor = snapshot.scan_bulk(family, &Span::default());
        while let Some((key, value)) = cursor.row() {
            prefixed.clear();
            prefixed.push(letter);
            prefixed.extend_from_slice(key);
            // An older version may restore the file, and must then be able to join a newer one. It would also pass the
            // id of the history on to the new cluster, so that has a bucket which it ignores.
            if family != Family::Meta || ![types::LEVEL_ROW, types::HISTORY_ROW].contains(&key) {
                file.put(&prefixed, value)?;
            }
            cursor.step();
        }
        cursor.finish()?;
    }
    Ok(())
}

/// The header of a file created by this crate, or `None` for any other file and if the file has been changed since. A
/// header of another format is an error: read as one of etcd's, the file would lose what only this bucket has.
pub fn read_header(file: &Reader<impl ReadAt>) -> Result<Option<SnapshotHeader>, BoltError> {
    if file.last_txid() != FileLayout::TRANSACTION {
        return Ok(None);
    }
    let Some(mut rows) = file.bucket(buckets::KVORUM)? else { return Ok(None) };
    while let Some(Row { key, value, .. }) = rows.next_row()? {
        if key == HEADER_KEY {
            return decode_header(value).map(Some).ok_or_else(|| newer_format_error("format"));
        }
    }
    Ok(None)
}

/// The history that a file with a [header](read_header) belongs to. Versions before 0.3 did not record it.
pub fn read_history(file: &Reader<impl ReadAt>) -> Result<Option<ClusterHistory>, BoltError> {
    let Some(mut rows) = file.bucket(buckets::KVORUM_HISTORY)? else { return Ok(None) };
    rows.next_row()?
        .and_then(|row| ClusterHistory::decode(row.value))
        .map(Some)
        .ok_or_else(|| newer_format_error("format"))
}

/// When a member has written the file, in nanoseconds since 1970. etcd and versions before 0.10 do not record that.
pub fn read_time(file: &Reader<impl ReadAt>) -> Result<Option<i64>, BoltError> {
    Ok(file.bucket_sequence(buckets::KVORUM_HISTORY)?.filter(|time| *time > 0).map(u64::cast_signed))
}

/// Restores a file with a [header](read_header) into an empty store, durably. The restored rows are identical to the original ones.
pub fn import_bucket(file: &Reader<impl ReadAt>, store: &Store) -> Result<(), ImportError> {
    let mut batches = BatchWriter::new(store);
    store.ingest(Family::Revisions, |changes| {
        for_each_row(file, |family, key, value| {
            match family {
                Family::Revisions => changes.put(key, value)?,
                _ => batches.put(family, key, value)?,
            }
            Ok::<_, ImportError>(())
        })
    })?;
    batches.finish()?;
    let read_at = |offset, into: &mut [u8]| Ok(file.read_at(offset, into)?);
    mvcc::BulkImporter::new(store, &read_at)
        .import_versions_only(|import| import_keys(file, import).map(drop))?;
    store.flush()?;
    Ok(())
}

/// Visits the rows in the separate bucket of a file with a [header](read_header), family by family, in the order of their keys.
pub fn for_each_row<E: From<ImportError>>(
    file: &Reader<impl ReadAt>,
    mut visit: impl FnMut(Family, &[u8], &[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut rows =
        file.bucket(buckets::KVORUM).map_err(ImportError::File)?.ok_or(ImportError::Missing("kvorum"))?;
    while let Some(Row { key, value, .. }) = rows.next_row().map_err(ImportError::File)? {
        let Some((letter, key)) = key.split_first() else { continue };
        match FAMILY_PREFIXES.iter().find(|(of, _)| of == letter) {
            Some((_, family)) => visit(*family, key, value)?,
            None if [*letter] == HEADER_KEY && key.is_empty() => {}
            None => return Err(ImportError::File(newer_format_error("kind of row")).into()),
        }
    }
    Ok(())
}

fn newer_format_error(what: &str) -> BoltError {
    let text = format!("a newer Kvorum wrote it, with a {what} unknown to this version: use that version");
    BoltError::Io(std::io::Error::other(text))
}

fn encode_header(head: &SnapshotHeader) -> Vec<u8> {
    let numbers = [FORMAT, head.cluster.0, head.member.0, head.id.index.0, head.id.term.0, head.revision.0];
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

fn decode_header(row: &[u8]) -> Option<SnapshotHeader> {
    let (numbers, []) = row.as_chunks::<8>() else { return None };
    let numbers: Vec<u64> = numbers.iter().map(|number| u64::from_be_bytes(*number)).collect();
    let [FORMAT, cluster, member, index, term, revision] = numbers[..] else { return None };
    let id = SnapshotId { index: Index(index), term: Term(term) };
    Some(SnapshotHeader {
        cluster: ClusterId(cluster),
        member: MemberId(member),
        id,
        revision: Revision(revision),
    })
}

//! The separate bucket: rows of Kvorum's database that etcd does not have, in their original encoding.
//!
//! It does not contain the values of v3 keys, which are only stored in etcd's bucket.

use bolt::{BoltError, Measured, Reader, Row, Seek, Writer};
use snap::{ArchiveHead, SnapshotId};
use store::{Direction, Family, Span, Store};
use types::{ClusterId, History, Index, MemberId, Revision, Term};

use crate::intake::{Batches, IntakeError, take_keys};
use crate::{OutgoError, buckets};

/// The key of the header row. It sorts after the rows of families with a smaller letter.
const HEAD: &[u8] = b"h";
/// The version of the format.
const FORM: u64 = 1;
/// The families in this bucket, each with the first letter of its rows, in order. The family of keys is restored from
/// etcd's bucket.
const LETTERS: [(u8, Family); 4] =
    [(b'd', Family::Meta), (b'm', Family::Members), (b'r', Family::Revisions), (b'v', Family::V2)];

/// Writes the bucket.
pub(crate) fn write<W: std::io::Write>(
    store: &Store,
    head: &ArchiveHead,
    file: &mut Writer<W>,
) -> Result<(), OutgoError> {
    file.bucket(buckets::KVORUM)?;
    let mut prefixed = Vec::new();
    let mut is_headed = false;
    for (letter, family) in LETTERS {
        if !is_headed && *HEAD < [letter][..] {
            file.put(HEAD, &encode(head))?;
            is_headed = true;
        }
        let mut cursor = store.scan(family, &Span::default(), Direction::Forward);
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
pub fn head(file: &Reader<impl Seek>) -> Result<Option<ArchiveHead>, BoltError> {
    if file.transaction() != Measured::TRANSACTION {
        return Ok(None);
    }
    let Some(mut rows) = file.bucket(buckets::KVORUM)? else { return Ok(None) };
    while let Some(Row { key, value, .. }) = rows.next_row()? {
        if key == HEAD {
            return decode(value).map(Some).ok_or_else(|| unknown("format"));
        }
    }
    Ok(None)
}

/// The history that a file with a [`head`] belongs to. Versions before 0.3 did not record it.
pub fn history(file: &Reader<impl Seek>) -> Result<Option<History>, BoltError> {
    let Some(mut rows) = file.bucket(buckets::KVORUM_HISTORY)? else { return Ok(None) };
    rows.next_row()?.and_then(|row| History::decode(row.value)).map(Some).ok_or_else(|| unknown("format"))
}

/// Restores a file with a [`head`] into an empty store, durably. The restored rows are identical to the original ones.
pub fn take_sealed(file: &Reader<impl Seek>, store: &Store) -> Result<(), IntakeError> {
    let mut batches = Batches::new(store);
    let mut rows = file.bucket(buckets::KVORUM)?.ok_or(IntakeError::Missing("kvorum"))?;
    while let Some(Row { key, value, .. }) = rows.next_row()? {
        let Some((letter, key)) = key.split_first() else { continue };
        match LETTERS.iter().find(|(of, _)| of == letter) {
            Some((_, family)) => batches.put(*family, key, value)?,
            None if [*letter] == HEAD && key.is_empty() => {}
            None => return Err(unknown("kind of row").into()),
        }
    }
    batches.finish()?;
    let read_at = |offset, into: &mut [u8]| Ok(file.read_at(offset, into)?);
    mvcc::Import::new(store, &read_at).versions_only(|import| take_keys(file, import).map(drop))?;
    store.flush()?;
    Ok(())
}

fn unknown(what: &str) -> BoltError {
    let text = format!("a newer Kvorum wrote it, with a {what} unknown to this version: use that version");
    BoltError::Io(std::io::Error::other(text))
}

fn encode(head: &ArchiveHead) -> Vec<u8> {
    let numbers = [FORM, head.cluster.0, head.member.0, head.id.index.0, head.id.term.0, head.revision.0];
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

fn decode(row: &[u8]) -> Option<ArchiveHead> {
    let (numbers, []) = row.as_chunks::<8>() else { return None };
    let numbers: Vec<u64> = numbers.iter().map(|number| u64::from_be_bytes(*number)).collect();
    let [FORM, cluster, member, index, term, revision] = numbers[..] else { return None };
    let id = SnapshotId { index: Index(index), term: Term(term) };
    Some(ArchiveHead {
        cluster: ClusterId(cluster),
        member: MemberId(member),
        id,
        revision: Revision(revision),
    })
}

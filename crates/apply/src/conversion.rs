//! The rows that mark data as converted from etcd's data directory.
//!
//! INVARIANT: a member is awaited until it has published itself once. So one that is still awaited has never served, and
//! may join without data.

use backend::{Batch, Direction, Family, Span, Store, StoreError};
use types::{Index, MemberId};

const ID_ROW: &[u8] = b"convert/id";
/// Followed by a member id. The content hash leaves out `apply/`, so a version that never deletes these rows still agrees.
const AWAITED_PREFIX: &[u8] = b"apply/awaited/";

/// What converted data records about its conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdConversionRecord {
    /// The last entry of etcd's log that the data has.
    pub index: Index,
    /// Tells the results of different conversions apart. Version 0.2 wrote none, and awaits nobody.
    pub id: Option<u64>,
    /// The members that have not started since.
    pub awaited: Vec<MemberId>,
}

impl EtcdConversionRecord {
    /// The row in the family `Meta` that has `index`. Only converted data has it.
    pub const INDEX_ROW: &[u8] = b"convert/index";

    /// A mark with these values.
    pub fn new(index: Index, id: Option<u64>, awaited: Vec<MemberId>) -> Self {
        Self { index, id, awaited }
    }

    /// The mark of converted data; `None` for other data.
    pub fn load(store: &Store) -> Result<Option<Self>, StoreError> {
        let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
        let read = |row| Ok::<_, StoreError>(store.get(Family::Meta, row)?.and_then(|value| number(&value)));
        let Some(index) = read(Self::INDEX_ROW)? else { return Ok(None) };
        let span = Span { lower: Some(AWAITED_PREFIX.to_vec()), upper: None };
        let (mut cursor, mut awaited) = (store.scan(Family::Meta, &span, Direction::Forward), Vec::new());
        while let Some(id) = cursor.row().and_then(|(key, _)| number(key.strip_prefix(AWAITED_PREFIX)?)) {
            awaited.push(MemberId(id));
            cursor.step();
        }
        cursor.finish()?;
        Ok(Some(Self { index: Index(index), id: read(ID_ROW)?, awaited }))
    }

    /// Whether `member` has yet to publish itself. A row that cannot be read counts as absent.
    pub fn is_member_unpublished(store: &Store, member: MemberId) -> bool {
        store.get(Family::Meta, &unpublished_member_key(member)).is_ok_and(|row| row.is_some())
    }

    /// Adds the rows to `batch`.
    pub fn write_to_batch(&self, batch: &mut Batch<'_>) {
        batch.put(Family::Meta, Self::INDEX_ROW, &self.index.0.to_be_bytes());
        if let Some(id) = self.id {
            batch.put(Family::Meta, ID_ROW, &id.to_be_bytes());
        }
        for member in &self.awaited {
            batch.put(Family::Meta, &unpublished_member_key(*member), &[]);
        }
    }
}

pub(crate) fn unpublished_member_key(member: MemberId) -> Vec<u8> {
    [AWAITED_PREFIX, &member.0.to_be_bytes()].concat()
}

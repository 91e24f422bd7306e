//! The members of the cluster: a list in memory, and one row per member on disk.

use backend::{Batch, Direction, Family, Span, Store, StoreError};
use parking_lot::RwLock;
use types::{MemberId, MemberRecord, MembershipError};

use crate::row::{self, Damage, MemberRow};
use crate::rules::{Change, MemberList};
use crate::sites::record::{forget_site, load_sites};

/// The members of the cluster. Any thread can read; one thread applies changes.
///
/// Readers can see a change before its batch is written. This is safe: the change is already committed in the log, and
/// a failed write ends the process.
pub struct Members {
    pub(crate) member_list: RwLock<MemberList>,
}

/// Why the members cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The rows cannot be read.
    #[error("cannot read the members")]
    Store(#[from] StoreError),
    /// A row is damaged.
    #[error("the row {key} of the members is damaged")]
    Damaged {
        /// The key of the row, escaped.
        key: String,
        /// The kind of damage.
        #[source]
        damage: Damage,
    },
}

impl Members {
    /// Loads and verifies all rows.
    pub fn open(store: &Store) -> Result<Self, OpenError> {
        let mut member_list = MemberList { sites: load_sites(store)?, ..MemberList::default() };
        let mut cursor = store.scan(Family::Members, &Span::default(), Direction::Forward);
        while let Some((key, value)) = cursor.row() {
            let row = row::decode(key, value)
                .map_err(|damage| OpenError::Damaged { key: key.escape_ascii().to_string(), damage })?;
            match row {
                MemberRow::Member(record) => drop(member_list.records.insert(record.id, record)),
                MemberRow::Removed(id) => drop(member_list.removed.insert(id)),
            }
            cursor.step();
        }
        cursor.finish()?;
        Ok(Self { member_list: RwLock::new(member_list) })
    }

    /// All members, sorted by id, as in etcd.
    pub fn list(&self) -> Vec<MemberRecord> {
        self.member_list.read().records.values().cloned().collect()
    }

    /// Visits the members of [`Self::list`] without copying them.
    pub fn for_each(&self, visit: impl FnMut(&MemberRecord)) {
        self.member_list.read().records.values().for_each(visit);
    }

    /// The approximate memory of what [`Self::list`] returns, in bytes.
    pub fn list_bytes(&self) -> usize {
        let bytes = |member: &MemberRecord| {
            let urls = member.peer_urls.iter().chain(&member.client_urls);
            let urls_bytes: usize = urls.map(|url| size_of::<String>() + url.len()).sum();
            size_of::<MemberRecord>() + member.name.len() + urls_bytes
        };
        self.member_list.read().records.values().map(bytes).sum()
    }

    /// The member with this id.
    pub fn get(&self, id: MemberId) -> Option<MemberRecord> {
        self.member_list.read().records.get(&id).cloned()
    }

    /// Whether there is a member with this id.
    pub fn contains(&self, id: MemberId) -> bool {
        self.member_list.read().records.contains_key(&id)
    }

    /// Whether there is no other member than this one, not even a learner.
    pub fn is_only_member(&self, id: MemberId) -> bool {
        self.member_list.read().records.keys().eq([&id])
    }

    /// Whether there is a learner with this id.
    pub fn is_learner(&self, id: MemberId) -> bool {
        self.member_list.read().records.get(&id).is_some_and(|member| member.learner)
    }

    /// Whether a member with this id was removed. It cannot be added again.
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.member_list.read().removed.contains(&id)
    }

    /// The removed members, sorted by id.
    pub fn removed_ids(&self) -> Vec<MemberId> {
        self.member_list.read().removed.iter().copied().collect()
    }

    /// The voters, sorted by id.
    pub fn voters(&self) -> Vec<MemberId> {
        self.ids(|member| !member.learner)
    }

    /// The learners, sorted by id.
    pub fn learners(&self) -> Vec<MemberId> {
        self.ids(|member| member.learner)
    }

    fn ids(&self, wanted: impl Fn(&MemberRecord) -> bool) -> Vec<MemberId> {
        self.member_list
            .read()
            .records
            .values()
            .filter(|member| wanted(member))
            .map(|member| member.id)
            .collect()
    }

    /// Whether a change is allowed now. [`Members::apply_change`] checks it again, and only that result is binding.
    pub fn validate_change(&self, change: &Change) -> Result<(), MembershipError> {
        self.member_list.read().validate_change(change)
    }

    /// Applies a change if it is allowed, and adds its rows to the batch.
    pub fn apply_change(&self, change: &Change, batch: &mut Batch<'_>) -> Result<(), MembershipError> {
        let mut member_list = self.member_list.write();
        member_list.validate_change(change)?;
        match change {
            Change::Add(record) => put_member(&mut member_list, record.clone(), batch),
            Change::Promote(id) => {
                update_record(&mut member_list, *id, batch, |record| record.learner = false);
            }
            Change::Update { id, peer_urls } => {
                update_record(&mut member_list, *id, batch, |record| record.peer_urls.clone_from(peer_urls));
            }
            Change::Remove(id) => remove_member(&mut member_list, *id, batch),
        }
        Ok(())
    }

    /// Like [`Self::apply_change`] for [`Change::Update`], which one log entry can have many times. [`Self::stage`] writes
    /// the row.
    pub fn apply_peer_urls(&self, id: MemberId, peer_urls: Vec<String>) -> Result<(), MembershipError> {
        let mut member_list = self.member_list.write();
        member_list.validate_update(id, &peer_urls)?;
        member_list.records.entry(id).and_modify(|record| record.peer_urls = peer_urls);
        Ok(())
    }

    /// Updates the name and the client URLs of a member. [`Self::stage`] writes the row. The peer URLs and the learner
    /// flag in `published` are ignored, because they may be older than the last membership change.
    pub fn apply_member_attributes(&self, published: &MemberRecord) -> Result<(), MembershipError> {
        let mut member_list = self.member_list.write();
        member_list.require_member(published.id)?;
        member_list.records.entry(published.id).and_modify(|record| {
            record.name.clone_from(&published.name);
            record.client_urls.clone_from(&published.client_urls);
        });
        Ok(())
    }

    /// Adds the current row of a member to the batch, unless it was removed.
    pub fn stage(&self, id: MemberId, batch: &mut Batch<'_>) {
        if let Some(record) = self.member_list.read().records.get(&id) {
            batch.put(Family::Members, &row::key(id), &row::encode(record));
        }
    }

    /// Deletes all members, including the removed ones, and starts with `members`: the data continues in another
    /// cluster.
    pub fn replace_all(&self, members: &[MemberRecord], batch: &mut Batch<'_>) {
        let mut member_list = self.member_list.write();
        let mut old = std::mem::take(&mut *member_list);
        for id in old.records.into_keys().chain(old.removed) {
            forget_site(&mut old.sites, id, batch);
            batch.delete(Family::Members, &row::key(id));
        }
        for member in members {
            put_member(&mut member_list, member.clone(), batch);
        }
    }

    /// Records a member that was removed before the data was converted, and adds its row to the batch.
    pub fn mark_removed(&self, id: MemberId, batch: &mut Batch<'_>) {
        remove_member(&mut self.member_list.write(), id, batch);
    }

    /// Adds an initial member, and adds its row to the batch.
    pub fn add_initial(&self, record: MemberRecord, batch: &mut Batch<'_>) {
        put_member(&mut self.member_list.write(), record, batch);
    }
}

pub(crate) fn update_record(
    member_list: &mut MemberList,
    id: MemberId,
    batch: &mut Batch<'_>,
    change: impl FnOnce(&mut MemberRecord),
) {
    // The rules have checked that the member exists.
    if let Some(mut record) = member_list.records.get(&id).cloned() {
        change(&mut record);
        put_member(member_list, record, batch);
    }
}

fn remove_member(member_list: &mut MemberList, id: MemberId, batch: &mut Batch<'_>) {
    member_list.records.remove(&id);
    member_list.removed.insert(id);
    forget_site(&mut member_list.sites, id, batch);
    batch.put(Family::Members, &row::key(id), &row::encode_removed(id));
}

fn put_member(member_list: &mut MemberList, record: MemberRecord, batch: &mut Batch<'_>) {
    batch.put(Family::Members, &row::key(record.id), &row::encode(&record));
    member_list.removed.remove(&record.id);
    member_list.records.insert(record.id, record);
}

#[cfg(test)]
mod tests {

    use backend::Options;

    use super::*;

    fn member_record(id: u64, name: &str) -> MemberRecord {
        let peer_urls = vec![format!("http://{name}:2380"), "http://127.0.0.1:1".to_owned()];
        MemberRecord {
            id: MemberId(id),
            name: name.to_owned(),
            peer_urls,
            client_urls: Vec::new(),
            learner: false,
        }
    }

    #[test]
    fn members_survive_restart_sorted_by_id() {
        let options = Options::in_memory();
        let store = Store::open_in_memory(&options).expect("open");
        let members = Members::open(&store).expect("open");
        let mut batch = store.batch();
        // Ids are sorted as unsigned numbers, so the highest bit must not count as a sign.
        for (id, name) in [(0x8e9e_05c5_2164_694d, "z"), (3, "ä"), (0x20f3_05d4_9625_2906, "")] {
            members.add_initial(member_record(id, name), &mut batch);
        }
        let changed = MemberRecord {
            client_urls: vec!["http://c:2379".to_owned()],
            learner: true,
            ..member_record(3, "new")
        };
        members.add_initial(changed.clone(), &mut batch);
        store.write(batch).expect("write");
        let before = members.list();
        assert_eq!(before.iter().map(|member| member.name.as_str()).collect::<Vec<_>>(), ["new", "", "z"]);
        store.flush().expect("flush");
        store.close();
        let store = Store::open_in_memory(&options).expect("open");
        let members = Members::open(&store).expect("open");
        assert_eq!(members.list(), before);
        assert_eq!(members.get(MemberId(3)), Some(changed));
        assert_eq!(members.get(MemberId(4)), None);
    }

    #[test]
    fn removed_member_id_is_never_reused() {
        let options = Options::in_memory();
        let store = Store::open_in_memory(&options).expect("open");
        let members = Members::open(&store).expect("open");
        let mut batch = store.batch();
        for (id, name) in [(1, "a"), (2, "b")] {
            let peer_urls = vec![format!("http://{name}:2380")];
            members.add_initial(MemberRecord { peer_urls, ..member_record(id, name) }, &mut batch);
        }
        let learner =
            MemberRecord { learner: true, peer_urls: vec!["http://c:1".into()], ..member_record(3, "") };
        let mut apply = |change: Change| members.apply_change(&change, &mut batch);
        assert_eq!(apply(Change::Add(learner.clone())), Ok(()));
        assert_eq!(apply(Change::Remove(MemberId(2))), Ok(()));
        assert_eq!(
            apply(Change::Add(MemberRecord { id: MemberId(2), ..learner })),
            Err(MembershipError::Removed)
        );
        assert_eq!(apply(Change::Remove(MemberId(2))), Err(MembershipError::Removed));
        assert_eq!((members.voters(), members.learners()), (vec![MemberId(1)], vec![MemberId(3)]));
        assert_eq!(members.apply_change(&Change::Promote(MemberId(3)), &mut batch), Ok(()));
        // Its published attributes are older than its promotion.
        let published = MemberRecord { learner: true, ..member_record(3, "c") };
        assert_eq!(members.apply_member_attributes(&published), Ok(()));
        members.stage(MemberId(3), &mut batch);
        members.stage(MemberId(2), &mut batch);
        assert_eq!(members.apply_member_attributes(&member_record(2, "b")), Err(MembershipError::Removed));
        store.write(batch).expect("write");
        let before = members.list();
        assert_eq!(before[1].peer_urls, ["http://c:1"]);
        assert_eq!(before[1].name, "c");
        store.flush().expect("flush");
        store.close();
        let members = Members::open(&Store::open_in_memory(&options).expect("open")).expect("open");
        assert_eq!(members.list(), before);
        assert_eq!(members.voters(), [MemberId(1), MemberId(3)]);
        assert!(members.is_removed(MemberId(2)) && !members.is_removed(MemberId(4)));
    }

    #[test]
    fn row_checksum_detects_any_flipped_bit() {
        let member = member_record(7, "seven");
        let (key, good) = (row::key(member.id), row::encode(&member));
        assert_eq!(row::decode(&key, &good), Ok(MemberRow::Member(member)));
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(row::decode(&key, &bad), Err(Damage::Checksum), "bit {bit}");
        }
        assert_eq!(row::decode(&row::key(MemberId(8)), &good), Err(Damage::Checksum));
        for length in 0..good.len() {
            assert!(row::decode(&key, &good[..length]).is_err(), "cut to {length}");
        }
    }

    #[test]
    fn open_fails_and_names_damaged_row() {
        let store = Store::open_in_memory(&Options::in_memory()).expect("open");
        let mut batch = store.batch();
        batch.put(Family::Members, &row::key(MemberId(0xab)), b"nonsense");
        store.write(batch).expect("write");
        let error = Members::open(&store).err().expect("damage is refused");
        assert_eq!(error.to_string(), r"the row \x00\x00\x00\x00\x00\x00\x00\xab of the members is damaged");
    }
}

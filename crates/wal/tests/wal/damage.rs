//! Damage, failed calls and reused files: what the WAL must reject, and what it must not mistake for its own records.

use std::sync::Arc;

use crate::model::{IDENTITY, ModelRunner, Op, config};
use wal::sim::{PowerLossPolicy, SimDisk};
use wal::{AppendError, Batch, Disk, Durability, Identity, OpenError, Wal};

fn disk_with_batches(sizes: &[&[usize]]) -> (SimDisk, ModelRunner) {
    let disk = SimDisk::default();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut run = ModelRunner::default();
    run.open(Arc::clone(&shared), &config(false)).expect("a new log opens");
    for sizes in sizes {
        let durability = Durability::Synced;
        let op = Op::Append { back: 0, term_up: 0, sizes: sizes.to_vec(), hard: true, durability };
        run.apply(&op, &shared, &config(false)).expect("the disk works");
    }
    run.wal = None;
    (disk, run)
}

fn open_wal(disk: &SimDisk) -> Result<(Wal, wal::RecoveredState), OpenError> {
    Wal::open(Arc::new(disk.clone()), &config(false))
}

#[test]
fn damage_before_last_batch_is_refused_with_its_offset() {
    let batches: [&[usize]; 6] = [&[30], &[3, 700], &[11], &[3000], &[5], &[9, 9]];
    // Everything before the last batch is protected by a later record.
    let protected_end = segment_end(&disk_with_batches(&batches[..5]).0, "00000002.seg");
    let (disk, _) = disk_with_batches(&batches);
    for (name, protected) in
        [("00000001.seg", segment_end(&disk, "00000001.seg")), ("00000002.seg", protected_end)]
    {
        for offset in 0..protected {
            let changed = disk.power_loss(PowerLossPolicy::Nothing);
            changed.damage(name, offset, 0x10);
            match open_wal(&changed).err() {
                Some(OpenError::Damaged { file, offset: at, .. }) => {
                    assert_eq!(file, name, "byte {offset}");
                    assert!(
                        at as usize <= offset && offset - (at as usize) < 3100,
                        "byte {offset}, told {at}"
                    );
                }
                other => panic!("byte {offset} of {name}: {other:?}"),
            }
        }
    }
}

/// The start of the zeros at the end of a segment, rounded up to the alignment of records.
fn segment_end(disk: &SimDisk, name: &str) -> usize {
    let bytes = disk.read(name);
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| (last + 1).next_multiple_of(8))
}

#[test]
fn damage_in_last_batch_is_truncated_or_refused() {
    let (disk, run) = disk_with_batches(&[&[30], &[10, 20]]);
    let state = run.state();
    let end = segment_end(&disk, "00000001.seg");
    for offset in end - 200..end {
        let changed = disk.power_loss(PowerLossPolicy::Nothing);
        changed.damage("00000001.seg", offset, 0x01);
        match open_wal(&changed) {
            Err(OpenError::Damaged { .. }) => {}
            Err(other) => panic!("byte {offset}: {other}"),
            Ok((wal, found)) => {
                assert!(found.last_index >= 1);
                let mut shorter = state.clone();
                shorter.entries.truncate(found.last_index as usize);
                shorter.check_entries(&wal, 1).unwrap_or_else(|why| panic!("byte {offset}: {why}"));
            }
        }
    }
}

#[test]
fn missing_or_destroyed_segment_is_refused() {
    let (disk, _) = disk_with_batches(&[&[3000], &[3000], &[3000], &[30], &[30]]);
    for (name, from) in [("00000002.seg", "missing"), ("00000003.seg", "00000003.seg")] {
        let changed = disk.power_loss(PowerLossPolicy::Nothing);
        if from == "missing" {
            changed.remove(name).expect("it is there");
        } else {
            (0..64).for_each(|offset| changed.damage(name, offset, 0xff));
        }
        let error = open_wal(&changed).err().expect("refused").to_string();
        assert!(error.contains(name) && error.contains("damaged"), "{error}");
    }
}

#[test]
fn segments_without_identity_and_a_damaged_identity_are_refused() {
    let (disk, _) = disk_with_batches(&[&[30]]);
    let changed = disk.power_loss(PowerLossPolicy::Nothing);
    changed.damage("meta", 20, 1);
    assert!(matches!(open_wal(&changed).err(), Some(OpenError::Damaged { file, .. }) if file == "meta"));
    let changed = disk.power_loss(PowerLossPolicy::Nothing);
    changed.remove("meta").expect("it is there");
    assert!(matches!(open_wal(&changed).err(), Some(OpenError::NoIdentity)));
}

#[test]
fn existing_wal_keeps_its_identity() {
    let (disk, _) = disk_with_batches(&[&[30]]);
    let other = wal::Config { identity: Identity { cluster: 1, member: 1, salt: 1 }, ..config(false) };
    let (_, found) = Wal::open(Arc::new(disk), &other).expect("the log is whole");
    assert_eq!(found.identity, IDENTITY);
    assert!(!found.created);
}

#[test]
fn wal_rejects_all_calls_after_failed_sync_or_write() {
    for sync in [true, false] {
        let disk = SimDisk::default();
        let (mut wal, _) = open_wal(&disk).expect("a new log opens");
        let mut batch = Batch::new();
        batch.entry(1, 1, 0, b"", b"first");
        wal.append(&mut batch, Durability::Synced).expect("the disk works");
        let (writes, syncs) = disk.writes_and_syncs();
        if sync {
            disk.fail_sync(syncs);
        } else {
            disk.fail_write(writes);
        }
        batch.clear();
        batch.entry(2, 1, 0, b"", b"second");
        assert!(matches!(wal.append(&mut batch, Durability::Synced), Err(AppendError::Disk(_))));
        let changes = disk.change_count();
        assert!(matches!(wal.append(&mut batch, Durability::Synced), Err(AppendError::Failed)));
        assert!(matches!(wal.release(1), Err(AppendError::Failed)));
        assert!(matches!(wal.reset_to_snapshot(9, 9, None), Err(AppendError::Failed)));
        assert_eq!(disk.change_count(), changes, "a failed log does not use the disk");
        assert_eq!(wal.last_index(), 1);
    }
}

#[test]
fn recovery_rewrites_pages_of_failed_sync() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_wal(&disk).expect("a new log opens");
    let mut batch = Batch::new();
    batch.entry(1, 1, 0, b"", &[7; 900]);
    let (_, syncs) = disk.writes_and_syncs();
    disk.fail_sync(syncs);
    wal.append(&mut batch, Durability::Synced).expect_err("the sync fails");
    // The process ends. The next one reads the pages, which the kernel considers clean.
    let next = disk.restart();
    let (_, found) = open_wal(&next).expect("nothing is damaged");
    let after = open_wal(&next.power_loss(PowerLossPolicy::All)).expect("nothing is damaged").1;
    assert_eq!(found.last_index, after.last_index, "entries reported at start must be durable");
}

#[test]
fn records_of_torn_tail_never_reappear() {
    // Two entries in one batch. The sector with the first one is lost, but the second one survives. If the first entry
    // is then appended again, byte for byte, the old second one would fit into the chain.
    for loss in (0..1 << 6).map(PowerLossPolicy::Keep) {
        let disk = SimDisk::default();
        let (mut wal, _) = open_wal(&disk).expect("a new log opens");
        let mut batch = Batch::new();
        batch.entry(1, 1, 0, b"", &[1; 600]);
        batch.entry(2, 1, 0, b"", &[2; 600]);
        disk.cut_power_at(disk.change_count() + 1);
        wal.append(&mut batch, Durability::Synced).expect_err("power is off");
        let disk = disk.power_loss(loss);
        let (mut wal, found) = open_wal(&disk).expect("nothing is damaged");
        if found.last_index > 0 {
            continue;
        }
        batch.clear();
        batch.entry(1, 1, 0, b"", &[1; 600]);
        wal.append(&mut batch, Durability::Synced).expect("the disk works");
        assert_eq!(
            open_wal(&disk.power_loss(PowerLossPolicy::Nothing)).expect("whole").1.last_index,
            1,
            "{loss:?}"
        );
    }
}

#[test]
fn entry_payload_is_never_parsed_as_a_record() {
    // The bytes of a whole segment as the value of a torn entry must not pass as records.
    let (disk, _) = disk_with_batches(&[&[30], &[60], &[90]]);
    let copied = disk.read("00000001.seg")[..600].to_vec();
    let fresh = SimDisk::default();
    let other = wal::Config { identity: Identity { salt: 34, ..IDENTITY }, ..config(false) };
    let (mut wal, _) = Wal::open(Arc::new(fresh.clone()), &other).expect("a new log opens");
    let mut batch = Batch::new();
    batch.entry(1, 1, 0, b"", &copied);
    fresh.cut_power_at(fresh.change_count() + 1);
    wal.append(&mut batch, Durability::Synced).expect_err("power is off");
    for loss in (0..8).map(PowerLossPolicy::Keep) {
        Wal::open(Arc::new(fresh.power_loss(loss)), &other)
            .unwrap_or_else(|error| panic!("{loss:?}: {error}"));
    }
}

#[test]
fn cve_2020_15112_misuse_and_gaps_are_refused_and_change_nothing() {
    let (disk, _) = disk_with_batches(&[&[30, 30, 30]]);
    let (mut wal, _) = open_wal(&disk).expect("whole");
    wal.release(2).expect("the disk works");
    let mut batch = Batch::new();
    for (index, term) in [(5, 1), (2, 1), (0, 1), (4, 0)] {
        batch.clear();
        batch.entry(index, term, 0, b"", b"x");
        assert!(wal.append(&mut batch, Durability::Synced).is_err(), "entry {index} of term {term}");
    }
    batch.clear();
    batch.entry(4, 1, 0, b"", b"x");
    batch.entry(6, 1, 0, b"", b"x");
    assert!(matches!(
        wal.append(&mut batch, Durability::Synced),
        Err(AppendError::Gap { index: 6, last: 4 })
    ));
    assert_eq!((wal.first_index(), wal.last_index()), (3, 3));
    assert!(wal.reader().entries(2, 3, 100).is_err());
    assert!(wal.reader().entries(3, 5, 100).is_err());
    assert_eq!(wal.reader().entries(3, 4, 0).expect("at least one").len(), 1);
}

// Found by the fuzz target `log`: indexes after such a start overflowed.
#[test]
fn index_above_maximum_is_refused() {
    let (disk, _) = disk_with_batches(&[&[30]]);
    let (mut wal, _) = open_wal(&disk).expect("whole");
    wal.reset_to_snapshot(u64::MAX / 2, 7, None).expect("the disk works");
    drop(wal);
    let (mut wal, found) = open_wal(&disk).expect("the largest valid index");
    assert_eq!(found.last_index, u64::MAX / 2);
    wal.reset_to_snapshot(u64::MAX / 2 + 1, 7, None).expect("the disk works");
    drop(wal);
    let refused = open_wal(&disk).err().map_or_default(|error| error.to_string());
    assert!(refused.contains("an index above the valid maximum in 00000001.seg at byte"), "{refused}");
}

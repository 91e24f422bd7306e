//! A start keeps the segments that the run before has prepared, and no record that they held ever reads as a new one.

use std::ops::RangeInclusive;
use std::sync::Arc;

use wal::sim::{PowerLossPolicy, SimDisk};
use wal::{AppendError, Batch, Disk, Durability, OsDisk, Wal};

use crate::model::config;

/// Two such entries do not fit into one segment.
const ENTRY_BYTES: usize = 2100;

fn open(disk: &SimDisk) -> Wal {
    Wal::open(Arc::new(disk.clone()), &config(false)).expect("opens").0
}

/// The same index always gives the same record, so that one of an earlier attempt would fit into the chain.
fn append(wal: &mut Wal, indexes: RangeInclusive<u64>) -> Result<(), AppendError> {
    let mut batch = Batch::new();
    for (at, index) in indexes.enumerate() {
        batch.entry(index, 1, 0, &[], &vec![index as u8; if at == 0 { ENTRY_BYTES } else { 600 }]);
    }
    wal.append(&mut batch, Durability::Synced)
}

/// Fills `segments` segments with one entry each. All but the last are released, and will be reused.
fn fill(segments: u64) -> (SimDisk, Wal) {
    let disk = SimDisk::default();
    let mut wal = open(&disk);
    (1..=segments).try_for_each(|index| append(&mut wal, index..=index)).expect("appended");
    wal.release(segments - 1).expect("released");
    (disk, wal)
}

#[test]
fn torn_first_write_of_a_segment_never_returns_after_its_reuse() {
    for filled in [1, 3] {
        let (whole, mut wal) = fill(filled);
        let before = whole.change_count();
        append(&mut wal, filled + 1..=filled + 2).expect("appended");
        let mut lost = 0;
        for cut in before..whole.change_count() {
            let (disk, mut wal) = fill(filled);
            disk.cut_power_at(cut);
            assert!(append(&mut wal, filled + 1..=filled + 2).is_err());
            for kept in 0..1 << disk.unsynced_change_count() {
                let disk = disk.power_loss(PowerLossPolicy::Keep(kept));
                // The second start finds what the first has kept.
                drop(open(&disk));
                let mut wal = open(&disk);
                if wal.last_index() > filled {
                    continue;
                }
                lost += 1;
                append(&mut wal, filled + 1..=filled + 1).expect("appended");
                let wal = open(&disk.power_loss(PowerLossPolicy::All));
                assert_eq!(wal.last_index(), filled + 1, "{filled} segments, cut {cut}, kept {kept:b}");
            }
        }
        assert!(lost > 10, "the write was lost only {lost} times");
    }
}

/// Opens the WAL with its thread, and waits until that has prepared its two segments.
fn open_and_prepare(disk: Arc<dyn Disk>) -> Wal {
    let config = config(true);
    let wal = Wal::open(disk, &config).expect("opens").0;
    while wal.reader().preallocated_bytes() < 2 * config.segment_bytes {
        std::thread::yield_now();
    }
    wal
}

#[test]
fn start_writes_no_prepared_segment_again() {
    let disk = SimDisk::default();
    drop(open_and_prepare(Arc::new(disk.clone())));
    let (writes, _) = disk.writes_and_syncs();
    let mut wal = open_and_prepare(Arc::new(disk.clone()));
    assert_eq!(disk.writes_and_syncs().0, writes + 1, "only the last record is written again");
    (1..=5).try_for_each(|index| append(&mut wal, index..=index)).expect("appended");
    drop(wal);
    let wal = open(&disk.power_loss(PowerLossPolicy::All));
    assert_eq!(wal.reader().entries(1, 6, u64::MAX).expect("readable").len(), 5);
}

#[test]
fn start_replaces_a_prepared_segment_that_a_copy_has_left_sparse() {
    let dir = tempfile::tempdir().expect("created");
    let disk = Arc::new(OsDisk::new(dir.path()));
    drop(open_and_prepare(disk.clone()));
    let name = "00000002.seg";
    let sparse = std::fs::File::create(dir.path().join(name)).expect("created");
    sparse.set_len(config(true).segment_bytes).expect("extended");
    assert!(disk.open(name).expect("exists").has_holes());
    drop(open_and_prepare(disk.clone()));
    assert!(!disk.open(name).expect("exists").has_holes());
}

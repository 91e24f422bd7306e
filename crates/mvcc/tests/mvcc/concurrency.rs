//! Readers, the writer and the sweep at the same time.
//!
//! One key of a ring is always missing. Every request puts that key and deletes the next one. So a reader that sees a
//! part of a request would count one key too few or too many, and a reader whose rows are deleted too early would fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use backend::{Options, Store};
use bytes::Bytes;
use mvcc::{Mvcc, ReadError};
use types::{DeleteRange, Key, KeyRange, LeaseId, Put, RangeQuery, SortOrder, Txn, TxnOp};

/// More than one chunk, so that the index changes during a read.
const KEYS: u64 = 2_500;
/// The writer stops after the readers have done this many reads.
const READS: u64 = 300;
/// The writer waits for the readers when it is ahead by this many requests per read: otherwise, deleted rows that
/// RocksDB has not dropped yet would make each read slower than the previous one.
const REQUESTS_PER_READ: u64 = 16;
const REQUESTS_PER_COMPACTION: u64 = 16;

fn key(number: u64) -> Key {
    Key::new(format!("key-{number:06}").into()).expect("not empty")
}

fn numbered_put(number: u64) -> Put {
    let value = Bytes::from(number.to_string());
    Put {
        key: key(number),
        value,
        lease: LeaseId::NONE,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

fn write_txn(mvcc: &Mvcc, store: &Store, txn: &Txn, compact: Option<i64>) {
    let mut writer = mvcc.begin_write();
    writer.txn(txn, &|_| true).expect("txn");
    if let Some(revision) = compact {
        writer.compact(revision).expect("compact");
    }
    let mut batch = store.batch();
    writer.stage(&mut batch);
    store.write(batch).expect("write");
    writer.publish();
}

/// Reads all keys except the missing one, in different ways, and checks their values.
fn read_and_check_keys(mvcc: &Mvcc, turn: u64) {
    let mut query = RangeQuery::new(KeyRange::all());
    query.order = if turn.is_multiple_of(2) { SortOrder::None } else { SortOrder::Descend };
    if turn.is_multiple_of(3) {
        query.at = Some(mvcc.revision());
    }
    match mvcc.range(&query) {
        Ok((_, reply)) => {
            assert_eq!((reply.count, reply.kvs.len() as u64), (KEYS - 1, KEYS - 1), "{query:?}");
            for kv in &reply.kvs {
                let number: u64 = std::str::from_utf8(&kv.value).expect("text").parse().expect("a number");
                assert_eq!(key(number).as_bytes(), &kv.key);
            }
        }
        // The requested revision was compacted before it was read.
        Err(ReadError::Compacted) => assert!(query.at.is_some(), "the current revision is never compacted"),
        Err(error) => panic!("{error}"),
    }
    let one = mvcc.range(&RangeQuery::new(KeyRange::single(key(turn % KEYS)))).expect("a single read");
    assert!(one.1.count <= 1 && one.1.kvs.len() as u64 == one.1.count);
}

/// Ends the test on drop.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

#[test]
fn concurrent_readers_see_no_partial_txn_and_miss_no_row() {
    let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("open"));
    let mvcc = Mvcc::open(Arc::clone(&store)).expect("open");
    let all =
        Txn { success: (1..KEYS).map(|number| TxnOp::Put(numbered_put(number))).collect(), ..Txn::default() };
    write_txn(&mvcc, &store, &all, None);
    let (over, reads) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        for reader in 0..2 {
            let (mvcc, over, reads) = (&mvcc, &over, &reads);
            scope.spawn(move || {
                let mut turn = reader;
                // If a reader fails, the whole test ends.
                let _ended = StopOnDrop(over);
                while !over.load(Ordering::Acquire) {
                    read_and_check_keys(mvcc, turn);
                    turn += 1;
                    reads.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        scope.spawn(|| {
            while !over.load(Ordering::Acquire) {
                mvcc.physical_compaction_step(64, usize::MAX).expect("sweep");
            }
        });
        for number in 0.. {
            if reads.load(Ordering::Relaxed) >= READS || over.load(Ordering::Acquire) {
                break;
            }
            while number > (reads.load(Ordering::Relaxed) + 1) * REQUESTS_PER_READ
                && !over.load(Ordering::Acquire)
            {
                thread::yield_now();
            }
            // Put the missing key, and delete the next one.
            let back = TxnOp::Put(numbered_put(number % KEYS));
            let away = KeyRange::single(key((number + 1) % KEYS));
            let away = TxnOp::Delete(DeleteRange { range: away, prev_kv: false });
            let compact = (number % REQUESTS_PER_COMPACTION == 0).then(|| mvcc.revision().to_wire());
            write_txn(&mvcc, &store, &Txn { success: vec![back, away], ..Txn::default() }, compact);
        }
        over.store(true, Ordering::Release);
    });
    while !mvcc.physical_compaction_step(1_000, usize::MAX).expect("sweep").done {}
    let reopened = Mvcc::open(store).expect("open");
    assert_eq!(reopened.hash_kv(None).expect("hash"), mvcc.hash_kv(None).expect("hash"));
    assert_eq!(reopened.key_count(), KEYS - 1);
}

//! The rows in an etcd snapshot: versions of keys, leases, users, roles, alarms, and Kvorum's own bucket.
//!
//! INVARIANT: if rows are accepted, a member can start with them.

use std::collections::BTreeMap;
use std::sync::Arc;

use auth::Auth;
use backend::{Options, Store};
use bolt::{Reader, WriteError, Writer};
use lease::Leases;
use mvcc::Mvcc;
use quota::Alarms;

/// The sorted buckets. An input refers to them by their index.
const BUCKETS: [&[u8]; 9] =
    [b"alarm", b"auth", b"authRoles", b"authUsers", b"key", b"kvorum", b"lease", b"members", b"meta"];

pub(crate) type Buckets<'a> = BTreeMap<&'a [u8], BTreeMap<&'a [u8], &'a [u8]>>;

/// Rows, each with its bucket, the key length in one byte, and the value length in two.
pub(crate) fn fuzz_snapshot_rows(input: &[u8]) {
    let buckets = parse_buckets(input);
    let reader = Reader::open(bolt_file(&buckets)).expect("what was written is opened");
    let _ = etcd_snapshot::digest(&reader);
    let _ = etcd_snapshot::hash_etcd(&reader, None);
    let _ = etcd_snapshot::consistent_index(&reader);
    let store = Store::open_in_memory(&Options::in_memory()).expect("memory takes it");
    if matches!(etcd_snapshot::read_header(&reader), Ok(Some(_))) {
        let taken = etcd_snapshot::import_bucket(&reader, &store);
        // A damaged database with valid checksums is detected when it is opened.
        let _ = taken.map(|()| Mvcc::open(Arc::new(store)).map(drop));
        return;
    }
    if etcd_snapshot::import_etcd(&reader, &store).is_err() {
        return;
    }
    Leases::open(&store).expect("the leases that were taken are opened");
    Auth::open(&store).expect("the users that were taken are opened");
    Alarms::open(&store).expect("the alarms that were taken are opened");
    Mvcc::open(Arc::new(store)).expect("the keys that were taken are opened");
}

fn parse_buckets(mut input: &[u8]) -> Buckets<'_> {
    // Without these buckets, the rest is not read.
    let mut buckets = Buckets::from([(BUCKETS[4], BTreeMap::new()), (BUCKETS[8], BTreeMap::new())]);
    while let Some((&[bucket, key_length, low, high], rest)) = input.split_first_chunk::<4>() {
        let (key, rest) = rest.split_at(usize::from(key_length).min(rest.len()));
        let (value, rest) = rest.split_at(usize::from(u16::from_le_bytes([low, high])).min(rest.len()));
        let bucket = BUCKETS[usize::from(bucket) % BUCKETS.len()];
        if !key.is_empty() {
            buckets.entry(bucket).or_default().insert(key, value);
        }
        input = rest;
    }
    buckets
}

pub(crate) fn bolt_file(buckets: &Buckets<'_>) -> Vec<u8> {
    let written = write_buckets(Writer::for_layout_pass(), buckets)
        .and_then(|(_, measured)| write_buckets(Writer::begin(Vec::new(), measured)?, buckets));
    written.expect("rows in their order are written").0
}

fn write_buckets<W: std::io::Write>(
    mut file: Writer<W>,
    buckets: &Buckets<'_>,
) -> Result<(W, bolt::FileLayout), WriteError> {
    for (name, rows) in buckets {
        file.bucket(name)?;
        for (key, value) in rows {
            file.put(key, value)?;
        }
    }
    file.finish()
}

//! Random requests, the same for the same seed.

use bytes::Bytes;
use rand::RngExt as _;
use rand::rngs::StdRng;
use types::{
    Compare, CompareResult, CompareTarget, DeleteRange, Key, KeyRange, LeaseId, Put, RangeEnd, RangeQuery,
    Revision, RevisionBounds, SortOrder, SortTarget, Txn, TxnOp,
};

use crate::histories::model::Request;

/// Few keys, so that requests often use the same ones: with zero bytes, common prefixes, and the greatest byte.
const KEYS: [&[u8]; 9] = [b"\0", b"\0\0", b"a", b"a\0", b"a\0\xff", b"a\x01", b"ab", b"b", b"\xff\xff"];
const VALUES: [&[u8]; 4] = [b"", b"1", b"2", b"a longer value, so that the sizes differ"];

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}

fn random_key(rng: &mut StdRng) -> Bytes {
    Bytes::from_static(pick(rng, &KEYS))
}

fn random_range(rng: &mut StdRng) -> KeyRange {
    let end = match rng.random_range(0..10) {
        0..4 => RangeEnd::Single,
        4..8 => RangeEnd::Before(random_key(rng)),
        _ => RangeEnd::Unbounded,
    };
    KeyRange { start: random_key(rng), end }
}

fn random_revision(rng: &mut StdRng, now: u64) -> Revision {
    Revision(rng.random_range(0..now + 2))
}

fn random_bounds(rng: &mut StdRng, now: u64) -> RevisionBounds {
    let mut bound = || rng.random_ratio(1, 5).then(|| random_revision(rng, now));
    RevisionBounds { min: bound(), max: bound() }
}

pub(crate) fn random_query(rng: &mut StdRng, now: u64) -> RangeQuery {
    let mut query = RangeQuery::new(random_range(rng));
    query.limit = if rng.random_ratio(1, 2) { rng.random_range(0..5) } else { 0 };
    query.at = rng.random_ratio(1, 2).then(|| random_revision(rng, now)).filter(|at| at.0 > 0);
    query.order = pick(rng, &[SortOrder::None, SortOrder::None, SortOrder::Ascend, SortOrder::Descend]);
    query.target = pick(
        rng,
        &[
            SortTarget::Key,
            SortTarget::Key,
            SortTarget::Key,
            SortTarget::Version,
            SortTarget::Create,
            SortTarget::Mod,
            SortTarget::Value,
        ],
    );
    query.keys_only = rng.random_ratio(1, 4);
    query.count_only = rng.random_ratio(1, 8);
    if rng.random_ratio(1, 3) {
        query.mod_bounds = random_bounds(rng, now);
        query.create_bounds = random_bounds(rng, now);
    }
    query
}

fn random_put(rng: &mut StdRng) -> Put {
    Put {
        key: Key::new(random_key(rng)).expect("no key above is empty"),
        value: Bytes::from_static(pick(rng, &VALUES)),
        lease: LeaseId(if rng.random_ratio(1, 4) { rng.random_range(0..3) } else { 0 }),
        prev_kv: rng.random_ratio(1, 2),
        ignore_value: rng.random_ratio(1, 8),
        ignore_lease: rng.random_ratio(1, 8),
    }
}

fn random_delete(rng: &mut StdRng) -> DeleteRange {
    DeleteRange { range: random_range(rng), prev_kv: rng.random_ratio(1, 2) }
}

fn random_compare(rng: &mut StdRng, now: u64) -> Compare {
    let number = rng.random_range(0..now + 2) as i64 - 1;
    let target = match rng.random_range(0..5) {
        0 => CompareTarget::Version(number.min(3)),
        1 => CompareTarget::Create(number),
        2 => CompareTarget::Mod(number),
        3 => CompareTarget::Value(Bytes::from_static(pick(rng, &VALUES))),
        _ => CompareTarget::Lease(number.min(2)),
    };
    let result = pick(
        rng,
        &[CompareResult::Equal, CompareResult::Greater, CompareResult::Less, CompareResult::NotEqual],
    );
    Compare { range: random_range(rng), result, target }
}

fn random_compares(rng: &mut StdRng, now: u64) -> Vec<Compare> {
    (0..rng.random_range(0..3)).map(|_| random_compare(rng, now)).collect()
}

/// The API rejects duplicate keys. They are allowed here, and the transaction must still be atomic.
fn random_txn(rng: &mut StdRng, now: u64, depth: u32) -> Txn {
    let compare = random_compares(rng, now);
    let mut branch =
        || -> Vec<TxnOp> { (0..rng.random_range(0..4)).map(|_| random_op(rng, now, depth)).collect() };
    Txn { compare, success: branch(), failure: branch() }
}

pub(crate) fn random_read_txn(rng: &mut StdRng, now: u64) -> Txn {
    let compare = random_compares(rng, now);
    let mut branch = || (0..rng.random_range(0..3)).map(|_| TxnOp::Range(random_query(rng, now))).collect();
    Txn { compare, success: branch(), failure: branch() }
}

fn random_op(rng: &mut StdRng, now: u64, depth: u32) -> TxnOp {
    match rng.random_range(0..8) {
        0 | 1 => TxnOp::Range(random_query(rng, now)),
        2 if depth > 0 => TxnOp::Txn(random_txn(rng, now, depth - 1)),
        2..4 => TxnOp::Delete(random_delete(rng)),
        _ => TxnOp::Put(random_put(rng)),
    }
}

pub(crate) fn random_request(rng: &mut StdRng, now: u64) -> Request {
    match rng.random_range(0..16) {
        0..7 => Request::Put(random_put(rng)),
        7..10 => Request::Delete(random_delete(rng)),
        10..15 => Request::Txn(random_txn(rng, now, 2)),
        _ => Request::Compact(rng.random_range(0..now + 3) as i64 - 1),
    }
}

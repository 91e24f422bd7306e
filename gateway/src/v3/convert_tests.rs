//! Tests of the checks of requests, and of their order.

use super::*;
use CompareResult::{Equal, Greater, Less};

fn static_bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn put_op(key: &'static str) -> pb::RequestOp {
    let put = pb::PutRequest { key: static_bytes(key), ..Default::default() };
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
}

fn delete_op(key: &'static str, range_end: &'static str) -> pb::RequestOp {
    let delete =
        pb::DeleteRangeRequest { key: static_bytes(key), range_end: static_bytes(range_end), prev_kv: false };
    pb::RequestOp { request: Some(pb::request_op::Request::RequestDeleteRange(delete)) }
}

fn range_op(key: &'static str, serializable: bool) -> pb::RequestOp {
    let range = pb::RangeRequest { key: static_bytes(key), serializable, ..Default::default() };
    pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) }
}

fn nested_txn_op(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::RequestOp {
    let txn = pb::TxnRequest { compare: Vec::new(), success, failure };
    pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(txn)) }
}

#[allow(clippy::needless_pass_by_value, reason = "makes the tests shorter")]
fn assert_txn_validation(success: Vec<pb::RequestOp>, expected: Result<(), ApiError>) {
    let request = pb::TxnRequest { success, ..Default::default() };
    assert_eq!(txn_from_proto(request.clone(), 128).map(|_| ()), expected, "{request:?}");
}

#[test]
fn txn_branch_rejects_duplicate_key() {
    let duplicate = || Err(ApiError::DuplicateKey);
    assert_txn_validation(vec![put_op("a"), put_op("b")], Ok(()));
    assert_txn_validation(vec![put_op("a"), put_op("a")], duplicate());
    assert_txn_validation(vec![delete_op("a", ""), put_op("a")], duplicate());
    assert_txn_validation(vec![put_op("b"), delete_op("a", "c")], duplicate());
    assert_txn_validation(vec![put_op("c"), delete_op("a", "c")], Ok(()));
    assert_txn_validation(vec![delete_op("a", ""), delete_op("a", "z")], Ok(()));
    // Observed in etcd 3.4 and 3.5: a deletion whose end is not greater than its start conflicts with no put.
    assert_txn_validation(vec![delete_op("a", "\0"), put_op("b"), put_op("a")], Ok(()));
    assert_txn_validation(vec![delete_op("c", "a"), put_op("c")], Ok(()));
}

#[test]
fn nested_txn_writes_conflict_with_parent_branch() {
    let duplicate = || Err(ApiError::DuplicateKey);
    assert_txn_validation(vec![nested_txn_op(vec![put_op("a")], vec![put_op("a")])], Ok(()));
    assert_txn_validation(vec![nested_txn_op(vec![put_op("a")], vec![]), put_op("a")], duplicate());
    assert_txn_validation(vec![put_op("a"), nested_txn_op(vec![], vec![put_op("a")])], duplicate());
    assert_txn_validation(vec![delete_op("a", "c"), nested_txn_op(vec![], vec![put_op("b")])], duplicate());
    assert_txn_validation(vec![nested_txn_op(vec![delete_op("a", "c")], vec![]), put_op("b")], duplicate());
    assert_txn_validation(
        vec![nested_txn_op(vec![put_op("a")], vec![]), nested_txn_op(vec![], vec![put_op("a")])],
        duplicate(),
    );
    // A deletion in a later nested transaction does not conflict with a put in an earlier one.
    assert_txn_validation(
        vec![nested_txn_op(vec![put_op("b")], vec![]), nested_txn_op(vec![delete_op("a", "c")], vec![])],
        Ok(()),
    );
    assert_txn_validation(
        vec![nested_txn_op(vec![delete_op("a", "c")], vec![]), nested_txn_op(vec![put_op("b")], vec![])],
        duplicate(),
    );
}

#[test]
fn put_conflicts_with_merged_delete_ranges() {
    let deletes = || vec![delete_op("c", "e"), delete_op("a", "c"), delete_op("x", "y"), delete_op("b", "d")];
    for (key, hidden) in
        [("a", true), ("c", true), ("d", true), ("e", false), ("w", false), ("x", true), ("y", false)]
    {
        let mut ops = deletes();
        ops.push(put_op(key));
        assert_txn_validation(ops, if hidden { Err(ApiError::DuplicateKey) } else { Ok(()) });
    }
}

#[test]
fn nested_txn_shares_op_limit_with_parent() {
    let of = |outer: usize, inner: usize| {
        let inner = vec![range_op("k", false); inner];
        let mut success = vec![range_op("k", false); outer - 1];
        success.push(nested_txn_op(vec![], inner));
        txn_from_proto(pb::TxnRequest { success, ..Default::default() }, 128).map(|_| ())
    };
    assert_eq!(of(64, 64), Ok(()));
    assert_eq!(of(64, 65), Err(ApiError::TooManyOps));
    assert_eq!(of(128, 0), Ok(()));
    assert_eq!(of(129, 0), Err(ApiError::TooManyOps));
}

#[test]
fn transactions_nest_up_to_a_limit() {
    let of = |depth: usize| {
        let innermost = pb::TxnRequest { success: vec![put_op("k")], ..Default::default() };
        let request = (1..depth).fold(innermost, |inner, _| pb::TxnRequest {
            success: vec![nested_txn_op(inner.success, vec![])],
            ..Default::default()
        });
        txn_from_proto(request, 128).map(|_| ())
    };
    assert_eq!(of(types::TXN_DEPTH_MAX), Ok(()));
    assert_eq!(of(types::TXN_DEPTH_MAX + 1), Err(ApiError::TooManyOps));
}

#[test]
fn txn_errors_are_reported_in_etcd_order() {
    let empty = pb::RequestOp { request: None };
    // The number of operations is checked before their contents.
    let many = pb::TxnRequest { success: vec![empty.clone(); 129], ..Default::default() };
    assert_eq!(txn_from_proto(many, 128).map(|_| ()), Err(ApiError::TooManyOps));
    // Compares are checked before operations, success before failure, and fields before duplicates.
    let compares = pb::TxnRequest {
        compare: vec![pb::Compare::default()],
        success: vec![empty.clone()],
        ..Default::default()
    };
    assert_eq!(txn_from_proto(compares, 128).map(|_| ()), Err(ApiError::EmptyKey));
    assert_txn_validation(vec![put_op("a"), put_op("a"), empty], Err(ApiError::KeyNotFound));
    let branches = pb::TxnRequest {
        success: vec![put_op("a"), put_op("a")],
        failure: vec![put_op("")],
        ..Default::default()
    };
    assert_eq!(txn_from_proto(branches, 128).map(|_| ()), Err(ApiError::EmptyKey));
}

#[test]
fn put_with_ignored_value_or_lease_is_refused() {
    let check = |request: pb::PutRequest, expected| assert_eq!(put_from_proto(request).map(|_| ()), expected);
    let bad = pb::PutRequest {
        value: static_bytes("v"),
        lease: 1,
        ignore_value: true,
        ignore_lease: true,
        ..Default::default()
    };
    check(bad.clone(), Err(ApiError::EmptyKey));
    check(pb::PutRequest { key: static_bytes("k"), ..bad.clone() }, Err(ApiError::ValueProvided));
    check(
        pb::PutRequest { key: static_bytes("k"), value: static_bytes(""), ..bad.clone() },
        Err(ApiError::LeaseProvided),
    );
    check(pb::PutRequest { key: static_bytes("k"), value: static_bytes(""), lease: 0, ..bad }, Ok(()));
}

#[test]
fn range_normalizes_negative_numbers_and_rejects_bad_sort() {
    let request = pb::RangeRequest {
        key: static_bytes("k"),
        limit: -1,
        revision: -7,
        min_mod_revision: -3,
        max_mod_revision: -3,
        max_create_revision: 9,
        ..Default::default()
    };
    let query = range_from_proto(request.clone()).expect("a valid request");
    assert_eq!((query.limit, query.at), (0, None));
    assert_eq!(query.mod_bounds, RevisionBounds { min: Some(Revision::FIRST), max: Some(Revision::FIRST) });
    assert_eq!(query.create_bounds, RevisionBounds { min: None, max: Some(Revision(9)) });
    for (sort_order, sort_target) in [(3, 0), (0, 5), (-1, 0)] {
        let request = pb::RangeRequest { sort_order, sort_target, ..request.clone() };
        assert_eq!(range_from_proto(request), Err(ApiError::InvalidSortOption));
    }
}

#[test]
fn txn_is_serializable_only_if_all_ranges_are() {
    let of = |ops: Vec<pb::RequestOp>| {
        let request = pb::TxnRequest { success: ops, ..Default::default() };
        txn_from_proto(request, 128).expect("a valid transaction").1
    };
    assert!(of(vec![range_op("a", true), nested_txn_op(vec![], vec![range_op("b", true)])]));
    assert!(!of(vec![range_op("a", true), nested_txn_op(vec![], vec![range_op("b", false)])]));
}

#[test]
fn unknown_compare_target_or_result_matches_etcd() {
    let of = |result: i32, target: i32| {
        let request = pb::Compare { result, target, key: static_bytes("k"), ..Default::default() };
        let compare = compare_from_proto(request).expect("it has a key");
        (compare.result, compare.target)
    };
    // All versions are above -1, and none is below it.
    assert_eq!(of(9, 0), (Greater, CompareTarget::Version(-1)));
    assert_eq!(of(9, 3), (Greater, CompareTarget::Version(0)));
    assert_eq!(of(0, 9), (Greater, CompareTarget::Version(-1)));
    assert_eq!(of(1, 9), (Less, CompareTarget::Version(-1)));
    // A value for another target counts as zero.
    let request = pb::Compare {
        target: 2,
        key: static_bytes("k"),
        target_union: Some(pb::compare::TargetUnion::Version(7)),
        ..Default::default()
    };
    let compare = compare_from_proto(request).expect("it has a key");
    assert_eq!((compare.result, compare.target), (Equal, CompareTarget::Mod(0)));
}

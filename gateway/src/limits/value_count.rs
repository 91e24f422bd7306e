//! Limits the number of operations in a transaction, and of values in other requests, before they are decoded. Decoded, an
//! operation needs a hundred times more memory than the two bytes of an empty one.

use std::ops::ControlFlow;

use api::{ApiError, Code};
use integer_encoding::VarInt as _;
use types::{Limits, TXN_DEPTH_MAX};

use crate::rpc::Rpc;
use crate::status::RpcError;

/// Compares and operations in a transaction, including those of nested ones, that are always allowed.
const OPERATIONS_MIN: usize = 8_192;
/// The maximum number of values in any other request.
const VALUES_MAX: usize = 8_192;

/// The numbers of the fields of a `TxnRequest`, and of the field of a `RequestOp` with a nested one.
const COMPARE: u64 = 1;
const FAILURE: u64 = 3;
const NESTED: u64 = 4;

/// Checks the encoded request of a unary call, if it has a list. If it is malformed, decoding it reports that.
pub(crate) fn check_protobuf(
    rpc: Rpc,
    mut message: &[u8],
    limits: impl FnOnce() -> Limits,
) -> Result<(), RpcError> {
    let is_within = match rpc {
        Rpc::Txn => count_operations(message, TXN_DEPTH_MAX, &mut operations_max(limits())).is_some(),
        Rpc::MemberAdd | Rpc::MemberUpdate => {
            std::iter::from_fn(|| next_field(&mut message)).nth(VALUES_MAX).is_none()
        }
        _ => true,
    };
    if is_within { Ok(()) } else { Err(too_many(rpc)) }
}

/// Counts the objects and commas in the JSON form of a request.
pub(crate) struct JsonCounter {
    rpc: Rpc,
    objects: usize,
    objects_max: usize,
    commas: usize,
    commas_max: usize,
}

impl JsonCounter {
    /// In a transaction, each operation has one or two objects, and each object a few fields.
    pub(crate) fn new(rpc: Rpc, limits: Limits) -> Self {
        const FIELDS_MAX: usize = 8;
        let (objects_max, commas_max) = match rpc {
            Rpc::Txn => (2 * operations_max(limits), 2 * operations_max(limits) * FIELDS_MAX),
            _ => (VALUES_MAX, VALUES_MAX),
        };
        Self { rpc, objects: 0, objects_max, commas: 0, commas_max }
    }

    /// Counts a token, and breaks if there are too many.
    #[inline]
    pub(crate) fn count(&mut self, token: &[u8]) -> ControlFlow<()> {
        self.objects += usize::from(token == b"{");
        self.commas += usize::from(token == b",");
        if self.is_within_limits() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    /// The most values that a valid text with these tokens has. Fails if that is too many.
    pub(crate) fn finish(&self) -> Result<usize, RpcError> {
        if self.is_within_limits() { Ok(self.commas + 1) } else { Err(too_many(self.rpc)) }
    }

    fn is_within_limits(&self) -> bool {
        self.objects <= self.objects_max && self.commas <= self.commas_max
    }
}

fn too_many(rpc: Rpc) -> RpcError {
    match rpc {
        Rpc::Txn => ApiError::TooManyOps.into(),
        _ => RpcError::new(Code::InvalidArgument, "too many values in the request"),
    }
}

/// A transaction has up to `txn_ops_max` compares, and as many operations in each branch.
fn operations_max(limits: Limits) -> usize {
    OPERATIONS_MIN.max(limits.txn_ops_max.saturating_mul(3))
}

/// Subtracts the number of compares and operations. `None` if there are more than `left`.
fn count_operations(mut txn: &[u8], depth_left: usize, left: &mut usize) -> Option<()> {
    while let Some((number, field)) = next_field(&mut txn) {
        if !(COMPARE..=FAILURE).contains(&number) {
            continue;
        }
        *left = left.checked_sub(1)?;
        let mut operation = field;
        // The first level that is too deep is refused later.
        while number != COMPARE
            && depth_left > 0
            && let Some((kind, nested)) = next_field(&mut operation)
        {
            if kind == NESTED {
                count_operations(nested, depth_left - 1, left)?;
            }
        }
    }
    Some(())
}

/// The next field with its number. `None` at the end, or if the rest is malformed. The content of a number is empty.
fn next_field<'a>(message: &mut &'a [u8]) -> Option<(u64, &'a [u8])> {
    const BYTES: u64 = 2;
    let tag = read_varint(message)?;
    let length = match tag & 7 {
        0 => {
            read_varint(message)?;
            0
        }
        1 => 8,
        BYTES => usize::try_from(read_varint(message)?).ok()?,
        5 => 4,
        _ => return None,
    };
    let (field, rest) = message.split_at_checked(length)?;
    *message = rest;
    Some((tag >> 3, if tag & 7 == BYTES { field } else { &[] }))
}

fn read_varint(message: &mut &[u8]) -> Option<u64> {
    let (number, length) = u64::decode_var(message)?;
    *message = &message[length..];
    Some(number)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use proto::etcdserverpb::request_op::Request;
    use proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};

    use super::*;

    fn request_op(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    #[test]
    fn operations_are_counted_at_every_depth() {
        let put = request_op(Request::RequestPut(PutRequest {
            key: "k".into(),
            value: vec![18; 300].into(),
            lease: -1,
            ..PutRequest::default()
        }));
        let mut txn = TxnRequest {
            compare: vec![Compare { key: "k".into(), ..Compare::default() }; 3],
            success: vec![put.clone(); 2],
            failure: vec![put],
        };
        for _ in 1..10 {
            let nested = request_op(Request::RequestTxn(txn.clone()));
            txn = TxnRequest { failure: vec![nested], ..txn };
        }
        let bytes = txn.encode_to_vec();
        let mut left = 1000;
        assert_eq!((count_operations(&bytes, TXN_DEPTH_MAX, &mut left), left), (Some(()), 1000 - 10 * 6));
        assert_eq!(count_operations(&bytes, TXN_DEPTH_MAX, &mut 59), None);
    }

    #[test]
    fn check_refuses_excess_operations_and_ignores_malformed() {
        let check = |rpc, message: &[u8]| check_protobuf(rpc, message, Limits::default);
        let empty = |count| [0x12, 0].repeat(count);
        assert_eq!(check(Rpc::Txn, &empty(OPERATIONS_MIN)), Ok(()));
        assert_eq!(check(Rpc::Txn, &empty(OPERATIONS_MIN + 1)), Err(ApiError::TooManyOps.into()));
        assert_eq!(check(Rpc::MemberUpdate, &empty(VALUES_MAX)), Ok(()));
        assert_eq!(check(Rpc::MemberUpdate, &empty(VALUES_MAX + 1)), Err(too_many(Rpc::MemberUpdate)));
        for nonsense in [&[0x12][..], &[0x12, 9, 1], &[255; 20], &[7]] {
            assert_eq!(check(Rpc::Txn, nonsense), Ok(()));
        }
        let check_json = |rpc, objects, commas| {
            let mut counter = JsonCounter::new(rpc, Limits::default());
            let mut tokens = std::iter::repeat_n(b"{", objects).chain(std::iter::repeat_n(b",", commas));
            let has_stopped = tokens.any(|token| counter.count(token).is_break());
            assert_eq!(has_stopped, counter.finish().is_err());
            counter.finish()
        };
        assert_eq!(check_json(Rpc::Txn, OPERATIONS_MIN + 2, OPERATIONS_MIN), Ok(OPERATIONS_MIN + 1));
        assert_eq!(
            check_json(Rpc::Txn, 2 * OPERATIONS_MIN + 2, 2 * OPERATIONS_MIN),
            Err(ApiError::TooManyOps.into())
        );
        let refused = check_json(Rpc::Watch, 2, VALUES_MAX + 1).expect_err("too many values");
        assert_eq!(refused.text, "too many values in the request");
    }
}

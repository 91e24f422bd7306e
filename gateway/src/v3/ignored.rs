//! Finds what etcd would ignore in a v3 message whose fields are all known.
//!
//! People write JSON by hand, so such a part is refused there. Over gRPC, a library has built the message for what etcd does with
//! it, so the part is ignored.

use std::any::Any;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;

use crate::strict::{IgnoredPartError, PartKind, Strictness};

/// Checks the request of a unary call. For all types but one, this compiles to nothing.
pub(crate) fn check_unary<Q: Any>(
    request: &Q,
    is_json: bool,
    strictness: &Strictness,
) -> Result<(), IgnoredPartError> {
    (request as &dyn Any).downcast_ref().map_or(Ok(()), |txn| check_txn(txn, is_json, strictness))
}

/// The decoder has limited the depth.
fn check_txn(txn: &pb::TxnRequest, is_json: bool, strictness: &Strictness) -> Result<(), IgnoredPartError> {
    for compare in &txn.compare {
        check_compare(compare, is_json, strictness)?;
    }
    for op in txn.success.iter().chain(&txn.failure) {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            check_txn(nested, is_json, strictness)?;
        }
    }
    Ok(())
}

/// A comparison without an operand is one with zero, because some encoders leave a zero out.
fn check_compare(
    compare: &pb::Compare,
    is_json: bool,
    strictness: &Strictness,
) -> Result<(), IgnoredPartError> {
    use CompareTarget::{Create, Lease, Mod, Value, Version};
    let (Ok(target), Ok(_)) =
        (CompareTarget::try_from(compare.target), CompareResult::try_from(compare.result))
    else {
        if !is_json {
            strictness.ignore(PartKind::Comparison, (), || {
                "the unknown target or result of a comparison".to_owned()
            });
            return Ok(());
        }
        return strictness.refuse(PartKind::Comparison, (), || {
            "kvorum: a comparison has an unknown number as its target or result; the targets are 0 to 4, and the results \
             0 to 3"
                .to_owned()
        });
    };
    let (operand, fitting, is_zero) = match &compare.target_union {
        None => return Ok(()),
        Some(TargetUnion::Version(number)) => ("version", Version, *number == 0),
        Some(TargetUnion::CreateRevision(number)) => ("create_revision", Create, *number == 0),
        Some(TargetUnion::ModRevision(number)) => ("mod_revision", Mod, *number == 0),
        Some(TargetUnion::Value(_)) => ("value", Value, false),
        Some(TargetUnion::Lease(_)) => ("lease", Lease, false),
    };
    // These three are zero for a missing key, and positive for any other. So they compare with zero alike.
    if target == fitting || (is_zero && matches!(target, Version | Create | Mod)) {
        return Ok(());
    }
    if !is_json {
        strictness.ignore(PartKind::Comparison, (operand, target), || {
            format!("the field {operand} of a comparison with the target {}", target.as_str_name())
        });
        return Ok(());
    }
    strictness.refuse(PartKind::Comparison, (operand, target), || {
        let default = if target == Version { ", which is the default," } else { "" };
        let own = match target {
            Version => "version",
            Create => "create_revision",
            Mod => "mod_revision",
            Value => "value",
            Lease => "lease",
        };
        let (target, fitting) = (target.as_str_name(), fitting.as_str_name());
        format!(
            "kvorum: a comparison with the target {target}{default} would ignore its field {operand}; set target to {fitting}, \
             or give the field {own} instead"
        )
    })
}

/// Checks a request of a watch stream. `None` stands for a JSON stream that has ended without any.
/// An error ends the stream.
pub(crate) fn check_watch(
    request: Option<&pb::WatchRequest>,
    is_json: bool,
    strictness: &Strictness,
) -> Result<(), IgnoredPartError> {
    match request.and_then(|request| request.request_union.as_ref()) {
        None if !is_json => {
            strictness.ignore(PartKind::StreamRequest, "watch", || "a watch request that asks for nothing".to_owned());
            Ok(())
        }
        None => strictness.refuse(PartKind::StreamRequest, "watch", || {
            r#"kvorum: the watch request asks for nothing; send a create_request, as in {"create_request":{"key":"Zm9v"}}"#
                .to_owned()
        }),
        Some(RequestUnion::CreateRequest(create)) if is_json && create.key.is_empty() && create.range_end.is_empty() => {
            strictness.refuse(PartKind::StreamRequest, "watch key", || {
                "kvorum: the create_request has no key; to watch all keys, set both key and range_end to AA==".to_owned()
            })
        }
        Some(RequestUnion::CreateRequest(create))
            if is_json && create.filters.iter().any(|filter| FilterType::try_from(*filter).is_err()) =>
        {
            strictness.refuse(PartKind::StreamRequest, "watch filter", || {
                "kvorum: the create_request has an unknown filter; the filters are NOPUT (0) and NODELETE (1)".to_owned()
            })
        }
        Some(_) => Ok(()),
    }
}

//! Transactions: first determines the branches, then checks whether all of them are valid, and then executes them.
//!
//! All compares, including those of nested transactions, and all checks see the state before the transaction.
//! Operations see the effects of previous ones. So a rejected transaction has changed nothing.

use std::ops::ControlFlow;

use backend::Direction;
use types::{
    Compare, CompareResult, CompareTarget, LeaseId, OpReply, RangeQuery, Revision, Txn, TxnOp, TxnReply,
    TxnResponse,
};

use crate::read::budget::ResponseBudget;
use crate::read::range_query::{self, KeySource};
use crate::read::view::{KeyspaceView, resolve_revision};
use crate::row::KeyMeta;
use crate::writer::Writer;
use crate::{ReadError, RequestError, WriteError};

/// The selected branch of a transaction and of its nested transactions.
pub(crate) struct TxnPlan {
    succeeded: bool,
    /// The plans of the nested transactions in the branch, in order.
    nested: Vec<TxnPlan>,
}

impl TxnPlan {
    fn branch<'t>(&self, txn: &'t Txn) -> &'t [TxnOp] {
        if self.succeeded { &txn.success } else { &txn.failure }
    }
}

/// Answers a read-only transaction at the revision of the view.
pub(crate) fn execute_read_only(
    view: &KeyspaceView<'_>,
    txn: &Txn,
    budget: &ResponseBudget,
) -> Result<TxnReply, ReadError> {
    let succeeded = all_compares_hold(&view.at_revision(view.revision), &txn.compare)?;
    let plan = TxnPlan { succeeded, nested: Vec::new() };
    let queries = plan.branch(txn).iter().filter_map(|op| match op {
        TxnOp::Range(query) => Some(query),
        _ => None,
    });
    let queries: Vec<&RangeQuery> = queries.collect();
    for query in &queries {
        resolve_revision(query.at, view.revision, view.compacted)?;
    }
    let answer = |query: &&RangeQuery| {
        Ok(TxnResponse { revision: view.revision, reply: OpReply::Range(view.range(query, budget)?) })
    };
    let responses = queries.iter().map(answer).collect::<Result<_, ReadError>>()?;
    Ok(TxnReply { succeeded, responses })
}

/// Evaluates the compares.
pub(crate) fn select_branches(writer: &Writer<'_>, txn: &Txn) -> Result<TxnPlan, WriteError> {
    let mut plan =
        TxnPlan { succeeded: all_compares_hold(&writer.latest_view(), &txn.compare)?, nested: Vec::new() };
    for op in plan.branch(txn) {
        if let TxnOp::Txn(nested) = op {
            plan.nested.push(self::select_branches(writer, nested)?);
        }
    }
    Ok(plan)
}

/// Checks all puts of the selected branches, then all ranges. etcd reports errors in the same order.
pub(crate) fn validate_ops(
    writer: &Writer<'_>,
    txn: &Txn,
    plan: &TxnPlan,
    lease_exists: &dyn Fn(LeaseId) -> bool,
) -> Result<(), WriteError> {
    for_each_op(txn, plan, &mut |op| match op {
        TxnOp::Put(put)
            if (put.ignore_value || put.ignore_lease) && !writer.key_exists(put.key.as_bytes()) =>
        {
            Err(RequestError::KeyNotFound.into())
        }
        TxnOp::Put(put) if put.lease.is_some() && !lease_exists(put.lease) => {
            Err(RequestError::LeaseNotFound.into())
        }
        _ => Ok(()),
    })?;
    for_each_op(txn, plan, &mut |op| match op {
        TxnOp::Range(query) => Ok(writer.resolve_revision(query.at).map(|_| ())?),
        _ => Ok(()),
    })?;
    check_kept_keys_survive(txn, plan)
}

/// Fails if a put keeps the value or the lease of a key that an earlier operation deletes. The API rejects most such
/// requests, but a transaction cannot be undone once it has begun.
fn check_kept_keys_survive(txn: &Txn, plan: &TxnPlan) -> Result<(), WriteError> {
    let mut since_first_delete: Vec<&TxnOp> = Vec::new();
    for_each_op(txn, plan, &mut |op| {
        if let TxnOp::Put(put) = op
            && (put.ignore_value || put.ignore_lease)
        {
            let last_write = since_first_delete.iter().rfind(|earlier| match earlier {
                TxnOp::Put(earlier) => earlier.key == put.key,
                TxnOp::Delete(delete) => delete.range.contains(put.key.as_bytes()),
                TxnOp::Range(_) | TxnOp::Txn(_) => false,
            });
            if matches!(last_write, Some(TxnOp::Delete(_))) {
                return Err(RequestError::KeyNotFound.into());
            }
        }
        if matches!(op, TxnOp::Delete(_)) || !since_first_delete.is_empty() {
            since_first_delete.push(op);
        }
        Ok(())
    })
}

/// Executes the selected branches of a transaction that has been checked.
pub(crate) fn execute(writer: &mut Writer<'_>, txn: &Txn, plan: &TxnPlan) -> Result<TxnReply, WriteError> {
    let branch = plan.branch(txn);
    let mut nested = plan.nested.iter();
    let mut responses = Vec::with_capacity(branch.len());
    for op in branch {
        let reply = match op {
            TxnOp::Range(query) => {
                let reply =
                    writer.read_for_response(|writer, budget| writer.range_with_budget(query, budget))?;
                OpReply::Range(reply.unwrap_or_default())
            }
            TxnOp::Put(put) => OpReply::Put(writer.put_in_request(put)?),
            TxnOp::Delete(delete) => OpReply::Delete(writer.delete_in_request(delete)?),
            TxnOp::Txn(inner) => {
                let plan = nested.next().expect("a plan has one entry per nested transaction");
                OpReply::Txn(execute(writer, inner, plan)?)
            }
        };
        // In etcd, the response of a nested transaction has an empty header.
        let revision =
            if matches!(op, TxnOp::Txn(_)) { Revision::default() } else { writer.request_revision() };
        responses.push(TxnResponse { revision, reply });
    }
    Ok(TxnReply { succeeded: plan.succeeded, responses })
}

/// Calls `visit` for every operation of the selected branches, in order.
fn for_each_op<'t>(
    txn: &'t Txn,
    plan: &TxnPlan,
    visit: &mut dyn FnMut(&'t TxnOp) -> Result<(), WriteError>,
) -> Result<(), WriteError> {
    let mut nested = plan.nested.iter();
    for op in plan.branch(txn) {
        match op {
            TxnOp::Txn(inner) => {
                let plan = nested.next().expect("a plan has one entry per nested transaction");
                for_each_op(inner, plan, visit)?;
            }
            op => visit(op)?,
        }
    }
    Ok(())
}

fn all_compares_hold(source: &dyn KeySource, compares: &[Compare]) -> Result<bool, ReadError> {
    for compare in compares {
        if !compare_holds(source, compare)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn compare_holds(source: &dyn KeySource, compare: &Compare) -> Result<bool, ReadError> {
    let by_value = matches!(compare.target, CompareTarget::Value(_));
    let mut verdict = None;
    let mut visit = |meta: &KeyMeta, value: &[u8]| {
        let holds = compare_version(compare, meta, value);
        verdict = Some(holds);
        if holds { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    if by_value {
        range_query::for_each_kv(source, &compare.range, true, &mut |entry| {
            visit(&entry.meta, entry.value.as_deref().unwrap_or_default())
        })?;
    } else {
        source.visit_range(&compare.range, Direction::Forward, &mut |_, meta, _| visit(&meta, b""))?;
    }
    Ok(verdict.unwrap_or_else(|| !by_value && compare_version(compare, &KeyMeta::default(), b"")))
}

fn compare_version(compare: &Compare, meta: &KeyMeta, value: &[u8]) -> bool {
    let order = match &compare.target {
        CompareTarget::Version(given) => (meta.version as i64).cmp(given),
        CompareTarget::Create(given) => (meta.create as i64).cmp(given),
        CompareTarget::Mod(given) => (meta.modified.main as i64).cmp(given),
        CompareTarget::Lease(given) => meta.lease.cmp(given),
        CompareTarget::Value(given) => value.cmp(given.as_ref()),
    };
    match compare.result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
    }
}

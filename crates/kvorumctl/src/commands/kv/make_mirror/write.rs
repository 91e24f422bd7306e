//! Writes transactions to the destination, and repeats them until they are confirmed.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::ClientError;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use proto::mvccpb::KeyValue;
use tokio::time::sleep;

use super::change::{Change, TxnRoom};
use super::position::{MirrorPosition, MirrorState};
use super::{Mirror, RETRY_DELAY, foreign_write_error};
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::eprint_line;

/// The number of failed attempts after which a message is printed.
const WARN_AFTER_TRIES: u32 = 10;

/// The destination's revisions of keys; 0 for one that does not exist.
pub(super) type ModRevisions = BTreeMap<Bytes, i64>;

impl Mirror {
    /// The room in an empty transaction. The position needs one operation, too.
    pub(super) fn txn_room(&self) -> TxnRoom {
        let operations = self.flags.max_txn_ops;
        TxnRoom::new(if self.flags.keeps_position() { operations.max(2) - 1 } else { operations.max(1) })
    }

    /// Writes one transaction over whatever the keys contain, unless the position has changed.
    pub(super) async fn overwrite(&self, changes: &[Change], position: Option<&MirrorPosition>) -> CliResult {
        let compare = position.map(|position| is_unchanged(position.key(), position.mod_revision()));
        let success = changes.iter().map(|change| operation(&change.key, change.value.clone())).collect();
        let request = TxnRequest { compare: compare.into_iter().collect(), success, ..Default::default() };
        let (reply, _) = match self.commit(&request).await {
            Ok(committed) => committed,
            Err(error) => {
                let put = plain_put(error, changes)?;
                let checked = self.commit(&TxnRequest { success: Vec::new(), ..request }).await?;
                if checked.0.succeeded {
                    self.put(put).await?;
                }
                checked
            }
        };
        if let Some(position) = position.filter(|_| !reply.succeeded) {
            return Err(position.conflict_error());
        }
        self.progress.add_written_keys(changes.len() as u64);
        Ok(())
    }

    /// Writes the changes and the position in one transaction, if their keys still have the `expected` revisions. Returns
    /// the new revision of those keys.
    pub(super) async fn write_if_unchanged(
        &self,
        changes: &[Change],
        expected: &ModRevisions,
        position: &mut MirrorPosition,
        state: MirrorState,
    ) -> Result<i64, CliError> {
        let expected = |key: &Bytes| expected.get(key).copied().unwrap_or(0);
        let value = position.encode(&state);
        let mut request = TxnRequest {
            compare: vec![is_unchanged(position.key(), position.mod_revision())],
            success: vec![operation(position.key(), Some(value.clone()))],
            failure: vec![read_operation(position.key())],
        };
        for Change { key, value, .. } in changes {
            request.compare.push(is_unchanged(key, expected(key)));
            request.success.push(operation(key, value.clone()));
        }
        let (reply, was_repeated) = match self.commit(&request).await {
            Ok(committed) => committed,
            Err(error) if changes.is_empty() => return Err(self.position_access_error(error)),
            Err(error) => {
                let put = plain_put(error, changes)?;
                let checked = self.commit(&TxnRequest { success: Vec::new(), ..request }).await?;
                if checked.0.succeeded {
                    let revision = self.put(put).await?;
                    self.progress.add_written_keys(1);
                    Box::pin(self.write_if_unchanged(&[], &ModRevisions::new(), position, state)).await?;
                    return Ok(revision);
                }
                (checked.0, false)
            }
        };
        let revision = if reply.succeeded {
            reply.header.map_or(0, |header| header.revision)
        } else {
            let saved = found_keys(reply).next().unwrap_or_default();
            if saved.mod_revision == position.mod_revision() {
                let found = self.read_keys(changes).await?;
                let has_changed =
                    |key: &&Bytes| found.get(*key).map_or(0, |pair| pair.mod_revision) != expected(key);
                let key = changes.iter().map(|change| &change.key).find(has_changed);
                return Err(foreign_write_error(
                    key.or(changes.first().map(|change| &change.key)).unwrap_or(position.key()),
                ));
            }
            // An earlier attempt was executed, and its response was lost.
            if !(was_repeated && saved.value == value) {
                return Err(position.conflict_error());
            }
            saved.mod_revision
        };
        position.mark_saved(state, revision);
        self.progress.add_written_keys(changes.len() as u64);
        Ok(revision)
    }

    /// Those keys of the changes that the destination has.
    pub(super) async fn read_keys(&self, changes: &[Change]) -> Result<BTreeMap<Bytes, KeyValue>, CliError> {
        let mut found = BTreeMap::new();
        for part in self.txn_room().split(changes) {
            let success = part.iter().map(|change| read_operation(&change.key)).collect();
            let reply =
                self.call_with_retry(&self.target, TxnRequest { success, ..Default::default() }).await?;
            found.extend(found_keys(reply).map(|pair| (pair.key.clone(), pair)));
        }
        Ok(found)
    }

    /// Returns its revision.
    async fn put(&self, put: PutRequest) -> Result<i64, CliError> {
        let (reply, _) = self.commit(&put).await.map_err(|error| explain_refusal(error, &put.key))?;
        Ok(reply.header.map_or(0, |header| header.revision))
    }

    /// Sends a write until it is answered. Also returns whether it was sent more than once.
    async fn commit<C: client::Call>(&self, request: &C) -> Result<(C::Reply, bool), ClientError> {
        let mut tries = 0;
        loop {
            let error = match self.target.call(request.clone(), self.timeout).await {
                Ok(reply) => return Ok((reply, tries > 0)),
                Err(error @ ClientError::Broken { .. }) => error,
                Err(error) if self.is_retried(&error) => error,
                Err(error) => return Err(error),
            };
            self.progress.add_retry();
            tries += 1;
            if tries == WARN_AFTER_TRIES {
                eprint_line(&format!(
                    "the destination does not accept writes ({error}); retrying until it does"
                ));
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

fn is_too_large(error: &ClientError) -> bool {
    error.to_string().contains("request is too large")
}

/// The conditions and the position make a write larger than it was at the source. If that is the `error`, returns it without them.
fn plain_put(error: ClientError, changes: &[Change]) -> Result<PutRequest, CliError> {
    match changes {
        [Change { key, value: Some(value), .. }] if is_too_large(&error) => {
            Ok(PutRequest { key: key.clone(), value: value.clone(), ..Default::default() })
        }
        _ => {
            let largest = changes.iter().max_by_key(|change| change.value.as_ref().map(Bytes::len));
            Err(explain_refusal(error, largest.map_or(&[], |change| &change.key)))
        }
    }
}

/// Names the key of a write that is too large.
fn explain_refusal(error: ClientError, key: &[u8]) -> CliError {
    let hint = is_too_large(&error).then(|| {
        format!(
            "hint: the destination refuses the write of {}: raise its --max-request-bytes",
            go::quote(key)
        )
    });
    let mut failure = CliError::from(error);
    failure.details.extend(hint);
    failure
}

fn is_unchanged(key: &Bytes, mod_revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Default::default()
    }
}

/// A put, or without a value a delete.
fn operation(key: &Bytes, value: Option<Bytes>) -> RequestOp {
    let key = key.clone();
    let request = match value {
        Some(value) => Request::RequestPut(PutRequest { key, value, ..Default::default() }),
        None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
    };
    RequestOp { request: Some(request) }
}

fn read_operation(key: &Bytes) -> RequestOp {
    RequestOp {
        request: Some(Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() })),
    }
}

fn found_keys(reply: TxnResponse) -> impl Iterator<Item = KeyValue> {
    reply.responses.into_iter().flat_map(|operation| match operation.response {
        Some(Response::ResponseRange(range)) => range.kvs,
        _ => Vec::new(),
    })
}

//! Writes to the destination in transactions of limited size, and repeats them until they are confirmed.

use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientError};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{RequestOp, TxnRequest};
use tokio::time::sleep;

use super::position::{MirrorPosition, MirrorStage};
use super::progress::Progress;
use super::{Mirror, RETRY_DELAY, is_transient};
use crate::error::{CliError, CliResult};
use crate::output::eprint_line;

/// The maximum size of keys and values in a transaction, in bytes. Members reject requests above 1.5 MiB.
const TXN_BYTES_MAX: usize = 1024 * 1024;

/// The number of failed attempts after which a message is printed.
const WARN_AFTER_TRIES: u32 = 10;

/// Writes transactions, protected by the position if there is one.
pub(super) struct TxnWriter {
    pub(super) target: Client,
    pub(super) timeout: Option<Duration>,
    pub(super) progress: Arc<Progress>,
    pub(super) position: Option<MirrorPosition>,
}

/// Splits requests into transactions.
pub(super) fn split_txns(requests: Vec<Request>, operations_max: usize) -> Vec<Vec<Request>> {
    let mut batches: Vec<Vec<Request>> = Vec::new();
    let mut bytes = 0;
    for request in requests {
        let size = request_bytes(&request);
        match batches.last_mut() {
            Some(batch) if batch.len() < operations_max && bytes + size <= TXN_BYTES_MAX => {
                bytes += size;
                batch.push(request);
            }
            _ => {
                bytes = size;
                batches.push(vec![request]);
            }
        }
    }
    batches
}

fn request_bytes(request: &Request) -> usize {
    match request {
        Request::RequestPut(put) => put.key.len() + put.value.len(),
        Request::RequestDeleteRange(delete) => delete.key.len(),
        Request::RequestRange(_) | Request::RequestTxn(_) => 0,
    }
}

impl Mirror {
    /// The maximum number of keys in a transaction. The position needs one operation, too.
    pub(super) fn txn_ops_max(&self) -> usize {
        match &self.position {
            Some(_) => self.flags.max_txn_ops.max(2) - 1,
            None => self.flags.max_txn_ops.max(1),
        }
    }

    /// Writes the requests and waits for confirmation. The last transaction also saves the position `stage`.
    pub(super) async fn write_requests(
        &mut self,
        requests: Vec<Request>,
        stage: Option<MirrorStage>,
    ) -> CliResult {
        let mut batches = split_txns(requests, self.txn_ops_max());
        let last = batches.pop().unwrap_or_default();
        let mut writer = TxnWriter {
            target: self.target.clone(),
            timeout: self.timeout,
            progress: Arc::clone(&self.progress),
            position: self.position.take(),
        };
        let done = async {
            for batch in batches {
                writer.write(batch, None).await?;
            }
            writer.write(last, stage).await
        }
        .await;
        self.position = writer.position;
        done
    }
}

impl TxnWriter {
    /// Writes one transaction and waits for confirmation.
    pub(super) async fn write(&mut self, requests: Vec<Request>, stage: Option<MirrorStage>) -> CliResult {
        let count = requests.len() as u64;
        let mut operations = requests;
        let mut compare = Vec::new();
        if let Some(position) = &self.position {
            compare.push(position.unchanged_txn_compare());
            operations.extend(stage.map(|stage| position.put_request(stage)));
        }
        if operations.is_empty() {
            return Ok(());
        }
        let success = operations.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        let request = TxnRequest { compare, success, ..Default::default() };
        let mut tries = 0;
        loop {
            let error = match self.target.call(request.clone(), self.timeout).await {
                Ok(reply) if reply.succeeded => break,
                Ok(_) => None,
                Err(error) => Some(error),
            };
            match (error, &mut self.position) {
                (Some(error @ ClientError::Broken { .. }), None) => self.back_off(&mut tries, &error).await,
                (Some(error), Some(_)) if is_transient(&error) => self.back_off(&mut tries, &error).await,
                (Some(error), _) => return Err(error.into()),
                // The transaction may have been executed by an earlier attempt whose response was lost.
                (None, Some(position)) => {
                    position.load(&self.target, self.timeout).await?;
                    if stage.is_some_and(|stage| position.is_at_stage(stage)) {
                        break;
                    }
                    return Err(position.conflict_error());
                }
                (None, None) => {
                    return Err(CliError::general("a transaction without conditions was refused"));
                }
            }
        }
        if let (Some(position), Some(stage)) = (&mut self.position, stage) {
            position.mark_saved(stage);
        }
        self.progress.add_written_keys(count);
        Ok(())
    }

    /// Waits before the next attempt. After several failures, e.g. because the disk is full, prints a message.
    async fn back_off(&self, tries: &mut u32, error: &ClientError) {
        self.progress.add_retry();
        *tries += 1;
        if *tries == WARN_AFTER_TRIES {
            eprint_line(&format!("the destination does not accept writes ({error}); retrying until it does"));
        }
        sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::PutRequest;

    use super::*;

    #[test]
    fn txns_are_split_by_count_and_size() {
        let put = |bytes: usize| {
            Request::RequestPut(PutRequest { value: vec![0; bytes].into(), ..Default::default() })
        };
        let sizes =
            |requests: Vec<Request>| -> Vec<usize> { split_txns(requests, 3).iter().map(Vec::len).collect() };
        assert_eq!(sizes(vec![put(1); 7]), [3, 3, 1]);
        assert_eq!(sizes(vec![put(600 * 1024); 3]), [1, 1, 1]);
        assert_eq!(sizes(vec![put(2 * TXN_BYTES_MAX), put(1)]), [1, 1]);
        assert!(split_txns(Vec::new(), 3).is_empty());
    }
}

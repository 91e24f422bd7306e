//! Writes and removes numbered keys under a prefix, in few transactions. No request is repeated.

use std::ops::Range;

use anyhow::Result;
use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, LeaseRevokeRequest, RequestOp, TxnRequest};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::compare::suite::client::{Client, prefix_range, put_op};

const TXN_BYTES_MAX: u64 = 900_000;
/// It is above the default limit, so that small keys need few syncs.
pub(super) const TXN_OPS_MAX: u64 = 1024;
/// A lease is revoked instead of expiring, so that the time of a run does not change its work.
pub(super) const LEASE_SECONDS: i64 = 3600;

/// Applies an `operation` to each key with one of these `numbers`, whose values have `value_bytes`.
pub(super) async fn for_each_key(
    client: &Client,
    prefix: &str,
    numbers: &[usize],
    value_bytes: u64,
    mut operation: impl FnMut(Bytes) -> RequestOp,
) -> Result<()> {
    for numbers in numbers.chunks((TXN_BYTES_MAX / value_bytes).clamp(1, TXN_OPS_MAX) as usize) {
        let success =
            numbers.iter().map(|number| operation(format!("{prefix}/{number:08}").into())).collect();
        client.kv_client().txn(TxnRequest { success, ..TxnRequest::default() }).await?;
    }
    Ok(())
}

pub(super) fn delete_op(key: Bytes) -> RequestOp {
    let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    RequestOp { request: Some(Request::RequestDeleteRange(request)) }
}

/// How a client gets rid of the values under a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    DeleteKeys,
    DeletePrefix,
    RevokeLease,
    /// The keys get values of one byte.
    Overwrite,
}

/// Keys that were written together, and can be removed together.
pub(super) struct Batch {
    prefix: String,
    numbers: Range<usize>,
    removal: Removal,
    lease: i64,
}

/// A client that writes values which do not compress.
pub(super) struct KeyWriter<'a> {
    pub(super) client: Client,
    pool: &'a str,
    random: StdRng,
}

impl<'a> KeyWriter<'a> {
    /// The values are cut from `pool`.
    pub(super) fn new(client: Client, pool: &'a str) -> Self {
        Self { client, pool, random: StdRng::seed_from_u64(0) }
    }

    /// Writes `keys` keys that stay.
    pub(super) async fn put(&mut self, prefix: &str, keys: u64, value_bytes: u64) -> Result<()> {
        self.put_numbers(prefix, 0..keys as usize, value_bytes, 0).await
    }

    /// Writes keys that will end by this `removal`. No other keys may have their prefix at that time.
    pub(super) async fn put_batch(
        &mut self,
        prefix: String,
        keys: u64,
        value_bytes: u64,
        removal: Removal,
    ) -> Result<Batch> {
        let lease =
            if removal == Removal::RevokeLease { self.client.grant_lease(LEASE_SECONDS).await? } else { 0 };
        let numbers = 0..keys as usize;
        self.put_numbers(&prefix, numbers.clone(), value_bytes, lease).await?;
        Ok(Batch { prefix, numbers, removal, lease })
    }

    pub(super) async fn remove(&mut self, Batch { prefix, numbers, removal, lease }: Batch) -> Result<()> {
        match removal {
            Removal::DeleteKeys => {
                for_each_key(&self.client, &prefix, &numbers.collect::<Vec<_>>(), 1, delete_op).await?;
            }
            Removal::DeletePrefix => {
                let (key, range_end) = prefix_range(&prefix);
                let request = DeleteRangeRequest { key, range_end, prev_kv: false };
                self.client.kv_client().delete_range(request).await?;
            }
            Removal::RevokeLease => {
                self.client.lease_client().lease_revoke(LeaseRevokeRequest { id: lease }).await?;
            }
            Removal::Overwrite => self.put_numbers(&prefix, numbers, 1, 0).await?,
        }
        Ok(())
    }

    async fn put_numbers(
        &mut self,
        prefix: &str,
        numbers: Range<usize>,
        value_bytes: u64,
        lease: i64,
    ) -> Result<()> {
        let (Self { client, pool, random }, length) = (self, value_bytes as usize);
        let put = |key| {
            let start = random.random_range(0..pool.len() - length);
            put_op(key, Bytes::copy_from_slice(&pool.as_bytes()[start..start + length]), lease)
        };
        for_each_key(client, prefix, &numbers.collect::<Vec<_>>(), value_bytes, put).await
    }
}

//! Puts of values that are too large for the load generator.

use std::ops::Range;

use anyhow::Result;
use bytes::Bytes;
use proto::etcdserverpb::PutRequest;
use tokio::task::JoinSet;

use crate::compare::suite::client::Client;
use crate::values::value_pool;
use crate::workload::Rng;

/// Writes one random value to numbered keys, on one connection. A store compresses blocks that are smaller than two values, so it
/// gains nothing from the repetition.
pub(super) struct LargeValueWriter {
    pub(super) client: Client,
    value: Bytes,
}

impl LargeValueWriter {
    pub(super) async fn connect(authority: &str, value_bytes: usize) -> Result<Self> {
        let value = Bytes::from(value_pool(&mut Rng(1), value_bytes, false)).slice(..value_bytes);
        Ok(Self { client: Client::connect(authority, None).await?, value })
    }

    /// Sends a put for each of the `keys` at once, and waits for all responses.
    pub(super) async fn put_at_once(&self, keys: Range<u64>) -> Result<()> {
        let mut calls = JoinSet::new();
        for key in keys {
            let put = PutRequest {
                key: format!("k{key}").into(),
                value: self.value.clone(),
                ..PutRequest::default()
            };
            let mut kv = self.client.kv_client();
            calls.spawn_local(async move { kv.put(put).await });
        }
        while let Some(response) = calls.join_next().await {
            response??;
        }
        Ok(())
    }
}

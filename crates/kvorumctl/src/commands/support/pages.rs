//! Reads all keys of a range page by page, at a single revision.

use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, ClientError};
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

/// The number of keys per page: for the first page, and the maximum.
const PAGE_KEYS: i64 = 100;
const PAGE_KEYS_MAX: i64 = 2000;
/// The target size of a page in bytes, estimated from the keys and values of the previous page.
const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// A smaller page would mostly wait for its round trip.
const PAGE_BYTES_MIN: usize = 64 * 1024;
/// On a slow link, a page is made so small that this many fit into the timeout.
const PAGES_PER_TIMEOUT: u32 = 4;

/// The reader of a range.
pub(crate) struct RangePager {
    client: Client,
    timeout: Option<Duration>,
    next: Option<Bytes>,
    range_end: Bytes,
    limit: i64,
    keys_only: bool,
    /// The revision at which all pages are read. Unless given, 0 before the first page.
    pub(crate) revision: i64,
    /// The ID of the cluster.
    pub(crate) cluster: u64,
}

impl RangePager {
    /// Reads a range at a revision; 0 means the latest.
    pub(crate) fn new(
        client: &Client,
        range: (Bytes, Bytes),
        revision: i64,
        timeout: Option<Duration>,
    ) -> Self {
        Self {
            client: client.clone(),
            timeout,
            next: Some(range.0),
            range_end: range.1,
            limit: PAGE_KEYS,
            keys_only: false,
            revision,
            cluster: 0,
        }
    }

    /// Reads only the keys.
    pub(crate) fn keys_only(self) -> Self {
        Self { keys_only: true, limit: PAGE_KEYS_MAX, ..self }
    }

    /// Leaves out the keys before `key`, which must be in the range.
    pub(crate) fn skip_to(&mut self, key: &Bytes) {
        self.next = self.next.take().map(|next| next.max(key.clone()));
    }

    /// The next page, or `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, ClientError> {
        let Some(key) = self.next.take() else { return Ok(None) };
        let request = RangeRequest {
            key: key.clone(),
            range_end: self.range_end.clone(),
            limit: self.limit,
            revision: self.revision,
            keys_only: self.keys_only,
            ..Default::default()
        };
        let began = Instant::now();
        let reply = match self.client.call(request, self.timeout).await {
            Ok(reply) => reply,
            Err(error) => {
                // After an error, the caller can retry from the same key. The page may have been too large for the link.
                (self.next, self.limit) = (Some(key), (self.limit / i64::from(PAGES_PER_TIMEOUT)).max(1));
                return Err(error);
            }
        };
        let header = reply.header.unwrap_or_default();
        self.cluster = header.cluster_id;
        if self.revision == 0 {
            self.revision = header.revision;
        }
        self.next =
            reply.kvs.last().filter(|_| reply.more).map(|last| [&last.key[..], b"\0"].concat().into());
        let bytes: usize = reply.kvs.iter().map(|pair| pair.key.len() + pair.value.len()).sum();
        let each = (bytes / reply.kvs.len().max(1)).max(1);
        let page_bytes = next_page_bytes(bytes, began.elapsed(), self.timeout);
        self.limit = i64::try_from(page_bytes / each).unwrap_or(PAGE_KEYS_MAX).clamp(1, PAGE_KEYS_MAX);
        Ok(Some(reply.kvs))
    }
}

/// The size of the page after one of `bytes`, which `took` so long.
fn next_page_bytes(bytes: usize, took: Duration, timeout: Option<Duration>) -> usize {
    let Some(timeout) = timeout else { return PAGE_BYTES };
    let fitting = bytes as f64 * (timeout / PAGES_PER_TIMEOUT).div_duration_f64(took);
    (fitting as usize).clamp(PAGE_BYTES_MIN, PAGE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_takes_a_quarter_of_the_timeout_on_a_slow_link() {
        let next =
            |millis| next_page_bytes(400_000, Duration::from_millis(millis), Some(Duration::from_secs(8)));
        assert_eq!(
            [next(0), next(10), next(4000), next(60_000)],
            [PAGE_BYTES, PAGE_BYTES, 200_000, PAGE_BYTES_MIN]
        );
    }
}

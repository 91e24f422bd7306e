//! Reads the mirrored keys of one side at one revision, and pairs them with those of the other side.
//!
//! Other clients can compact the destination at any time. Its reader then takes the remaining keys from the current revision. A copy
//! needs one revision of the source, so that reader fails instead.

use std::cmp::Ordering;
use std::collections::VecDeque;

use client::ClientError;
use proto::mvccpb::KeyValue;
use tokio::time::sleep;

use super::change::Digest;
use super::{Mirror, RETRY_DELAY, is_compacted};
use crate::commands::support::pages::RangePager;

/// The keys of one side in order, with the names that they have at the destination, and without positions.
pub(super) struct KeyReader<'a> {
    mirror: &'a Mirror,
    is_source: bool,
    pages: RangePager,
    page: VecDeque<KeyValue>,
    skips_compaction: bool,
    /// The revision at which it has begun, if a compaction has made it leave that.
    compacted_revision: Option<i64>,
}

/// A key as the source and the destination have it. At least one of them does.
pub(super) type KeyPair = (Option<KeyValue>, Option<KeyValue>);

/// For each key of the source in order, whether a check has found it at the destination. After a compaction of the destination,
/// only this tells a key that another client has deleted from one that was never copied. The check and the copy read the same
/// revision of the source, so the place of a key identifies it.
#[derive(Default)]
pub(super) struct FoundKeys(VecDeque<bool>);

impl FoundKeys {
    pub(super) fn record(&mut self, (here, there): &KeyPair) {
        self.0.extend(here.is_some().then_some(there.is_some()));
    }

    /// For the next key of the source. A check may end with the last key of the destination.
    pub(super) fn take_next(&mut self) -> bool {
        self.0.pop_front().unwrap_or(false)
    }
}

impl Mirror {
    /// Revision 0 is the current one.
    pub(super) fn source_keys(&self, revision: i64) -> KeyReader<'_> {
        let pages = RangePager::new(&self.source, self.source_range(), revision, self.timeout);
        KeyReader::new(self, true, pages)
    }

    /// Revision 0 is the current one.
    pub(super) fn target_keys(&self, revision: i64) -> KeyReader<'_> {
        let pages = RangePager::new(&self.target, self.target_range(), revision, self.timeout);
        KeyReader::new(self, false, pages).skipping_compaction()
    }
}

impl<'a> KeyReader<'a> {
    fn new(mirror: &'a Mirror, is_source: bool, pages: RangePager) -> Self {
        Self {
            mirror,
            is_source,
            pages,
            page: VecDeque::new(),
            skips_compaction: false,
            compacted_revision: None,
        }
    }

    /// Goes on at the current revision whenever its own is compacted.
    pub(super) fn skipping_compaction(self) -> Self {
        Self { skips_compaction: true, ..self }
    }

    /// The revision at which it has begun. No key is read at an older one.
    pub(super) async fn revision(&mut self) -> Result<i64, ClientError> {
        self.fill().await?;
        Ok(self.compacted_revision.unwrap_or(self.pages.revision))
    }

    /// The revision at which it has begun, if it has since gone on at a later one.
    pub(super) fn compacted_revision(&self) -> Option<i64> {
        self.compacted_revision
    }

    pub(super) async fn has_next(&mut self) -> Result<bool, ClientError> {
        self.fill().await?;
        Ok(!self.page.is_empty())
    }

    pub(super) async fn next(&mut self) -> Result<Option<KeyValue>, ClientError> {
        self.fill().await?;
        Ok(self.page.pop_front())
    }

    /// The next key of this source or of `target`.
    pub(super) async fn next_pair(&mut self, target: &mut Self) -> Result<Option<KeyPair>, ClientError> {
        self.fill().await?;
        target.fill().await?;
        let order = match (self.page.front(), target.page.front()) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(here), Some(there)) => here.key.cmp(&there.key),
        };
        Ok(Some((self.page.pop_front_if(|_| order.is_le()), target.page.pop_front_if(|_| order.is_ge()))))
    }

    pub(super) async fn into_digest(mut self) -> Result<Digest, ClientError> {
        let mut digest = Digest::default();
        while let Some(pair) = self.next().await? {
            digest.add(&pair);
        }
        Ok(digest)
    }

    /// Reads pages until there is a key, or none is left.
    async fn fill(&mut self) -> Result<(), ClientError> {
        while self.page.is_empty() {
            match self.pages.next().await {
                Ok(None) => break,
                Ok(Some(page)) if self.is_source => {
                    let rename =
                        |pair: KeyValue| Some(KeyValue { key: self.mirror.dest_key(&pair.key)?, ..pair });
                    self.page = page.into_iter().filter_map(rename).collect();
                }
                Ok(Some(mut page)) => {
                    page.retain(|pair| !self.mirror.is_position_key(&pair.key));
                    self.page = page.into();
                }
                Err(error) if self.skips_compaction && is_compacted(&error) => {
                    let left = std::mem::take(&mut self.pages.revision);
                    self.compacted_revision = self.compacted_revision.or((left > 0).then_some(left));
                }
                Err(error) if self.mirror.is_retried(&error) => sleep(RETRY_DELAY).await,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

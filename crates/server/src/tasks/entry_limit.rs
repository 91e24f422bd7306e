//! Tells Raft which entries a full disk accepts. A leader with a full disk also gives up its leadership.
//!
//! This runs on the thread `disk`.

use std::time::{Duration, Instant};

use types::MemberId;

use crate::node::Node;

/// When a failed leadership transfer is tried again. During a transfer, no write is accepted.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct EntryLimiter {
    is_disk_full: bool,
    last_transfer: Option<Instant>,
}

impl EntryLimiter {
    /// `limit` has the bytes of entries that are accepted until the next call, if the disk is full.
    pub(crate) fn apply(&mut self, node: &Node, member: MemberId, limit: Option<u64>) {
        let is_full = limit.is_some();
        if std::mem::replace(&mut self.is_disk_full, is_full) != is_full {
            node.driver.set_disk_full(is_full);
        }
        let Some(bytes) = limit else { return };
        node.driver.set_full_disk_allowance(bytes as usize);
        if self.last_transfer.is_none_or(|since| since.elapsed() > TRANSFER_RETRY_INTERVAL)
            && node.shared.is_leader()
            && node.transfer_leadership(member)
        {
            self.last_transfer = Some(Instant::now());
        }
    }
}

//! Leases that nobody renews. None may end early, and during the small steps each must end.
//!
//! A leader takes a jump for a stall, and extends all leases. So between jumps their holders revoke them.

use std::collections::BTreeMap;
use std::time::Duration;

use ::tests::client::runtime;
use anyhow::ensure;
use client::{Client, Code};
use proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest};

use super::clock::SteppedClock;
use super::v3::{call, list};
use super::{REQUEST_TIMEOUT, repeat};

const PREFIX: &str = "leased/";
/// Multiples of five minutes end just when a checkpoint is due.
const TTLS_SECONDS: [u32; 6] = [600, 60, 600, 3600, 900, 300];
/// A leader that the machine does not run for a few steps extends its leases. They may last a quarter longer, and this.
const GRACE: Duration = Duration::from_mins(2);

struct Lease {
    ttl: Duration,
    requested: Duration,
    /// Since when one leader has counted its time without a jump.
    counted_from: Duration,
}

#[derive(Default)]
pub(super) struct Leases {
    live: BTreeMap<i64, Lease>,
    granted: usize,
    term: u64,
    /// For each TTL in seconds, how many have expired.
    pub(super) expired: BTreeMap<u64, usize>,
}

impl Leases {
    pub(super) fn grant(&mut self, client: &Client, clock: &SteppedClock) -> anyhow::Result<()> {
        let (seconds, requested) = (TTLS_SECONDS[self.granted % TTLS_SECONDS.len()], clock.now());
        let lease = call(client, &LeaseGrantRequest { ttl: seconds.into(), id: 0 })?.id;
        call(client, &PutRequest { key: format!("{PREFIX}{lease}").into(), lease, ..Default::default() })?;
        self.live.insert(
            lease,
            Lease { ttl: Duration::from_secs(seconds.into()), requested, counted_from: clock.now() },
        );
        self.granted += 1;
        Ok(())
    }

    pub(super) fn check(
        &mut self,
        client: &Client,
        clock: &SteppedClock,
        has_jumped: bool,
    ) -> anyhow::Result<()> {
        let (before, found) = (clock.now(), list(client, PREFIX)?);
        let term = found.header.unwrap_or_default().raft_term;
        let counts_anew = std::mem::replace(&mut self.term, term) != term || has_jumped;
        for (id, mut lease) in std::mem::take(&mut self.live) {
            let (ttl, age) = (lease.ttl, clock.now().saturating_sub(lease.requested));
            if counts_anew {
                lease.counted_from = clock.now();
            }
            if !found.kvs.iter().any(|pair| pair.lease == id) {
                ensure!(age >= ttl, "a lease of {ttl:?} has ended after {age:?}");
                *self.expired.entry(ttl.as_secs()).or_default() += 1;
            } else if has_jumped && age > ttl {
                repeat(|| {
                    match runtime().block_on(client.call(LeaseRevokeRequest { id }, Some(REQUEST_TIMEOUT))) {
                        Err(error) if error.code() != Some(Code::NotFound) => Err(error.into()),
                        _ => Ok(()),
                    }
                })?;
            } else {
                ensure!(
                    before < lease.counted_from + ttl * 5 / 4 + GRACE,
                    "a lease of {ttl:?} has not ended after {age:?}"
                );
                self.live.insert(id, lease);
            }
        }
        Ok(())
    }
}

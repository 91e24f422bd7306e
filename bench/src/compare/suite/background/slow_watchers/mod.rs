//! Seeds in which slow JSON and gRPC watchers read a large deletion, while other clients need the member.
//!
//! The member may cancel the slow watchers, but the others should not wait for them. Each phase has a new member. Bytes are not
//! counted, because they depend on how long the slow watchers are served.

mod json_watch;
mod slow_link;

use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use testbed::prefix::choose;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use self::json_watch::JsonWatch;
use self::slow_link::SlowLink;
use super::jobs;
use super::keys::{KeyWriter, Removal};
use super::member::{Machine, Member, Subject};
use super::tally::{Tally, count_faults};
use super::verdict::Counts;
use crate::compare::suite::client::{Client, prefix_watch_request};

/// The prefixes of the slow watchers and of the fast ones.
const SLOW_PREFIX: &str = "/slow";
const FAST_PREFIX: &str = "/fast";
/// A member waits a few seconds for a slow watcher before it cancels it, and a slow watcher needs a minute or more.
const WAIT_TIMEOUT: Duration = Duration::from_secs(12);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct SlowWatchers {
    memory_mib: u64,
    value_bytes: u64,
    slow_keys: u64,
    fast_keys: u64,
    removal: Removal,
    json_watchers: u8,
    grpc_watchers: u8,
    bytes_per_second: u64,
}

impl SlowWatchers {
    pub(super) fn draw(seed: u64) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let (memory_mib, value_bytes) =
            (choose(random, &[128_u64, 192, 256]), random.random_range(4_000_u64..40_000));
        let keys = |permille: u64| (memory_mib << 20) * permille / 1000 / value_bytes;
        Self {
            memory_mib,
            value_bytes,
            slow_keys: keys(random.random_range(68..80)),
            fast_keys: keys(random.random_range(30..45)),
            removal: choose(random, &[Removal::DeletePrefix, Removal::RevokeLease]),
            json_watchers: random.random_range(2..=3),
            grpc_watchers: random.random_range(1..=2),
            bytes_per_second: random.random_range(90_000..140_000),
        }
    }

    pub(super) async fn measure(&self, subject: Subject<'_>) -> Result<Vec<Counts>> {
        let watch = self.beside_slow_watchers("watch", subject, async |member, writer, tally| {
            let deliver = self.deliver_to_fast_watchers(member, writer);
            tally.time("the events of the fast watchers", WAIT_TIMEOUT, deliver).await;
        });
        let watch = watch.await?;
        let maintenance = self.beside_slow_watchers("maintenance", subject, async |_, writer, tally| {
            let maintain = async {
                jobs::small_put(&writer.client).await?;
                jobs::compact(&writer.client, true).await?;
                jobs::defragment(&writer.client).await
            };
            tally.time("the compaction and the defragmentation", WAIT_TIMEOUT, maintain).await;
        });
        Ok(vec![watch, maintenance.await?])
    }

    /// Runs the `work` of a `phase` once the member has filled the buffers of the slow watchers.
    async fn beside_slow_watchers(
        &self,
        phase: &'static str,
        subject: Subject<'_>,
        work: impl AsyncFnOnce(&Member, &mut KeyWriter<'_>, &Tally),
    ) -> Result<Counts> {
        let mut member = Member::start(subject, Machine::on_tmpfs(self.memory_mib)).await?;
        let mut writer = KeyWriter::new(member.connect().await?, subject.pool);
        let batch =
            writer.put_batch(SLOW_PREFIX.into(), self.slow_keys, self.value_bytes, self.removal).await?;
        let _watchers = self.start_slow_watchers(&member).await?;
        count_faults(phase, &mut member, async |member, tally| {
            writer.remove(batch).await?;
            member.wait_until_idle().await?;
            work(member, &mut writer, tally).await;
            // A job that has failed may hide an exit.
            writer.client.current_revision().await.map(drop)
        })
        .await
    }

    /// Each has an address of its own, and reads until it is canceled or dropped.
    async fn start_slow_watchers(&self, member: &Member) -> Result<JoinSet<()>> {
        let (target, mut watchers) = (member.process.client_address().parse()?, JoinSet::new());
        for number in 0..self.json_watchers + self.grpc_watchers {
            let source = Ipv4Addr::new(127, 0, 0, 2 + number);
            let link = SlowLink { source, target, bytes_per_second: self.bytes_per_second };
            if number < self.json_watchers {
                let mut watch = JsonWatch::create(link.connect().await?, SLOW_PREFIX).await?;
                watchers.spawn_local(async move { while watch.next_event_count().await.is_ok() {} });
            } else {
                let client = Client::connect_through(&target.to_string(), move || link.connect()).await?;
                let mut watch = client.watch(prefix_watch_request(SLOW_PREFIX)).await?;
                watchers.spawn_local(async move {
                    while watch.next_events().await.is_ok() {}
                    drop(client);
                });
            }
        }
        Ok(watchers)
    }

    /// Removes other keys, and waits until a JSON watcher and a gRPC watcher that read at full speed have got that revision.
    async fn deliver_to_fast_watchers(&self, member: &Member, writer: &mut KeyWriter<'_>) -> Result<()> {
        let batch = writer.put_batch(FAST_PREFIX.into(), self.fast_keys, self.value_bytes, self.removal);
        let (batch, client) = (batch.await?, member.connect().await?);
        let socket = TcpStream::connect(member.process.client_address()).await?;
        let mut json = JsonWatch::create(socket, FAST_PREFIX).await?;
        let mut grpc = client.watch(prefix_watch_request(FAST_PREFIX)).await?;
        writer.remove(batch).await?;
        let (json_events, grpc_events) = tokio::try_join!(json.next_event_count(), grpc.next_events())
            .context("a fast watcher has failed")?;
        for events in [json_events, grpc_events.len()] {
            ensure!(events as u64 == self.fast_keys, "a watcher got {events} of {} events", self.fast_keys);
        }
        Ok(())
    }
}

impl fmt::Display for SlowWatchers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { value_bytes, slow_keys, fast_keys, removal, json_watchers, grpc_watchers, .. } = self;
        let rate = self.bytes_per_second / 1000;
        writeln!(f, "- slow watchers: {json_watchers} of JSON and {grpc_watchers} of gRPC, at {rate} KB/s")?;
        writeln!(
            f,
            "- removed: {slow_keys} x {value_bytes} B for them, and {fast_keys} for the fast ones ({removal:?})"
        )?;
        writeln!(f, "- memory: {} MiB", self.memory_mib)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_watchers_read_far_longer_than_the_others_may_wait() {
        for scenario in (0..200).map(SlowWatchers::draw) {
            let seconds = scenario.slow_keys * scenario.value_bytes / scenario.bytes_per_second;
            assert!(seconds > 4 * WAIT_TIMEOUT.as_secs(), "{scenario}");
        }
    }
}

//! The clients of v2, which use the proxy: Flannel's subnets and its wait, and a queue.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::Duration;

use ::tests::v2::{V2Client, V2Response};
use anyhow::{Context as _, ensure};

use super::clock::SteppedClock;
use super::{DAY, REQUEST_TIMEOUT, TIMEOUT, repeat};

/// A user of v3, which is ignored in a week without users.
pub(super) const USER: &str = "root:secret";
/// Flannel renews its subnet an hour before the end.
const RENEWAL_AGE: Duration = Duration::from_hours(23);
/// A host comes and leaves this often, so that its subnet expires.
const HOST_INTERVAL: Duration = Duration::from_hours(2);
const STAYING_HOST: &str = "/subnets/staying";
const EVENTS_QUEUED_MAX: usize = 64;

pub(super) struct V2Clients {
    client: V2Client,
    events: mpsc::Receiver<anyhow::Result<V2Response>>,
    /// The subnets, each with the times before and after its last write.
    subnets: BTreeMap<String, (Duration, Duration)>,
    /// The subnets that the wait has told of, with their indexes.
    routes: BTreeMap<String, u64>,
    next_host: Duration,
    last_job: Option<String>,
    pub(super) expired: usize,
}

fn request(
    client: &mut V2Client,
    method: &str,
    path: &str,
    form: &[(&str, &str)],
) -> anyhow::Result<V2Response> {
    repeat(|| {
        let response = client.request(method, path, form)?;
        ensure!(response.status < 500, "{method} {path}: {response:?}");
        Ok(response)
    })
}

/// Waits for one event after the other. The thread ends when the proxy is gone.
fn spawn_waits(proxy: SocketAddr, mut index: u64) -> mpsc::Receiver<anyhow::Result<V2Response>> {
    let (sender, events) = mpsc::sync_channel(EVENTS_QUEUED_MAX);
    let mut client = V2Client::new(&[proxy], DAY).with_user(USER);
    std::thread::spawn(move || {
        loop {
            let path = format!("/subnets?wait=true&recursive=true&waitIndex={}", index + 1);
            // The time limit of `request` begins when a long wait has failed.
            let first = client.request("GET", &path, &[]).ok().filter(|response| response.status < 500);
            let event = first.map_or_else(|| request(&mut client, "GET", &path, &[]), Ok);
            index = index.max(event.as_ref().map_or(0, V2Response::modified_index));
            if !event.as_ref().is_ok_and(|event| event.body.is_null()) && sender.send(event).is_err() {
                return;
            }
        }
    });
    events
}

impl V2Clients {
    pub(super) fn start(proxy: SocketAddr) -> anyhow::Result<Self> {
        let mut client = V2Client::new(&[proxy], REQUEST_TIMEOUT).with_user(USER);
        let events =
            spawn_waits(proxy, request(&mut client, "PUT", "/config", &[("value", "1")])?.modified_index());
        Ok(Self {
            client,
            events,
            subnets: BTreeMap::new(),
            routes: BTreeMap::new(),
            next_host: Duration::ZERO,
            last_job: None,
            expired: 0,
        })
    }

    pub(super) fn run_round(&mut self, clock: &SteppedClock) -> anyhow::Result<()> {
        let now = clock.now();
        if self.subnets.get(STAYING_HOST).is_none_or(|(written, _)| now >= *written + RENEWAL_AGE) {
            self.write_subnet(STAYING_HOST, clock)?;
        }
        if now >= self.next_host {
            self.next_host = now + HOST_INTERVAL;
            self.write_subnet(&format!("/subnets/{}", now.as_secs()), clock)?;
        }
        while self.subnets.values().any(|(_, written)| now > *written + DAY) {
            self.take_event(clock).context("a subnet does not expire")?;
        }
        let listed: BTreeSet<_> = self.list("/subnets")?.into_iter().collect();
        while !listed.is_superset(&self.subnets.keys().cloned().collect()) {
            self.take_event(clock).context("a subnet is gone without an event")?;
        }
        self.work_on_queue()
    }

    fn write_subnet(&mut self, key: &str, clock: &SteppedClock) -> anyhow::Result<()> {
        let before = clock.now();
        let response =
            request(&mut self.client, "PUT", key, &[("value", "host"), ("ttl", &DAY.as_secs().to_string())])?;
        ensure!(response.status < 300, "{response:?}");
        self.subnets.insert(key.to_owned(), (before, clock.now()));
        while self.routes.get(key) < Some(&response.modified_index()) {
            self.take_event(clock).with_context(|| format!("the wait misses {key}"))?;
        }
        Ok(())
    }

    fn take_event(&mut self, clock: &SteppedClock) -> anyhow::Result<()> {
        let event = self.events.recv_timeout(TIMEOUT)??;
        let key = event.node("key").as_str().with_context(|| format!("the wait has failed: {event:?}"))?;
        if event.node("value").is_string() {
            self.routes.insert(key.to_owned(), event.modified_index());
        } else {
            let (written, _) = self.subnets.remove(key).with_context(|| format!("{key} has ended twice"))?;
            ensure!(clock.now() >= written + DAY, "{key} has ended early");
            self.expired += 1;
        }
        Ok(())
    }

    /// Adds a job, and removes the older ones.
    fn work_on_queue(&mut self) -> anyhow::Result<()> {
        let posted = request(&mut self.client, "POST", "/queue", &[("value", "job")])?;
        let job = posted.node("key").as_str().with_context(|| format!("{posted:?}"))?.to_owned();
        let jobs = self.list("/queue")?;
        ensure!(
            jobs.contains(&job) && self.last_job.as_ref().is_none_or(|last| jobs.first() == Some(last)),
            "the queue has {jobs:?}"
        );
        for done in jobs.iter().take_while(|other| **other != job) {
            request(&mut self.client, "DELETE", done, &[])?;
        }
        self.last_job = Some(job);
        Ok(())
    }

    fn list(&mut self, dir: &str) -> anyhow::Result<Vec<String>> {
        let response = request(&mut self.client, "GET", &format!("{dir}?quorum=true&sorted=true"), &[])?;
        Ok(response.nodes().into_iter().map(|(key, ..)| key).collect())
    }
}

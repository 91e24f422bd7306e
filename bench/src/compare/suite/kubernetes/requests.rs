//! The requests and watches of Kubernetes API servers, and the checks of their results.
//!
//! INVARIANT: at most one write per object is in flight, so every compare-and-swap must succeed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use crate::compare::suite::client::{Client, WatchStream, header_revision, prefix_range_request, put_op};
use crate::compare::suite::objects::ObjectGenerator;
use crate::load::CallStats;

const PAGE_KEYS: i64 = 500;
/// Short enough that events expire during the run.
const LEASE_SECONDS: i64 = 10;

/// What has a latency of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LatencyKind {
    Update,
    Create,
    Get,
    ListPage,
    Grant,
    Event,
}

impl LatencyKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Update => "update",
            Self::Create => "create with a lease",
            Self::Get => "get",
            Self::ListPage => "list page",
            Self::Grant => "lease grant",
            Self::Event => "write to event",
        }
    }
}

/// The last acknowledged write of an object.
#[derive(Clone, Copy, Default)]
struct LastAckedWrite {
    version: i64,
    mod_revision: i64,
    in_flight: bool,
}

/// The counts of one round.
#[derive(Default)]
pub(super) struct RoundStats {
    pub(super) latencies: BTreeMap<LatencyKind, CallStats>,
    /// When each write was sent, by object and version.
    pub(super) sent: HashMap<(u64, i64), Instant>,
    /// Put events, added up over all watches.
    pub(super) put_events: usize,
    /// Delete events, added up over all watches.
    pub(super) delete_events: usize,
}

/// What all API servers know about the cluster's content.
pub(super) struct ApiServerModel {
    pub(super) objects: ObjectGenerator,
    pub(super) round: RefCell<RoundStats>,
    written: RefCell<HashMap<u64, LastAckedWrite>>,
    next_event: Cell<u64>,
    lease: Cell<i64>,
}

impl ApiServerModel {
    pub(super) fn new(objects: ObjectGenerator) -> Self {
        let next_event = Cell::new(objects.count);
        Self {
            objects,
            round: RefCell::default(),
            written: RefCell::default(),
            next_event,
            lease: Cell::new(0),
        }
    }

    fn record_latency(&self, timed: LatencyKind, start: Instant) {
        let mut round = self.round.borrow_mut();
        round.latencies.entry(timed).or_insert_with(CallStats::new).add_success(start.elapsed(), 1, true);
    }

    fn last_write(&self, number: u64) -> LastAckedWrite {
        self.written.borrow().get(&number).copied().unwrap_or_default()
    }

    /// Creates or updates the first permanent object from `from` on that has no write in flight.
    pub(super) async fn update_object(&self, client: &Client, from: u64) -> Result<()> {
        let mut numbers = (from..self.objects.count).chain(0..from);
        let number =
            numbers.find(|&number| !self.last_write(number).in_flight).context("all objects are busy")?;
        self.compare_and_put(client, number, 0, LatencyKind::Update).await
    }

    /// Creates an event with the newest lease.
    pub(super) async fn create_event(&self, client: &Client) -> Result<()> {
        let number = self.next_event.replace(self.next_event.get() + 1);
        self.compare_and_put(client, number, self.lease.get(), LatencyKind::Create).await
    }

    /// The API server's transaction: put if the key's revision is the known one, else get.
    async fn compare_and_put(
        &self,
        client: &Client,
        number: u64,
        lease: i64,
        timed: LatencyKind,
    ) -> Result<()> {
        let last = self.last_write(number);
        self.written.borrow_mut().insert(number, LastAckedWrite { in_flight: true, ..last });
        let (key, version) = (self.objects.key(number), last.version + 1);
        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let request = TxnRequest {
            compare: vec![Compare {
                key: key.clone(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(last.mod_revision)),
                ..Compare::default()
            }],
            success: vec![put_op(key, self.objects.value(number, version), lease)],
            failure: vec![RequestOp { request: Some(Request::RequestRange(get)) }],
        };
        let start = Instant::now();
        self.round.borrow_mut().sent.insert((number, version), start);
        let response = client.kv_client().txn(request).await?.into_inner();
        self.record_latency(timed, start);
        ensure!(response.succeeded, "the compare-and-swap of object {number} failed");
        let mod_revision = header_revision(response.header)?;
        self.written.borrow_mut().insert(number, LastAckedWrite { version, mod_revision, in_flight: false });
        Ok(())
    }

    pub(super) async fn get_object(&self, client: &Client, number: u64) -> Result<()> {
        let (known, start) = (self.last_write(number).version, Instant::now());
        let response =
            client.range(RangeRequest { key: self.objects.key(number), ..RangeRequest::default() }).await?;
        self.record_latency(LatencyKind::Get, start);
        let pair = response.kvs.first().with_context(|| format!("object {number} is missing"))?;
        ensure!(
            self.objects.check_value(pair)? == number && pair.version >= known,
            "a stale read of object {number}"
        );
        Ok(())
    }

    /// Lists the collection of `number` in pages, at the revision of the first page.
    pub(super) async fn list_collection(&self, client: &Client, number: u64) -> Result<()> {
        let mut expected = self.objects.collection_range(number);
        let request = RangeRequest {
            limit: PAGE_KEYS,
            ..prefix_range_request(&self.objects.collection_prefix(number))
        };
        let mut start = Instant::now();
        let listed = client.range_in_pages(request, |revision, page| {
            self.record_latency(LatencyKind::ListPage, start);
            ensure!(page.count as u64 == expected.end - expected.start, "a page has a wrong count");
            for pair in &page.kvs {
                let number = self.objects.check_value(pair)?;
                ensure!(expected.next() == Some(number), "object {number} is out of order in a list");
                let last = self.last_write(number);
                let stale = last.mod_revision <= revision && pair.version < last.version;
                ensure!(
                    pair.mod_revision <= revision && !stale,
                    "object {number} is not that of revision {revision}"
                );
            }
            start = Instant::now();
            Ok(())
        });
        listed.await?;
        ensure!(expected.is_empty(), "a list ends early");
        Ok(())
    }

    /// Grants the lease for the following events.
    pub(super) async fn grant_event_lease(&self, client: &Client) -> Result<()> {
        let start = Instant::now();
        self.lease.set(client.grant_lease(LEASE_SECONDS).await?);
        self.record_latency(LatencyKind::Grant, start);
        Ok(())
    }

    /// Checks and counts the events of `watch`. Returns only with an error.
    pub(super) async fn check_events(&self, mut watch: WatchStream) -> Result<()> {
        let mut revision = 0;
        loop {
            for event in watch.next_events().await? {
                revision = self.on_event(&event, revision)?;
            }
        }
    }

    /// Returns the revision of `event`, which follows one at revision `after` in its watch.
    fn on_event(&self, event: &Event, after: i64) -> Result<i64> {
        let pair = event.kv.as_ref().context("an event has no key")?;
        let previous = event.prev_kv.as_ref();
        if let Some(previous) = previous {
            self.objects.check_value(previous)?;
            ensure!(previous.key == pair.key, "an event has the previous value of another key");
        }
        if event.r#type() == EventType::Delete {
            // All keys of a lease are deleted in one revision.
            ensure!(pair.mod_revision >= after, "a delete event is out of order");
            ensure!(previous.is_some_and(|previous| previous.lease != 0), "a deleted key had no lease");
            self.round.borrow_mut().delete_events += 1;
            return Ok(pair.mod_revision);
        }
        let KeyValue { version, mod_revision, .. } = *pair;
        let number = self.objects.check_value(pair)?;
        ensure!(mod_revision > after, "the event of object {number} is repeated or out of order");
        ensure!(
            previous.map_or(0, |previous| previous.version) == version - 1,
            "the event of object {number} lacks its previous version"
        );
        let sent = self.round.borrow().sent.get(&(number, version)).copied();
        self.record_latency(
            LatencyKind::Event,
            sent.context("an event for a write that was not sent in this round")?,
        );
        self.round.borrow_mut().put_events += 1;
        Ok(mod_revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_events_and_missing_previous_values_are_refused() {
        let model = ApiServerModel::new(ObjectGenerator::new(1_000_000));
        let pair = |version| KeyValue {
            key: model.objects.key(3),
            value: model.objects.value(3, version),
            version,
            mod_revision: 10 * version,
            ..KeyValue::default()
        };
        let event = Event { kv: Some(pair(2)), prev_kv: Some(pair(1)), ..Event::default() };
        assert!(model.on_event(&event, 0).is_err(), "it was never written");
        model.round.borrow_mut().sent.insert((3, 2), Instant::now());
        assert_eq!(model.on_event(&event, 19).expect("a correct event"), 20);
        assert!(model.on_event(&event, 20).is_err());
        assert!(model.on_event(&Event { prev_kv: None, ..event }, 19).is_err());
        assert_eq!(model.round.borrow().put_events, 1);
    }
}

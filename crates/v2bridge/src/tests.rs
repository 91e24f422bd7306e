//! Tests of the bridge against the native v2 keyspace, and of v3 keys that v2 clients must not change.

mod differential;
mod v3_interop;

use std::sync::Arc;

use backend::{Options, Store};
use bytes::Bytes;
use lease::Leases;
use mvcc::{ChangeTag, KeyEdit, Mvcc};
use types::v2::{Event, Expiry, Get, Page, Path, Timestamp, V2Error, Write};
use types::{Index, KeyRange, LeaseId, RangeQuery};

use super::*;

const PREFIX: &[u8] = b"/reg/";

impl WriteContext<'_, '_, '_, '_> {
    fn apply_edits(&mut self, edits: Vec<KeyEdit>, leases: &[LeaseId]) -> Vec<RevokedLease> {
        self.writer.apply_edits(edits);
        self.end_request(leases)
    }
}

/// A keyspace with leases, changed like a member applies the log.
struct Fixture {
    store: Arc<Store>,
    mvcc: Mvcc,
    leases: Leases,
    layout: Layout,
    index: Index,
}

impl Fixture {
    /// The first v2 write gets index 4, as in a native v2 keyspace.
    fn new() -> Self {
        let store = Arc::new(Store::open_in_memory(&Options::in_memory()).expect("open"));
        let mvcc = Mvcc::open(Arc::clone(&store)).expect("open");
        let leases = Leases::open(&store).expect("open");
        let mut fixture = Self { store, mvcc, leases, layout: Layout::new(PREFIX.into()), index: Index(1) };
        fixture.put_v3_key("elsewhere", "1");
        fixture.put_v3_key("elsewhere", "2");
        fixture
    }

    fn with_write_context<T>(&mut self, work: impl FnOnce(&mut WriteContext<'_, '_, '_, '_>) -> T) -> T {
        self.index.0 += 1;
        let mut batch = self.store.batch();
        let mut writer = self.mvcc.begin_write();
        let mut context = WriteContext {
            layout: &self.layout,
            writer: &mut writer,
            leases: &self.leases,
            batch: &mut batch,
            born: self.index,
        };
        let done = work(&mut context);
        writer.stage(&mut batch);
        self.store.write(batch).expect("written");
        writer.publish();
        done
    }

    fn apply_v2_write(&mut self, write: &Write, now: Timestamp) -> Result<Event, V2Error> {
        let lease = LeaseId(1000);
        self.with_write_context(|context| apply(context, write, now, lease).expect("applied").result)
    }

    /// Ends the v2 leases that have expired, in order of expiration.
    fn expire_leases(&mut self, now: Timestamp) {
        loop {
            let due = self.leases.list().into_iter().filter_map(|(id, info)| {
                let at = info.deadline.filter(|at| *at <= now)?;
                Some((at, self.leases.keys(id), id))
            });
            let Some((_, _, id)) = due.min() else { return };
            let ended = self.with_write_context(|context| expire(context, id, None).expect("expired"));
            assert!(ended.iter().any(|(ended, _)| *ended == id));
        }
    }

    /// Writes or deletes a key like a v3 client.
    fn write_v3_key(&mut self, key: &[u8], value: Option<&str>) {
        let content = value.map(|value| (Bytes::copy_from_slice(value.as_bytes()), LeaseId::NONE));
        let edit = KeyEdit { key: Bytes::copy_from_slice(key), content, note: ChangeTag::default() };
        self.with_write_context(|context| drop(context.apply_edits(vec![edit], &[])));
    }

    fn put_v3_key(&mut self, key: &str, value: &str) {
        self.write_v3_key(key.as_bytes(), Some(value));
    }

    fn get(&self, path: &str, recursive: bool, now: Timestamp) -> Result<Event, V2Error> {
        let get = Get { path: Path::clean(path), recursive, sorted: true };
        let whole = get_page(&self.layout, &self.mvcc, &self.leases, &get, &Page::ALL, now, usize::MAX)
            .expect("readable")
            .map(|(event, _)| event);
        // The fast path must return the same result, if any.
        let file = get_file(&self.layout, &self.mvcc, &self.leases, &get.path, now).expect("readable");
        if let Some(file) = file {
            assert_eq!(Ok(&file), whole.as_ref());
        }
        whole
    }

    /// All keys below the prefix with their values.
    fn keys(&self) -> Vec<(String, String)> {
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
        let (_, reply) = self.mvcc.range(&RangeQuery::new(KeyRange::all())).expect("readable");
        let below = reply.kvs.into_iter().filter(|kv| kv.key.starts_with(PREFIX));
        below.map(|kv| (text(&kv.key[PREFIX.len()..]), text(&kv.value))).collect()
    }

    fn event_builder(&self, now: Timestamp) -> EventBuilder<'_> {
        EventBuilder { layout: &self.layout, mvcc: &self.mvcc, leases: &self.leases, now }
    }

    /// All events from an index on.
    fn events_since(&self, mut since: u64, events_max: usize) -> Vec<Arc<Event>> {
        let (mut all, mut first, mut told) = (Vec::new(), 0, 0);
        loop {
            let missed = self.event_builder(Timestamp(0)).read_history(
                &Path::clean("/"),
                since,
                first,
                told,
                events_max,
                &|_| true,
            );
            let (missed, next_first) = missed.expect("readable").expect("remembered");
            all.extend(missed.events);
            (since, first, told) = (missed.next, next_first, missed.told);
            if since > missed.index {
                return all;
            }
        }
    }
}

fn set_request(path: &str, value: &str) -> Write {
    let (path, value) = (Path::clean(path), Bytes::copy_from_slice(value.as_bytes()));
    Write::Set { path, value, dir: false, expiry: Expiry::Never, refresh: false }
}

fn delete_request(path: &str, dir: bool, recursive: bool) -> Write {
    Write::Delete { path: Path::clean(path), dir, recursive }
}

/// While a write is applied, its leases have changed already, but readers still see the old key.
#[test]
fn old_ttl_stays_visible_until_the_write_is_published() {
    const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);
    let until = |seconds: u64| Write::Set {
        path: Path::clean("/file"),
        value: Bytes::new(),
        dir: false,
        expiry: Expiry::from_ttl(NOW, seconds),
        refresh: false,
    };
    let mut fixture = Fixture::new();
    fixture.apply_v2_write(&until(10), NOW).expect("written");
    let ttl = |fixture: &Fixture| fixture.get("/file", false, NOW).expect("found").node.ttl;
    let mut batch = fixture.store.batch();
    let mut writer = fixture.mvcc.begin_write();
    let mut context = WriteContext {
        layout: &fixture.layout,
        writer: &mut writer,
        leases: &fixture.leases,
        batch: &mut batch,
        born: Index(99),
    };
    apply(&mut context, &until(20), NOW, LeaseId(1000)).expect("applied");
    assert_eq!(ttl(&fixture), 10);
    writer.stage(&mut batch);
    fixture.store.write(batch).expect("written");
    writer.publish();
    fixture.leases.drop_revoked();
    assert_eq!(ttl(&fixture), 20);
}

#[test]
fn listing_pages_share_one_size_limit() {
    let mut fixture = Fixture::new();
    for number in 0..8 {
        fixture.put_v3_key(&format!("/reg/dir/{number}"), &"v".repeat(10_000));
    }
    let all = Get { path: Path::clean("/dir"), recursive: true, sorted: true };
    let list = |bytes_max| {
        get_page(&fixture.layout, &fixture.mvcc, &fixture.leases, &all, &Page::ALL, Timestamp(0), bytes_max)
    };
    assert!(matches!(list(60_000), Err(mvcc::ReadError::TooLarge)));
    assert_eq!(list(100_000).expect("it fits").expect("found").0.node.nodes.len(), 8);
}

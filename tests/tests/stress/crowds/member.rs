//! The member that a crowd uses: its cgroup, its data, and the requests that the test itself sends.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context as _, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest, request_op};
use serde_json::json;
use telemetry::Registry;
use testbed::small_machine::MachineLimits;
use tests::client::runtime;
use tests::cluster::ClusterConfig;
use tests::{Client, Cluster, ServerBinary, Transport, http1, json, until};
use tls::{AllowedNames, ClientSettings, PortKind, Protocol, Trust};

use super::TIMEOUT;
use super::client::EventCounts;
use super::mix::{Api, HISTORY_EVENT_BYTES, HISTORY_EVENTS, Mix, Store};
use super::request::{EVENT_KEY, EVENT_MARKER, LOCK_NAME, group_key};

/// The bytes that one write adds while the store is filled.
const FILL_BYTES: usize = 256_000;
const FILL_KEY_BYTES: usize = 4000;
/// The keys of the first writes are deleted again, which leaves room for those of lock waiters.
const SPARE_WRITES: usize = 12;

/// Deletes its files also after a failure, because a search goes on, and they are large.
struct TemporaryCluster(Option<Cluster>);

impl Drop for TemporaryCluster {
    fn drop(&mut self) {
        drop(self.0.take().map(Cluster::mark_passed));
    }
}

pub(super) struct LimitedMember {
    cluster: RefCell<TemporaryCluster>,
    pub(super) address: SocketAddr,
    /// The port for TLS, and the clients for HTTP/1 and HTTP/2.
    tls: Option<(u16, [Arc<tls::Client>; 2])>,
    /// These two connections are opened before the crowd takes all.
    v2: RefCell<http1::Connection>,
    v3: Transport,
    events: [Arc<EventCounts>; 2],
    pub(super) lease: i64,
}

impl LimitedMember {
    pub(super) fn start(program: &ServerBinary, mix: &Mix) -> anyhow::Result<Self> {
        // The pages of the program are charged to the cgroup that reads them first. That must not differ from run to run.
        std::fs::read(&program.path)?;
        let config = ClusterConfig::new(program, 1 + usize::from(mix.loses_quorum)).on_disk();
        let mut cluster = Cluster::new_unstarted(&ClusterConfig { with_tls: mix.has_tls, ..config })?;
        let limits = MachineLimits { memory_bytes: Some(mix.limit as u64), ..MachineLimits::default() };
        cluster.member_mut(0).set_machine_limits(limits)?;
        cluster.start_all()?;
        let (address, client) = (cluster.member(0).address(), cluster.member(0).client()?);
        if cluster.wait_leader()? != 0 {
            cluster.member(1).client()?.move_leader(client.member_id()?)?;
        }
        let tls = cluster.member(0).setup.tls.as_ref().map(|setup| {
            let settings = |name| ClientSettings {
                side: PortKind::Client,
                pair: None,
                trust: Trust::File(setup.dir.join("ca.pem")),
                allowed: AllowedNames::All,
                server_name: None,
                protocol: Protocol::default(),
                inside: vec![name],
            };
            let client = |name| tls::Client::new(settings(name), &Registry::new());
            anyhow::Ok((setup.client_port, [client("http/1.1")?, client("h2")?]))
        });
        Ok(Self {
            cluster: TemporaryCluster(Some(cluster)).into(),
            address,
            tls: tls.transpose()?,
            v2: http1::Connection::new(address, TIMEOUT).into(),
            v3: Transport::grpc(address, TIMEOUT)?,
            events: Default::default(),
            lease: client.grant_lease(3600)?,
        })
    }

    /// Writes the keys that the crowd needs, and fills the store.
    pub(super) fn prepare(&self, mix: &Mix) -> anyhow::Result<()> {
        self.put(Api::Grpc, &format!("{LOCK_NAME}/holder"), "")?;
        for group in &mix.groups {
            self.put(group.api, &group_key(group), &"v".repeat(group.bytes))?;
        }
        self.write_events(HISTORY_EVENTS, HISTORY_EVENT_BYTES)?;
        if mix.store == Store::Empty {
            return Ok(());
        }
        // From here on, the v2 value does not grow.
        self.write_events(1, mix.event_bytes)?;
        (0..SPARE_WRITES).try_for_each(|number| self.add_keys(Store::FullOfV3, number))?;
        for number in SPARE_WRITES..mix.fill_writes.get() {
            ensure!(number < mix.limit / FILL_BYTES, "the member accepts more keys than its limit holds");
            if let Err(error) = self.add_keys(mix.store, number) {
                ensure!(error.to_string().contains("not enough memory for more keys"), error);
                mix.fill_writes.set(number);
                break;
            }
        }
        let spare = json!({"key": json::base64("fill/"), "range_end": json::base64(&format!("fill/{SPARE_WRITES:04}"))});
        json::call_v3(self.address, "kv/deleterange", &spare).map(drop)
    }

    fn add_keys(&self, store: Store, number: usize) -> anyhow::Result<()> {
        if store == Store::FullOfV2 {
            return self.put(
                Api::V2,
                &format!("fill/{number}?noValueOnSuccess=true"),
                &"f".repeat(FILL_BYTES),
            );
        }
        let put = |index| {
            let key = format!("fill/{number:04}/{index:02}/{}", "f".repeat(FILL_KEY_BYTES)).into();
            RequestOp {
                request: Some(request_op::Request::RequestPut(PutRequest { key, ..PutRequest::default() })),
            }
        };
        let txn = TxnRequest {
            success: (0..FILL_BYTES / FILL_KEY_BYTES).map(put).collect(),
            ..TxnRequest::default()
        };
        Ok(runtime().block_on(KvClient::new(self.v3.clone()).txn(txn)).map(drop)?)
    }

    pub(super) fn put(&self, api: Api, key: &str, value: &str) -> anyhow::Result<()> {
        if api != Api::V2 {
            return Client::from_transport(self.v3.clone()).put(key, value).map(drop);
        }
        let request = http1::encode_request(
            "PUT",
            &format!("/v2/keys/{key}"),
            &[],
            Some(format!("value={value}").as_bytes()),
        );
        let reply = self.v2.borrow_mut().send_request(&request)?;
        ensure!(reply.status < 300, "{}", reply.body_text().trim());
        Ok(())
    }

    pub(super) fn with_cluster<T>(&self, action: impl FnOnce(&mut Cluster) -> T) -> T {
        action(self.cluster.borrow_mut().0.as_mut().expect("it is kept until the drop"))
    }

    pub(super) fn endpoint(&self, is_http2: bool) -> (SocketAddr, Option<Arc<tls::Client>>) {
        let Some((port, clients)) = &self.tls else { return (self.address, None) };
        ((self.address.ip(), *port).into(), Some(Arc::clone(&clients[usize::from(is_http2)])))
    }

    pub(super) fn events(&self, api: Api) -> &Arc<EventCounts> {
        &self.events[usize::from(api == Api::V2)]
    }

    /// The number of a failed write is used again, so that the events have no gap.
    pub(super) fn write_events(&self, count: usize, bytes: usize) -> anyhow::Result<()> {
        for api in [Api::Grpc, Api::V2].repeat(count) {
            let events = self.events(api);
            let number = events.acknowledged.load(Relaxed);
            events.sent.store(number + 1, Relaxed);
            self.put(api, EVENT_KEY, &format!("{EVENT_MARKER}{number:06}{}", "e".repeat(bytes)))?;
            events.acknowledged.store(number + 1, Relaxed);
        }
        Ok(())
    }

    pub(super) fn count_lock_waiters(&self) -> anyhow::Result<usize> {
        // The keys of waiters end with hexadecimal numbers, which sort before the holder.
        let (key, range_end) = (format!("{LOCK_NAME}/").into(), format!("{LOCK_NAME}/holder").into());
        let range = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        Ok(runtime().block_on(KvClient::new(self.v3.clone()).range(range))?.get_ref().count as usize)
    }

    /// Pauses or resumes the other member, if there is one.
    pub(super) fn set_quorum(&self, has_quorum: bool) -> anyhow::Result<()> {
        self.with_cluster(|cluster| match cluster.len() {
            1 => Ok(()),
            _ if has_quorum => cluster.member(1).resume(),
            _ => cluster.member(1).pause(),
        })
    }

    pub(super) fn peak_bytes(&self) -> usize {
        self.with_cluster(|cluster| cluster.member(0).machine().peak_anonymous_bytes() as usize)
    }

    pub(super) fn check_alive(&self) -> anyhow::Result<()> {
        self.with_cluster(|cluster| {
            let member = cluster.member_mut(0);
            ensure!(member.machine().oom_kills()? == 0, "the member was killed for lack of memory");
            ensure!(member.is_running(), "the member has exited:\n{}", member.log_tail());
            Ok(())
        })
    }

    /// Waits until it serves writes, and on new connections a read and a watch.
    pub(super) fn wait_serving(&self) -> anyhow::Result<()> {
        let probe = || {
            let request = json!({"create_request": {"key": json::base64(EVENT_KEY)}});
            let mut watch = json::start_v3_call(self.address, "watch", &request)?;
            let created = watch.receive()?.unwrap_or_default();
            ensure!(created.contains("created") && !created.contains("canceled"), "a watch gets {created}");
            self.write_events(1, 0)?;
            ensure!(watch.receive()?.is_some_and(|line| line.contains("events")), "a watch gets no event");
            Client::new(self.address)?.get(EVENT_KEY)?.map(drop).context("a key is missing")
        };
        let mut result = Ok(());
        until(TIMEOUT, || {
            result = probe();
            (result.is_ok() || self.check_alive().is_err()).then_some(())
        });
        result.context("the member does not serve after the crowd has left")
    }
}

//! Tests of transports on loopback with real sockets.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use http::{Method, Request};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use types::{ClusterId, HistoryId, HistoryState, Index, MemberId, MemberRecord};

use crate::peer_conn::{Address, ByteCounters, PeerConn};
use crate::{
    Channel, Config, FetchError, Inbox, InquiryFuture, JoinRequest, JoinResult, Peer, PeerApi, PeerKey,
    Proof, Transport, get_members, get_url, peer_headers,
};

/// Time limit for a condition, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

fn key_of(member: MemberId) -> PeerKey {
    PeerKey::from_seed(&[member.0 as u8; 32])
}

pub(crate) fn config(member: u64) -> Config {
    Config {
        cluster: ClusterId(0xabc),
        member: MemberId(member),
        key: key_of(MemberId(member)),
        version: "3.5.0".to_owned(),
        peer_urls: Vec::new(),
        heartbeat: Duration::from_millis(20),
        queue_bytes_max: Config::QUEUE_BYTES_MAX,
        tls: None,
    }
}

/// Records everything that the transport delivers.
#[derive(Default)]
struct RecordingInbox {
    frames: Mutex<BTreeMap<MemberId, Vec<Bytes>>>,
    calls: AtomicUsize,
    unreachable: Mutex<Vec<MemberId>>,
    gone: Mutex<Vec<MemberId>>,
    removed_by: Mutex<Vec<MemberId>>,
    measured: AtomicBool,
    removed: Mutex<Vec<MemberId>>,
    file: Mutex<Bytes>,
    history: Mutex<Option<HistoryState>>,
    /// The members whose keys are not pinned.
    unknown: Mutex<Vec<MemberId>>,
    key_changes: watch::Sender<()>,
    proofs: AtomicUsize,
}

impl RecordingInbox {
    fn frame_count(&self, from: u64) -> usize {
        self.frames.lock().get(&MemberId(from)).map_or(0, Vec::len)
    }

    fn take_frames(&self, from: u64) -> Vec<Bytes> {
        self.frames.lock().remove(&MemberId(from)).unwrap_or_default()
    }
}

impl Inbox for RecordingInbox {
    fn receive(&self, from: MemberId, frames: Vec<Bytes>) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        self.frames.lock().entry(from).or_default().extend(frames);
    }

    fn unreachable(&self, peer: MemberId) {
        self.unreachable.lock().push(peer);
    }

    fn peer_down(&self, peer: MemberId) {
        self.gone.lock().push(peer);
    }

    fn removed(&self, by: MemberId) {
        self.removed_by.lock().push(by);
    }

    fn round_trip(&self, _: MemberId, _: Duration) {
        self.measured.store(true, Ordering::Relaxed);
    }
}

impl PeerApi for RecordingInbox {
    fn version(&self) -> String {
        r#"{"etcdserver":"3.5.0"}"#.to_owned()
    }

    fn members(&self) -> Vec<MemberRecord> {
        let member = |id, name: &str, client_urls: &[&str], learner| MemberRecord {
            id: MemberId(id),
            name: name.to_owned(),
            peer_urls: vec![format!("http://{id}:2380")],
            client_urls: client_urls.iter().map(ToString::to_string).collect(),
            learner,
        };
        vec![
            member(7_383_792_418_829_112_008, "default", &["http://c:2379"], false),
            member(2, "", &[], true),
        ]
    }

    fn is_removed(&self, member: MemberId) -> bool {
        self.removed.lock().contains(&member)
    }

    fn authenticate(&self, member: MemberId, proof: Option<&Proof>) -> bool {
        self.proofs.fetch_add(1, Ordering::Relaxed);
        !self.unknown.lock().contains(&member)
            && proof.is_none_or(|proof| proof.is_signed_by(&key_of(member).public()))
    }

    fn key_changes(&self) -> watch::Receiver<()> {
        self.key_changes.subscribe()
    }

    fn history(&self) -> Option<HistoryState> {
        *self.history.lock()
    }

    fn fingerprint(&self, index: Index) -> Option<u64> {
        (index.0 == 7).then_some(u64::MAX)
    }

    fn inquire(&self, inquiry: Bytes) -> InquiryFuture {
        Box::pin(async move { inquiry.strip_prefix(b"echo ").map(Bytes::copy_from_slice) })
    }

    fn join(&self, _: JoinRequest) -> Option<Pin<Box<dyn Future<Output = JoinResult> + Send>>> {
        Some(Box::pin(async {
            // Reason to sleep: it stands for the leader's round trips, which take longer than an anonymous connection may last.
            sleep(Duration::from_millis(5500)).await;
            Ok((MemberId(9), Vec::new()))
        }))
    }

    fn snapshot(&self, _member: MemberId, id: &str) -> io::Result<Option<Bytes>> {
        Ok((id == "5-1").then(|| Bytes::from_static(b"manifest")))
    }

    fn snapshot_piece(
        &self,
        _member: MemberId,
        id: &str,
        file: &str,
        offset: u64,
        length_max: usize,
    ) -> io::Result<Option<Bytes>> {
        if (id, file) != ("5-1", "a/b") {
            return Ok(None);
        }
        let bytes = self.file.lock().clone();
        let from = usize::try_from(offset).expect("small").min(bytes.len());
        Ok(Some(bytes.slice(from..bytes.len().min(from + length_max))))
    }

    fn converted(&self) -> Option<Index> {
        None
    }

    fn etcd_conversion_status(&self) -> Option<(u64, Vec<MemberId>)> {
        None
    }

    fn content_hash(&self, _: Index) -> Option<u64> {
        None
    }

    fn token_hashes(&self, _: &str) -> Option<Bytes> {
        None
    }

    fn cluster_level(&self) -> u32 {
        types::FIRST_LEVEL
    }

    fn restore_hash(&self) -> Option<u64> {
        None
    }

    fn status(&self) -> Option<String> {
        None
    }

    fn receive_announcement(&self, _: &[u8], _: &str) {}

    fn handshake(&self) -> Option<String> {
        None
    }

    fn admit_stream(
        &self,
        _: MemberId,
        _: Option<HistoryState>,
        _: Option<&str>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        Ok(())
    }

    fn removed_peer_connected(&self, _: MemberId, _: &str) {}
}

/// A member: a transport with its recorded events and its URL.
struct Node {
    recorder: Arc<RecordingInbox>,
    transport: Arc<Transport>,
    url: String,
}

impl Node {
    async fn start(config: Config) -> Self {
        Self::start_on_address(config, "127.0.0.1:0").await
    }

    async fn start_on_address(config: Config, address: &str) -> Self {
        let listener = TcpListener::bind(address).await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let recorder = Arc::new(RecordingInbox::default());
        let transport = Transport::start(config, recorder.clone(), recorder.clone(), &Handle::current());
        tokio::spawn(Arc::clone(&transport).serve(listener, None));
        Self { recorder, transport, url }
    }

    fn set_peers(&self, peers: &[(u64, &str)]) {
        let peer = |(id, url): &(u64, &str)| Peer { id: MemberId(*id), urls: vec![(*url).to_owned()] };
        self.transport.set_peers(peers.iter().map(peer).collect());
    }

    fn send(&self, to: u64, channel: Channel, frame: impl Into<Bytes>) -> bool {
        self.transport.send(MemberId(to), channel, frame.into())
    }

    fn is_connected(&self, to: u64) -> bool {
        let peers = self.transport.peers();
        peers.iter().any(|peer| peer.id == MemberId(to) && peer.connected_since.is_some())
    }

    /// Waits until both channels accept frames.
    async fn wait_connected(&self, to: u64) {
        wait_until("both lanes", || {
            self.send(to, Channel::Vital, "hello") && self.send(to, Channel::Bulk, "hello")
        })
        .await;
    }
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "still not: {what}");
        // Reason to sleep: the condition is polled.
        sleep(Duration::from_millis(2)).await;
    }
}

async fn connected_pair() -> (Node, Node) {
    let (a, b) = (Node::start(config(1)).await, Node::start(config(2)).await);
    a.set_peers(&[(1, &a.url), (2, &b.url)]);
    b.set_peers(&[(1, &a.url), (2, &b.url)]);
    a.wait_connected(2).await;
    b.wait_connected(1).await;
    // There may have been several greetings.
    let settled = || a.recorder.frame_count(2) >= 2 && b.recorder.frame_count(1) >= 2;
    wait_until("greetings", settled).await;
    (a, b)
}

fn numbered_frame(number: u32, length: usize) -> Bytes {
    let mut bytes = BytesMut::with_capacity(length + 4);
    bytes.put_u32(number);
    bytes.put_bytes(7, length);
    bytes.freeze()
}

fn frame_numbers(frames: &[Bytes]) -> Vec<u32> {
    let number = |frame: &Bytes| frame.first_chunk().copied().map(u32::from_be_bytes);
    frames.iter().filter(|frame| &frame[..] != b"hello").filter_map(number).collect()
}

#[tokio::test]
async fn frames_arrive_in_order_between_three_members() {
    let nodes = [Node::start(config(1)).await, Node::start(config(2)).await, Node::start(config(3)).await];
    let urls: Vec<(u64, &str)> = (1..).zip(nodes.iter().map(|node| node.url.as_str())).collect();
    for node in &nodes {
        node.set_peers(&urls);
    }
    for (from, node) in (1..).zip(&nodes) {
        for to in (1..=3).filter(|to| *to != from) {
            node.wait_connected(to).await;
            for number in 0..2000 {
                // Some exceed the copy limit, and some a DATA frame.
                let length =
                    [10, 0, 300, 20_000, 70][number as usize % 5] + (number as usize / 1999) * 600_000;
                assert!(node.send(to, Channel::Vital, numbered_frame(number, length)));
            }
        }
    }
    for (to, node) in (1..).zip(&nodes) {
        for from in (1..=3).filter(|from| *from != to) {
            let all = || {
                node.recorder
                    .frames
                    .lock()
                    .get(&MemberId(from))
                    .is_some_and(|frames| frame_numbers(frames).len() == 2000)
            };
            wait_until("all frames", all).await;
            assert!(
                frame_numbers(&node.recorder.take_frames(from)).into_iter().eq(0..2000),
                "from {from} to {to}"
            );
        }
        assert!(node.recorder.calls.load(Ordering::Relaxed) < 2500, "frames come together");
        wait_until("a round trip", || node.recorder.measured.load(Ordering::Relaxed)).await;
        assert!(node.recorder.unreachable.lock().len() <= 8, "the start alone");
    }
    // The recorder has seen a round trip to one of the two.
    let is_measured = || nodes[0].transport.peers().iter().all(|peer| peer.round_trip.is_some());
    wait_until("round trips to both", is_measured).await;
    let health = nodes[0].transport.peers();
    assert_eq!(health.iter().map(|peer| peer.id.0).collect::<Vec<_>>(), [2, 3]);
    assert!(health.iter().all(|peer| peer.received_bytes > 8_000_000));
}

#[tokio::test]
async fn streams_reconnect_after_peer_restart() {
    let (a, b) = connected_pair().await;
    a.recorder.unreachable.lock().clear();
    let address = b.url.trim_start_matches("http://").to_owned();
    b.transport.stop();
    b.transport.wait_stopped().await;
    wait_until("the loss is reported", || a.recorder.unreachable.lock().contains(&MemberId(2))).await;
    wait_until("frames are dropped", || !a.send(2, Channel::Vital, "lost")).await;
    assert!(!a.is_connected(2));
    wait_until("the end of the process is told", || a.recorder.gone.lock().contains(&MemberId(2))).await;
    drop(b);
    wait_until("it is told again", || a.recorder.gone.lock().len() >= 2).await;
    let b = Node::start_on_address(config(2), &address).await;
    wait_until("frames arrive", || {
        a.send(2, Channel::Vital, "hello");
        b.recorder.frame_count(1) > 0
    })
    .await;
}

#[tokio::test]
async fn moved_peer_is_reached_at_first_working_url() {
    let (a, b) = connected_pair().await;
    b.transport.stop();
    let c = Node::start(config(2)).await;
    let nowhere = "http://127.0.0.1:1".to_owned();
    a.transport.set_peers(vec![Peer { id: MemberId(2), urls: vec![nowhere, c.url.clone()] }]);
    wait_until("frames arrive", || {
        a.send(2, Channel::Vital, "hello");
        c.recorder.frame_count(1) > 0
    })
    .await;
}

/// Captures the log of this thread.
#[derive(Clone, Default)]
struct LogCapture(Arc<Mutex<Vec<u8>>>);

impl io::Write for LogCapture {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn cluster_id_mismatch_is_rejected_and_logged_once() {
    let lines = LogCapture::default();
    let writer = lines.clone();
    let log = tracing_subscriber::fmt().with_writer(move || writer.clone()).finish();
    let _log = tracing::subscriber::set_default(log);
    let a = Node::start(config(1)).await;
    let b = Node::start(Config { cluster: ClusterId(0xdef), ..config(2) }).await;
    a.set_peers(&[(2, &b.url)]);
    b.set_peers(&[(1, &a.url)]);
    let tried = || !a.send(2, Channel::Vital, "x") && a.recorder.unreachable.lock().len() > 5;
    wait_until("several attempts", tried).await;
    let refused = a.transport.get(MemberId(2), "/kvorum/fingerprint?index=7").await.expect_err("rejected");
    assert_eq!(refused.to_string(), "refused (412): request cluster ID mismatch (got abc want def)");
    assert!(!a.is_connected(2) && a.recorder.frame_count(2) == 0 && b.recorder.frame_count(1) == 0);
    let lines = String::from_utf8(lines.0.lock().clone()).expect("text");
    let count =
        |parts: &[&str]| lines.lines().filter(|line| parts.iter().all(|part| line.contains(part))).count();
    let sentence = "request cluster ID mismatch (got abc want def)";
    assert_eq!(count(&["rejected a request from a peer", "remote-peer-id=\"1\"", sentence]), 1, "{lines}");
    assert_eq!(count(&["peer became inactive", "remote-peer-id=2", sentence]), 1, "{lines}");
    assert_eq!(count(&[]), 4, "as much from the other side: {lines}");
}

#[tokio::test]
async fn open_streams_deliver_nothing_once_the_histories_conflict() {
    for later in [HistoryState::Named(HistoryId(8), Index(4)), HistoryState::Unnamed(Index(5))] {
        let (old, new) = (Node::start(config(1)).await, Node::start(config(2)).await);
        *old.recorder.history.lock() = Some(HistoryState::Named(HistoryId(7), Index(5)));
        *new.recorder.history.lock() = Some(HistoryState::Unnamed(Index(3)));
        old.set_peers(&[(2, &new.url)]);
        new.set_peers(&[(1, &old.url)]);
        let directions = [(&old, 1, &new, 2), (&new, 2, &old, 1)];
        for (sender, from, receiver, to) in directions {
            let arrives =
                || sender.send(to, Channel::Vital, "before") && receiver.recorder.frame_count(from) > 0;
            wait_until("a frame arrives", arrives).await;
        }
        *new.recorder.history.lock() = Some(later);
        for (sender, from, receiver, to) in directions {
            wait_until("it is cut off", || !sender.send(to, Channel::Vital, "after")).await;
            assert!(receiver.recorder.take_frames(from).iter().all(|frame| frame == "before"));
            let refused = sender
                .transport
                .get(MemberId(to), "/kvorum/fingerprint?index=7")
                .await
                .expect_err("rejected");
            assert!(refused.to_string().contains("but with the history"), "{refused}");
        }
    }
}

#[tokio::test]
async fn removed_member_is_notified_and_disconnected() {
    let (a, b) = connected_pair().await;
    a.recorder.removed.lock().push(MemberId(2));
    a.set_peers(&[]);
    wait_until("it hears of it", || b.recorder.removed_by.lock().contains(&MemberId(1))).await;
    assert!(!a.send(2, Channel::Vital, "x"));
    wait_until("it is cut off", || !b.send(1, Channel::Vital, "x")).await;
}

#[tokio::test]
async fn sender_with_another_key_is_refused_and_not_told_that_it_is_removed() {
    let (a, b) = connected_pair().await;
    let other = Node::start(Config { key: key_of(MemberId(9)), ..config(1) }).await;
    other.set_peers(&[(2, &b.url)]);
    assert_eq!(other.transport.wait_for_stream(MemberId(2)).await, None);
    let refused = other.transport.query_peer(MemberId(2), Bytes::from_static(b"echo x")).await;
    assert!(matches!(refused, Err(FetchError::Refused { status: 403, .. })), "{refused:?}");
    assert_eq!(*other.recorder.removed_by.lock(), []);
    assert_eq!(a.transport.peers()[0].losses, 0, "the stream of the real member stays open");
}

#[tokio::test]
async fn stream_opens_when_the_key_of_its_sender_is_pinned() {
    let (a, b) = (Node::start(config(1)).await, Node::start(config(2)).await);
    b.recorder.unknown.lock().push(MemberId(1));
    a.set_peers(&[(2, &b.url)]);
    wait_until("both streams wait", || b.recorder.proofs.load(Ordering::Relaxed) >= 2).await;
    assert!(!a.is_connected(2));
    b.recorder.unknown.lock().clear();
    b.recorder.key_changes.send_replace(());
    a.wait_connected(2).await;
}

#[tokio::test]
async fn proof_is_verified_once_for_a_connection_and_not_for_each_request() {
    const REQUESTS: usize = 100;
    let (a, b) = connected_pair().await;
    for _ in 0..REQUESTS {
        a.transport.query_peer(MemberId(2), Bytes::from_static(b"echo x")).await.expect("an answer");
    }
    assert!(b.recorder.proofs.load(Ordering::Relaxed) < REQUESTS / 4);
}

#[tokio::test]
async fn unlisted_member_is_dialed_at_its_reported_url() {
    let a = Node::start(config(1)).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let recorder = Arc::new(RecordingInbox::default());
    let with_url = Config { peer_urls: vec![url], ..config(2) };
    let b = Transport::start(with_url, recorder.clone(), recorder.clone(), &Handle::current());
    tokio::spawn(Arc::clone(&b).serve(listener, None));
    b.set_peers(vec![Peer { id: MemberId(1), urls: vec![a.url.clone()] }]);
    a.wait_connected(2).await;
    assert_eq!(a.transport.peers(), [], "it is no peer yet");
    b.stop();
    wait_until("it is forgotten", || !a.send(2, Channel::Vital, "x")).await;
}

#[tokio::test]
async fn full_queue_drops_frames_and_reports_once() {
    let (a, _b) = connected_pair().await;
    a.recorder.unreachable.lock().clear();
    let slow = Node::start(Config { queue_bytes_max: 1 << 20, ..config(3) }).await;
    slow.set_peers(&[(1, &a.url)]);
    slow.wait_connected(1).await;
    slow.recorder.unreachable.lock().clear();
    // The queue is not drained while this task does not yield.
    let taken = (0..100).filter(|_| slow.send(1, Channel::Bulk, vec![0; 100_000])).count();
    assert!((9..=10).contains(&taken), "{taken}");
    wait_until("the loss is reported", || slow.recorder.unreachable.lock().len() == 1).await;
    wait_until("the rest arrives", || {
        let frames = a.recorder.frames.lock();
        let frames = frames.get(&MemberId(3)).map_or(&[][..], Vec::as_slice);
        frames.iter().filter(|frame| frame.len() == 100_000).count() == taken
    })
    .await;
    assert_eq!(slow.recorder.unreachable.lock().len(), 1);
    assert!(slow.transport.peers()[0].dropped_frames >= 90);
}

#[tokio::test]
async fn bulk_frames_do_not_delay_heartbeat_channel() {
    let (a, b) = connected_pair().await;
    for _ in 0..60 {
        assert!(a.send(2, Channel::Bulk, vec![0; 1 << 20]));
    }
    assert!(a.send(2, Channel::Vital, "now"));
    let vital = |frames: &Vec<Bytes>| frames.iter().any(|frame| &frame[..] == b"now");
    wait_until("the vital one", || b.recorder.frames.lock().get(&MemberId(1)).is_some_and(vital)).await;
    let large = b.recorder.frames.lock()[&MemberId(1)].iter().filter(|frame| frame.len() == 1 << 20).count();
    assert!(large < 30, "{large} large ones were first");
    let all =
        || b.recorder.frames.lock()[&MemberId(1)].iter().filter(|frame| frame.len() == 1 << 20).count() == 60;
    wait_until("the large ones", all).await;
}

/// Opens a stream from member 1 that answers pings, and sends none, like an HTTP/2 proxy. The task ends with its connection.
async fn open_plain_stream(to: &Node) -> (h2::SendStream<Bytes>, Arc<ByteCounters>, JoinHandle<()>) {
    let address = Address::parse(&to.url).expect("a URL");
    let conn = PeerConn::dial(&address, None, TIMEOUT, TIMEOUT).await.expect("the server listens");
    let counters = Arc::clone(conn.counters());
    let (mut requests, connection) = h2::client::handshake(conn).await.expect("HTTP/2");
    let connection = tokio::spawn(async { drop(connection.await) });
    let mut request = Request::new(());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = format!("{}/kvorum/stream/vital", to.url).parse().expect("a URL");
    *request.headers_mut() = peer_headers::build(&config(1), MemberId(2));
    let (answer, body) = requests.send_request(request, false).expect("open");
    assert_eq!(answer.await.expect("a response").status(), 200);
    (body, counters, connection)
}

fn encode_frame(payload: &'static [u8]) -> Bytes {
    let mut encoder = crate::frame::FrameEncoder::default();
    encoder.push(Bytes::from_static(payload));
    encoder.chunks().next().expect("one")
}

#[tokio::test]
async fn idle_stream_that_answers_pings_stays_open() {
    const PING_BYTES: u64 = 17;
    let b = Node::start(config(2)).await;
    let (mut body, counters, _connection) = open_plain_stream(&b).await;
    let enough = counters.bytes_read() + 3 * PING_BYTES;
    wait_until("three pings", || counters.bytes_read() >= enough).await;
    body.send_data(encode_frame(b"late"), false).expect("open");
    wait_until("the frame", || b.recorder.frame_count(1) == 1).await;
}

#[tokio::test]
async fn corrupt_frame_closes_stream_undelivered() {
    let b = Node::start(config(2)).await;
    let (mut body, _, connection) = open_plain_stream(&b).await;
    let good = encode_frame(b"good");
    let mut bad = good.to_vec();
    bad[9] ^= 1;
    body.send_data(good, false).expect("open");
    body.send_data(bad.into(), false).expect("open");
    wait_until("the connection is closed", || connection.is_finished()).await;
    assert_eq!(b.recorder.take_frames(1), ["good"]);
}

#[tokio::test]
async fn snapshot_file_is_fetched_from_any_offset() {
    let (a, b) = connected_pair().await;
    let file: Bytes = (0..3_500_000_u32).map(|at| (at % 251) as u8).collect::<Vec<u8>>().into();
    *b.recorder.file.lock() = file.clone();
    let get = |path: &'static str| a.transport.get(MemberId(2), path);
    let manifest = get("/kvorum/snapshot/5-1").await.expect("exists").read_to_end(100).await.expect("short");
    assert_eq!(&manifest[..], b"manifest");
    for offset in [0_usize, 1, 1 << 20, 3_499_999, 3_500_000] {
        let path = format!("/kvorum/snapshot/5-1/a/b?offset={offset}");
        let mut response = a.transport.get(MemberId(2), &path).await.expect("exists");
        let mut fetched = Vec::new();
        while let Some(chunk) = response.next_chunk().await.expect("intact") {
            fetched.extend_from_slice(&chunk);
        }
        assert!(fetched == file[offset..], "from {offset}");
    }
    let fingerprint =
        get("/kvorum/fingerprint?index=7").await.expect("known").read_to_end(100).await.expect("short");
    assert_eq!(&fingerprint[..], b"18446744073709551615\n");
    for path in ["/kvorum/fingerprint?index=8", "/kvorum/snapshot/6-1", "/kvorum/snapshot/5-1/c", "/kvorum/x"]
    {
        let refused = get(path).await.map(drop).expect_err(path);
        assert!(matches!(refused, FetchError::Refused { status: 404, .. }), "{path}: {refused}");
    }
    let unknown = a.transport.get(MemberId(9), "/version").await.map(drop).expect_err("unknown");
    assert_eq!(unknown.to_string(), "member 9 is not a peer");
}

#[tokio::test]
async fn unauthenticated_requests_get_etcd_responses() {
    let node = Node::start(config(1)).await;
    let get = async |path: &str| {
        let answer = get_url(&node.url, path, None, TIMEOUT).await.expect("a response");
        let cluster = answer.cluster.map_or("-".to_owned(), |cluster| cluster.to_string());
        format!("{} {cluster} {}", answer.status, String::from_utf8_lossy(&answer.body))
    };
    assert_eq!(get("/version").await, r#"200 - {"etcdserver":"3.5.0"}"#);
    let members = r#"[{"id":7383792418829112008,"peerURLs":["http://7383792418829112008:2380"],"name":"default","clientURLs":["http://c:2379"]},{"id":2,"peerURLs":["http://2:2380"],"isLearner":true}]"#;
    assert_eq!(get("/members").await, format!("200 abc {members}\n"));
    assert_eq!(get("/nothing").await, "404 - 404 page not found\n");
    assert_eq!(get("/raft").await, "405 - Method Not Allowed\n");
    assert_eq!(get("/raft/stream/message/1").await, "412 abc incompatible version\n");
    assert!(get("/kvorum/snapshot/5-1").await.starts_with("412 abc request version incompatible"));
    let list = get_members(&node.url, None, TIMEOUT).await.expect("a response");
    assert_eq!((list.cluster, list.members), (Some(ClusterId(0xabc)), node.recorder.members()));
    assert!(get_url("http://127.0.0.1:1", "/version", None, TIMEOUT).await.is_err());
}

#[tokio::test]
async fn plain_http2_get_is_answered() {
    let node = Node::start(config(1)).await;
    let socket =
        TcpStream::connect(node.url.trim_start_matches("http://")).await.expect("the server listens");
    let (mut requests, connection) = h2::client::handshake(socket).await.expect("HTTP/2");
    tokio::spawn(connection);
    let request = Request::get(format!("{}/members", node.url)).body(()).expect("a request");
    let answer = requests.send_request(request, true).expect("open").0.await.expect("a response");
    assert_eq!(
        (answer.status().as_u16(), &answer.headers()["x-etcd-cluster-id"]),
        (200, &"abc".parse().expect("text"))
    );
    let body = answer.into_body().data().await.expect("a body").expect("intact");
    assert!(body.starts_with(b"[{\"id\":"));
}

/// A proxy between members that forwards bytes until it is frozen. Then its connections stay open and transfer nothing.
async fn freezable_proxy(to: String) -> (String, Arc<AtomicBool>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let frozen = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&frozen);
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(to.trim_start_matches("http://")).await.expect("the server listens");
            for (from, to) in [(near.into_split(), far.into_split())]
                .into_iter()
                .flat_map(|(near, far)| [(near.0, far.1), (far.0, near.1)])
            {
                tokio::spawn(copy_until_frozen(from, to, Arc::clone(&flag)));
            }
        }
    });
    (url, frozen)
}

async fn copy_until_frozen(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, frozen: Arc<AtomicBool>) {
    let mut bytes = vec![0; 65_536];
    while let Ok(length @ 1..) = from.read(&mut bytes).await {
        if frozen.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        if to.write_all(&bytes[..length]).await.is_err() {
            return;
        }
    }
}

#[tokio::test]
async fn silent_peer_times_out_and_reconnects() {
    let (a, b) = (Node::start(config(1)).await, Node::start(config(2)).await);
    let (url, frozen) = freezable_proxy(b.url.clone()).await;
    a.set_peers(&[(2, &url)]);
    a.wait_connected(2).await;
    a.recorder.unreachable.lock().clear();
    frozen.store(true, Ordering::Relaxed);
    wait_until("it is given up", || !a.is_connected(2)).await;
    assert!(a.recorder.unreachable.lock().contains(&MemberId(2)));
    frozen.store(false, Ordering::Relaxed);
    b.recorder.take_frames(1);
    wait_until("frames arrive", || {
        a.send(2, Channel::Vital, "hello");
        b.recorder.frame_count(1) > 0
    })
    .await;
    assert!(a.transport.peers()[0].losses > 0);
}

#[tokio::test]
async fn receiver_closes_streams_whose_frames_a_relay_holds_back() {
    let (a, b) = (Node::start(config(1)).await, Node::start(config(2)).await);
    let relay = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    a.set_peers(&[(2, &format!("http://{}", relay.local_addr().expect("bound")))]);
    let (frozen, mut responses) = (Arc::new(AtomicBool::new(false)), Vec::new());
    let forward = async {
        while let Ok((near, _)) = relay.accept().await {
            let far =
                TcpStream::connect(b.url.trim_start_matches("http://")).await.expect("the server listens");
            let (near, far) = (near.into_split(), far.into_split());
            tokio::spawn(copy_until_frozen(near.0, far.1, Arc::clone(&frozen)));
            responses.push(tokio::spawn(copy_until_frozen(far.0, near.1, Arc::default())));
        }
    };
    let are_open = || [Channel::Vital, Channel::Bulk].into_iter().all(|channel| a.send(2, channel, "early"));
    tokio::select! {
        () = forward => panic!("the relay has failed"),
        () = wait_until("both streams are open", are_open) => {}
    }
    frozen.store(true, Ordering::Relaxed);
    wait_until("the receiver closes both", || responses.iter().all(JoinHandle::is_finished)).await;
}

/// A TCP proxy before a link, which takes `CHUNK_BYTES` in each `pause`. It reads again only when its buffer is empty, so its window
/// stays closed meanwhile. Its own connection takes `setup_time`.
async fn slow_proxy(to: String, setup_time: Duration, pause: Duration) -> String {
    const CHUNK_BYTES: usize = 4096;
    const BUFFER_BYTES: usize = 300 << 10;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let forward = move |near: TcpStream, to: String| async move {
        // Reason to sleep: it stands for the round trips of the link.
        sleep(setup_time).await;
        let far = TcpStream::connect(to.trim_start_matches("http://")).await?;
        let ((mut near_read, mut near_write), (mut far_read, mut far_write)) =
            (near.into_split(), far.into_split());
        let link = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let mut length @ 1.. = near_read.read(&mut buffer).await? {
                while let Ok(more @ 1..) = near_read.try_read(&mut buffer[length..]) {
                    length += more;
                }
                for chunk in buffer[..length].chunks(CHUNK_BYTES) {
                    far_write.write_all(chunk).await?;
                    // Reason to sleep: it limits the rate.
                    sleep(pause).await;
                }
            }
            Ok(0)
        };
        tokio::select! {
            ended = tokio::io::copy(&mut far_read, &mut near_write) => ended,
            ended = link => ended,
        }
    };
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            tokio::spawn(forward(near, to.clone()));
        }
    });
    url
}

#[tokio::test]
async fn frame_that_takes_longer_than_the_peer_timeout_arrives_through_a_proxy() {
    let (a, b) = (Node::start(config(1)).await, Node::start(config(2)).await);
    a.set_peers(&[(2, &slow_proxy(b.url.clone(), Duration::ZERO, Duration::from_millis(50)).await)]);
    // It takes ten seconds.
    let frame = numbered_frame(1, 800 << 10);
    wait_until("the stream is open", || a.send(2, Channel::Bulk, frame.clone())).await;
    wait_until("the frame arrives", || b.recorder.frame_count(1) > 0).await;
    assert!(b.recorder.take_frames(1) == [frame]);
}

#[tokio::test]
async fn stream_opens_through_a_proxy_whose_handshake_takes_two_long_round_trips() {
    let (a, b) = (Node::start(config(1)).await, Node::start(config(2)).await);
    a.set_peers(&[(2, &slow_proxy(b.url.clone(), Duration::from_millis(1200), Duration::ZERO).await)]);
    a.wait_connected(2).await;
}

#[tokio::test]
async fn request_to_join_may_take_longer_than_other_anonymous_requests() {
    let leader = Node::start(config(1)).await;
    let (_, id, _) = JoinRequest::default().send(&leader.url, None, TIMEOUT).await.expect("an identity");
    assert_eq!(id, MemberId(9));
}

/// A server that answers one request with 40 chunks of this size, in four seconds.
async fn slow_server(chunk_bytes: usize) -> String {
    const CHUNKS: usize = 40;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await?;
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(socket.read_u8().await?);
        }
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", CHUNKS * chunk_bytes);
        socket.write_all(head.as_bytes()).await?;
        for _ in 0..CHUNKS {
            // Reason to sleep: it limits the rate.
            sleep(Duration::from_millis(100)).await;
            socket.write_all(&vec![0; chunk_bytes]).await?;
        }
        io::Result::Ok(())
    });
    url
}

#[tokio::test]
async fn response_may_outlast_the_time_limit_unless_it_trickles() {
    let time_max = Duration::from_secs(3);
    let (slow, trickling) = (slow_server(6400).await, slow_server(1).await);
    let (slow, trickling) =
        tokio::join!(get_url(&slow, "/", None, time_max), get_url(&trickling, "/", None, time_max));
    assert_eq!(slow.expect("the whole response").body.len(), 256_000);
    assert!(matches!(trickling, Err(FetchError::Silence(_))), "{trickling:?}");
}

#[tokio::test]
async fn time_limits_grow_by_the_round_trips_of_connected_peers_only() {
    let (a, b) = connected_pair().await;
    let time_max = Duration::from_secs(1);
    wait_until("a round trip counts", || a.transport.with_round_trips(time_max) > time_max).await;
    b.transport.stop();
    wait_until("it counts no more", || a.transport.with_round_trips(time_max) == time_max).await;
}

#[tokio::test]
async fn waiting_for_a_stream_ends_with_the_first_url_that_works_or_the_last_that_fails() {
    let (a, b) = (Node::start(config(1)).await, Node::start(config(2)).await);
    let foreign = Node::start(Config { cluster: ClusterId(0xdef), ..config(3) }).await;
    a.transport.set_peers(vec![
        Peer { id: MemberId(2), urls: vec![foreign.url.clone(), b.url.clone()] },
        Peer { id: MemberId(3), urls: vec![foreign.url.clone()] },
    ]);
    assert!(a.transport.wait_for_stream(MemberId(2)).await.is_some());
    // The first URL would refuse it.
    assert!(a.transport.query_peer(MemberId(2), Bytes::from_static(b"echo x")).await.is_ok());
    for peer in [3, 4] {
        assert_eq!(a.transport.wait_for_stream(MemberId(peer)).await, None);
    }
}

#[tokio::test]
async fn idle_unauthenticated_connection_is_closed() {
    let node = Node::start(config(1)).await;
    let mut sockets = Vec::new();
    for words in ["", "GET /vers", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
        let mut socket =
            TcpStream::connect(node.url.trim_start_matches("http://")).await.expect("the server listens");
        socket.write_all(words.as_bytes()).await.expect("open");
        sockets.push(socket);
    }
    for mut socket in sockets {
        let end = tokio::time::timeout(TIMEOUT, socket.read_to_end(&mut Vec::new())).await;
        drop(end.expect("the connection ends"));
    }
}

#[tokio::test]
async fn stop_ends_all_tasks_and_streams() {
    let (a, b) = connected_pair().await;
    a.transport.stop();
    tokio::time::timeout(TIMEOUT, a.transport.wait_stopped()).await.expect("the transport stops");
    assert!(!a.send(2, Channel::Vital, "x"));
    wait_until("the peer hears of it", || b.recorder.unreachable.lock().contains(&MemberId(1))).await;
}

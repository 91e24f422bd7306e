//! Links between members that a test can interrupt. Each member advertises a port of this proxy, which forwards bytes
//! to the member's real port, unless the link is slow, silent or cut in that direction. A link can also be long.
//!
//! The proxy finds the calling member by asking the kernel which process owns the other end of the connection. So it
//! works with every program and protocol. Connections from other processes are forwarded unless the
//! member's packets are dropped.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use socket2::{SockFilter, SockRef};
use testbed::sockets;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// Size of the buffer per direction, in addition to the kernel's buffers.
const CHUNK_BYTES: usize = 64 << 10;

/// The chunks that may be on their way in one direction of a long link.
const CHUNKS_IN_FLIGHT_MAX: usize = 256;

/// Stands for every process that is not a member.
const NON_MEMBER: usize = usize::MAX;

/// A socket filter that accepts no packet: `ret #0`.
const DROP_ALL: [SockFilter; 1] = [SockFilter::new(0x06, 0, 0, 0)];

/// The state of a link from one member to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkState {
    /// Bytes are forwarded.
    #[default]
    Open,
    /// Each chunk waits for this time before the next is read, which limits the rate.
    Slow(Duration),
    /// Bytes are held back without an error, as if a cable was unplugged.
    Silent,
    /// Connections are closed, also new ones, as by a firewall that resets them.
    Cut,
}

/// All links between members.
#[derive(Debug)]
pub struct PeerLinks {
    shared: Arc<LinkTable>,
    /// The ports that lead to each member.
    listeners: Mutex<Vec<(usize, Arc<TcpListener>)>>,
    runtime: Runtime,
}

#[derive(Debug, Default)]
struct LinkTable {
    /// State by sender and receiver.
    links: Mutex<BTreeMap<(usize, usize), watch::Sender<LinkState>>>,
    /// The time that bytes travel, by sender and receiver.
    latencies: Mutex<BTreeMap<(usize, usize), Duration>>,
    /// Process id by member.
    processes: Mutex<BTreeMap<usize, u32>>,
    /// When the last search began, and what it found: the member by the inode of a socket.
    owners: Mutex<(Option<Instant>, BTreeMap<u32, usize>)>,
    /// The bytes that other processes have sent to members.
    non_member_bytes: AtomicU64,
}

impl PeerLinks {
    /// Creates a proxy without links.
    pub(crate) fn new() -> anyhow::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("links")
            .enable_all()
            .build()
            .context("a runtime for the links")?;
        Ok(Self { shared: Arc::default(), listeners: Mutex::default(), runtime })
    }

    /// Creates the link to `member`, which listens on `port`. Returns the port to advertise.
    pub(crate) fn open_peer_link(&self, member: usize, port: u16) -> anyhow::Result<u16> {
        self.listen(member, port, LinkTable::connection_owner)
    }

    /// The same for the client port, which no member calls.
    pub(crate) fn open_client_link(&self, member: usize, port: u16) -> anyhow::Result<u16> {
        self.listen(member, port, |_, _, _| None)
    }

    fn listen(
        &self,
        member: usize,
        port: u16,
        owner: fn(&LinkTable, u16, u16) -> Option<usize>,
    ) -> anyhow::Result<u16> {
        let listener = self
            .runtime
            .block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
            .context("a port for a link")?;
        let advertised = listener.local_addr().context("its address")?.port();
        let (shared, listener) = (Arc::clone(&self.shared), Arc::new(listener));
        self.listeners.lock().expect("nobody panics while holding it").push((member, Arc::clone(&listener)));
        self.runtime.spawn(async move {
            while let Ok((stream, caller)) = listener.accept().await {
                // A connection can inherit the filter of its listener. Without one, this fails.
                drop(SockRef::from(&stream).detach_filter());
                let shared = Arc::clone(&shared);
                tokio::spawn(async move {
                    // The search is slow on a busy machine. If all links waited for it, members would time out, and their
                    // new connections would delay the links further.
                    let table = Arc::clone(&shared);
                    let Ok(sender) = spawn_blocking(move || owner(&table, caller.port(), advertised)).await
                    else {
                        return;
                    };
                    forward_connection(shared, stream, sender.unwrap_or(NON_MEMBER), member, port).await;
                });
            }
        });
        Ok(advertised)
    }

    /// Registers `pid` as the process of `member`.
    pub(crate) fn register_pid(&self, member: usize, pid: u32) {
        self.shared.processes.lock().expect("nobody panics while holding it").insert(member, pid);
    }

    /// Sets the state of the link from `sender` to `receiver`, also for existing connections.
    pub fn set_link_state(&self, sender: usize, receiver: usize, link: LinkState) {
        self.shared.with_link(sender, receiver, |line| line.send_replace(link));
    }

    /// Sets the state of the link in both directions.
    pub fn set_both_directions(&self, one: usize, other: usize, link: LinkState) {
        self.set_link_state(one, other, link);
        self.set_link_state(other, one, link);
    }

    /// Sets the state of all links between two groups, in both directions.
    pub fn partition(&self, one: &[usize], other: &[usize], link: LinkState) {
        for left in one {
            for right in other {
                self.set_both_directions(*left, *right, link);
            }
        }
    }

    /// Sets the round trip time between two groups, for connections that are opened from now on. It applies in addition to
    /// the state of a link, and [`Self::heal`] keeps it.
    pub fn set_round_trip(&self, one: &[usize], other: &[usize], round_trip: Duration) {
        let mut latencies = self.shared.latencies.lock().expect("nobody panics while holding it");
        for (left, right) in one.iter().flat_map(|left| other.iter().map(move |right| (*left, *right))) {
            latencies.extend([((left, right), round_trip / 2), ((right, left), round_trip / 2)]);
        }
    }

    /// Makes a member unreachable for everybody who uses a link, as if its machine was off: the kernel drops the packets
    /// of new connections, and open ones are silent. Some kernels let only root attach a filter to a TCP socket.
    pub fn drop_packets(&self, member: usize) -> anyhow::Result<()> {
        self.set_both_directions(member, NON_MEMBER, LinkState::Silent);
        for (number, listener) in self.listeners.lock().expect("nobody panics while holding it").iter() {
            self.set_both_directions(member, *number, LinkState::Silent);
            if *number == member {
                SockRef::from(&**listener).attach_filter(&DROP_ALL).context("attach a socket filter")?;
            }
        }
        Ok(())
    }

    /// The number of bytes that processes other than members have sent through the links.
    pub fn non_member_bytes(&self) -> u64 {
        self.shared.non_member_bytes.load(Ordering::Relaxed)
    }

    /// Opens all links.
    pub fn heal(&self) {
        for (_, listener) in self.listeners.lock().expect("nobody panics while holding it").iter() {
            // It fails if there is no filter.
            drop(SockRef::from(&**listener).detach_filter());
        }
        for line in self.shared.links.lock().expect("nobody panics while holding it").values() {
            line.send_replace(LinkState::Open);
        }
    }
}

impl LinkTable {
    fn with_link<T>(
        &self,
        sender: usize,
        receiver: usize,
        action: impl Fn(&watch::Sender<LinkState>) -> T,
    ) -> T {
        let mut lines = self.links.lock().expect("nobody panics while holding it");
        action(lines.entry((sender, receiver)).or_insert_with(|| watch::Sender::new(LinkState::Open)))
    }

    fn watch_link_state(&self, sender: usize, receiver: usize) -> watch::Receiver<LinkState> {
        self.with_link(sender, receiver, watch::Sender::subscribe)
    }

    /// The member whose process owns the local end of a connection, given both ports on loopback.
    fn connection_owner(&self, local: u16, remote: u16) -> Option<usize> {
        // A socket that its process has closed has the inode 0.
        let inode = sockets::socket_inode(local, remote).ok().filter(|inode| *inode != 0)?;
        // One search serves all connections that wait for it, also those that it does not find, because their member has
        // given up meanwhile. After a cut, a search for each would starve the links.
        let arrived = Some(Instant::now());
        let (searched, owners) = &mut *self.owners.lock().expect("nobody panics while holding it");
        if *searched <= arrived && !owners.contains_key(&inode) {
            *searched = Some(Instant::now());
            let processes = self.processes.lock().expect("nobody panics while holding it").clone();
            let of_member = |(member, pid)| sockets::open_sockets(pid).map(move |inode| (inode, member));
            *owners = processes.into_iter().flat_map(of_member).collect();
        }
        owners.get(&inode).copied()
    }
}

async fn forward_connection(
    shared: Arc<LinkTable>,
    stream: TcpStream,
    sender: usize,
    member: usize,
    port: u16,
) {
    let there = shared.watch_link_state(sender, member);
    let back = shared.watch_link_state(member, sender);
    if *there.borrow() == LinkState::Cut || *back.borrow() == LinkState::Cut {
        return;
    }
    let Ok(onward) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await else { return };
    // Disables Nagle's algorithm, so that small messages are not delayed. An error only costs time.
    let _ = (stream.set_nodelay(true), onward.set_nodelay(true));
    let (from_caller, to_caller) = stream.into_split();
    let (from_member, to_member) = onward.into_split();
    let latency =
        shared.latencies.lock().expect("nobody panics while holding it").get(&(sender, member)).copied();
    let (from_caller, from_member) = (delay_bytes(from_caller, latency), delay_bytes(from_member, latency));
    tokio::select! {
        () = copy_bytes(from_caller, to_member, there, (sender == NON_MEMBER).then_some(&shared.non_member_bytes)) => {}
        () = copy_bytes(from_member, to_caller, back, None) => {}
    }
}

/// Yields each byte `latency` after it has arrived. It keeps reading meanwhile, so it does not limit the rate.
fn delay_bytes(mut from: OwnedReadHalf, latency: Option<Duration>) -> Box<dyn AsyncRead + Send + Unpin> {
    let Some(latency) = latency else { return Box::new(from) };
    let (sender, mut in_flight) = mpsc::channel(CHUNKS_IN_FLIGHT_MAX);
    let (mut to, delayed) = tokio::io::duplex(CHUNK_BYTES);
    tokio::spawn(async move {
        let mut chunk = vec![0; CHUNK_BYTES];
        // The last chunk is empty, so that the end is delayed too.
        loop {
            let length = from.read(&mut chunk).await.unwrap_or(0);
            let sent = sender.send((Instant::now() + latency, chunk[..length].to_vec())).await;
            if sent.is_err() || length == 0 {
                return;
            }
        }
    });
    tokio::spawn(async move {
        while let Some((due, chunk)) = in_flight.recv().await {
            // Reason to sleep: this simulates the distance.
            tokio::time::sleep_until(due).await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
    });
    Box::new(delayed)
}

/// Forwards bytes in one direction until either end closes or the link is cut.
async fn copy_bytes(
    mut from: impl AsyncRead + Unpin,
    mut to: OwnedWriteHalf,
    mut line: watch::Receiver<LinkState>,
    count: Option<&AtomicU64>,
) {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut changes = line.clone();
    loop {
        let read = tokio::select! {
            read = from.read(&mut chunk) => read,
            _ = changes.wait_for(|link| *link == LinkState::Cut) => return,
        };
        let Some(bytes) = read.ok().and_then(|length| chunk.get(..length)) else { return };
        if bytes.is_empty() || !wait_link_open(&mut line).await || to.write_all(bytes).await.is_err() {
            return;
        }
        if let Some(count) = count {
            count.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
    }
}

/// Waits until bytes may be forwarded; returns `false` if the link is cut.
async fn wait_link_open(line: &mut watch::Receiver<LinkState>) -> bool {
    loop {
        let link = *line.borrow_and_update();
        match link {
            LinkState::Open => return true,
            LinkState::Cut => return false,
            LinkState::Slow(delay) => {
                // Reason to sleep: this simulates the slow link.
                tokio::time::sleep(delay).await;
                return true;
            }
            LinkState::Silent => {
                if line.changed().await.is_err() {
                    return false;
                }
            }
        }
    }
}

//! Runs the clients of a mix on their sockets, step by step, and reports how the member pushes back.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::ensure;
use bytes::{Buf as _, Bytes, BytesMut};
use parking_lot::Mutex;
use tests::until;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::TcpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use super::TIMEOUT;
use super::client::{Client, GroupState};
use super::member::LimitedMember;
use super::mix::{EVENTS_PER_STEP, Group, Kind, Mix};
use super::request::Request;

const CONCURRENT_HANDSHAKES_MAX: usize = 128;
/// While bytes move, a wait may take this many times its timeout.
const TIMEOUTS_MAX: u32 = 10;

struct Connection {
    client: Arc<Mutex<Client>>,
    task: JoinHandle<()>,
}

pub(super) struct Crowd<'a> {
    member: &'a LimitedMember,
    mix: &'a Mix,
    /// Whether the test's own write got no answer. Further steps would only wait for the same timeout.
    pub(super) is_blocked: bool,
    groups: Vec<(Arc<GroupState>, Vec<Connection>)>,
    /// Tells the connections that their clients have queued requests.
    wake: watch::Sender<()>,
    handshakes: Arc<Semaphore>,
    /// Rises with each read and write of a socket.
    activity: Arc<AtomicUsize>,
    /// Dropping it closes all connections.
    runtime: Runtime,
}

impl<'a> Crowd<'a> {
    pub(super) fn new(member: &'a LimitedMember, mix: &'a Mix) -> anyhow::Result<Self> {
        let mut groups = Vec::new();
        for &group in &mix.groups {
            let (request, events) =
                (Request::new(&group, member.lease)?, Arc::clone(member.events(group.api)));
            groups.push((
                Arc::new(GroupState { group, request, events, push_backs: Mutex::default() }),
                Vec::new(),
            ));
        }
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_io().build()?;
        let (wake, handshakes) =
            (watch::Sender::new(()), Arc::new(Semaphore::new(CONCURRENT_HANDSHAKES_MAX)));
        Ok(Self {
            member,
            mix,
            is_blocked: false,
            groups,
            wake,
            handshakes,
            activity: Arc::default(),
            runtime,
        })
    }

    /// Adds clients, lets all send their requests, and writes events. Prints a line, and returns whether all were served.
    pub(super) fn run_step(&mut self, step: usize, timeout: Duration) -> anyhow::Result<bool> {
        let began = Instant::now();
        for index in 0..self.groups.len() {
            let (state, connections) = &self.groups[index];
            let numbers = connections.len()..state.group.connections(step);
            let added: Vec<_> = numbers.map(|number| self.connect(state, number)).collect();
            self.groups[index].1.extend(added);
        }
        self.wait_for_none(timeout, Client::is_waiting);
        self.member.set_quorum(false)?;
        self.clients().for_each(|client| client.lock().on_step());
        self.wake.send_replace(());
        if self.mix.loses_quorum {
            // Reason to sleep: this is the outage, in which writes pile up. It ends before an election.
            thread::sleep(Duration::from_millis(10) * step.pow(2) as u32);
        }
        self.member.set_quorum(true)?;
        let sent = Instant::now();
        let written = self.member.write_events(EVENTS_PER_STEP, self.mix.event_bytes);
        self.is_blocked = written.is_err() && sent.elapsed() >= TIMEOUT;
        let mut push_backs = Vec::from_iter(written.err().map(|error| format!("writing events: {error}")));
        self.wait_for_none(timeout, Client::is_waiting);
        if !self.wait(timeout, || self.missing_lock_keys()) {
            push_backs.push("Lock: calls wait for their keys".to_owned());
        }
        // Partial requests get no answer, and the memory is sampled only every 100 ms.
        self.wait(Duration::from_millis(100), || 1);
        let mut calls = 0;
        for (state, connections) in &self.groups {
            let group = state.group;
            calls += connections.len() * group.calls;
            push_backs.extend(
                state.push_backs.lock().take().map(|(count, text)| format!("{group}: {count} x {text}")),
            );
            let waiting =
                connections.iter().filter(|connection| connection.client.lock().is_waiting()).count();
            push_backs.extend((waiting > 0).then(|| format!("{group}: {waiting} connections wait")));
        }
        let result = match self.member.check_alive() {
            Ok(()) if push_backs.is_empty() => "served",
            Ok(()) => &push_backs.join("; "),
            Err(_) => "the member is dead",
        };
        let size = format!("{:5} connections, {calls:6} calls", self.clients().count());
        let (peak, seconds) = (self.member.peak_bytes() >> 20, began.elapsed().as_secs_f32());
        eprintln!("  step {step}: {size}, peak {peak:3} MiB, {seconds:.1} s: {result}");
        Ok(push_backs.is_empty())
    }

    /// The watchers that read leave last, because the others may have delayed their events.
    pub(super) fn check_events_and_leave(mut self) -> anyhow::Result<()> {
        let leaves = |group: Group| !group.is_watcher() || group.stalls;
        let others = self.groups.extract_if(.., |(state, _)| leaves(state.group));
        others.flat_map(|(_, connections)| connections).for_each(|connection| connection.task.abort());
        self.wait_for_none(TIMEOUT, Client::lacks_events);
        for (state, connections) in &self.groups {
            let count =
                connections.iter().filter(|connection| connection.client.lock().lacks_events()).count();
            ensure!(count == 0, "{}: {count} connections have not got all events", state.group);
        }
        Ok(())
    }

    fn clients(&self) -> impl DoubleEndedIterator<Item = &Mutex<Client>> {
        self.groups.iter().flat_map(|(_, connections)| connections).map(|connection| &*connection.client)
    }

    /// A waiter gets no answer, so only its key shows that the member has accepted it.
    fn missing_lock_keys(&self) -> usize {
        let groups = self.groups.iter().filter(|(state, _)| state.group.kind == Kind::Lock);
        let connections = groups.flat_map(|(_, connections)| connections);
        match connections.map(|connection| connection.client.lock().open_call_count()).sum::<usize>() {
            0 => 0,
            calls => calls.saturating_sub(self.member.count_lock_waiters().unwrap_or(0)),
        }
    }

    fn wait_for_none(&self, timeout: Duration, condition: fn(&Client) -> bool) {
        self.wait(timeout, || self.clients().rev().any(|client| condition(&client.lock())).into());
    }

    /// Waits until `remaining` is 0, or nothing has happened for `timeout`. Returns whether it is 0.
    fn wait(&self, timeout: Duration, remaining: impl Fn() -> usize) -> bool {
        let (mut last, mut since) = ((0, 0), Instant::now());
        until(TIMEOUTS_MAX * timeout, || {
            let now = (remaining(), self.activity.load(Relaxed));
            if now != last {
                (last, since) = (now, Instant::now());
            }
            (now.0 == 0 || since.elapsed() > timeout || self.member.check_alive().is_err()).then_some(())
        });
        last.0 == 0
    }

    fn connect(&self, state: &Arc<GroupState>, number: usize) -> Connection {
        let client = Arc::new(Mutex::new(Client::new(Arc::clone(state), number.is_multiple_of(2))));
        let (address, tls) = self.member.endpoint(state.group.is_http2);
        let (source, stalls) = ([127, 0, 0, 2 + (number % self.mix.addresses) as u8], state.group.stalls);
        let (handshakes, activity) = (Arc::clone(&self.handshakes), Arc::clone(&self.activity));
        let (shared, wake) = (Arc::clone(&client), self.wake.subscribe());
        let task = self.runtime.spawn(async move {
            let run = async {
                let permit = handshakes.acquire().await?;
                let socket = TcpSocket::new_v4()?;
                // Without this, the closed sockets of earlier seeds would use up the ports.
                socket2::SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
                socket.set_nodelay(true)?;
                if stalls {
                    socket.set_recv_buffer_size(16 << 10)?;
                }
                socket.bind((source, 0).into())?;
                let socket = socket.connect(address).await?;
                let socket: Box<dyn Socket> = match tls {
                    Some(tls) => Box::new(tls.connect("127.0.0.1", socket).await?),
                    None => Box::new(socket),
                };
                drop(permit);
                exchange(socket, &shared, wake, &activity).await
            };
            if let Err(error) = run.await {
                shared.lock().on_closed(&error);
            }
        });
        Connection { client, task }
    }
}

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// Moves bytes between a client and its socket, until that fails.
async fn exchange(
    socket: Box<dyn Socket>,
    client: &Mutex<Client>,
    mut wake: watch::Receiver<()>,
    activity: &AtomicUsize,
) -> anyhow::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(socket);
    let (mut input, mut output) = (BytesMut::new(), Bytes::new());
    client.lock().on_connected();
    loop {
        activity.fetch_add(1, Relaxed);
        if output.is_empty() {
            output = client.lock().codec.take_output();
        }
        input.reserve(32 << 10);
        let reads_socket = client.lock().reads_socket;
        let write = poll_fn(|context| -> Poll<io::Result<usize>> {
            if output.is_empty() {
                // TLS may still hold bytes.
                let _ = Pin::new(&mut writer).poll_flush(context)?;
                return Poll::Pending;
            }
            Pin::new(&mut writer).poll_write(context, &output)
        });
        tokio::select! {
            // A refusal says more than the failed write that follows it.
            biased;
            count = reader.read_buf(&mut input), if reads_socket => {
                ensure!(count? > 0, "the connection was closed");
                client.lock().on_input(&mut input)?;
            }
            count = write => output.advance(count?),
            result = wake.changed() => result?,
        }
    }
}

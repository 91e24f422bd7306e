//! A connection with streams, which runs as a task, and waiting for the messages of such tasks.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::{Buf as _, BytesMut};
use hdrhistogram::Histogram;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::wire::WireError;
use crate::wire::duplex::{StreamCodec, StreamEvent, StreamNumber};

const READ_BYTES: usize = 256 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a scenario checks the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Delays are recorded from one microsecond to two minutes, with three digits.
const DELAY_NS_MAX: u64 = 120_000_000_000;

/// The combined progress of all tasks in a scenario.
pub(super) struct ScenarioProgress {
    /// Watches that the server has created.
    pub(super) created: Cell<u64>,
    /// Received events.
    pub(super) events: Cell<u64>,
    /// Messages that contained the events.
    pub(super) messages: Cell<u64>,
    /// The time from the timestamp in a value until its event arrived, in nanoseconds.
    pub(super) delay_ns: RefCell<Histogram<u64>>,
    /// Whether delays are recorded.
    pub(super) records_delays: Cell<bool>,
    error: RefCell<Option<String>>,
}

impl ScenarioProgress {
    /// Creates an empty progress.
    pub(super) fn new() -> Rc<Self> {
        let delay_ns = Histogram::new_with_bounds(1000, DELAY_NS_MAX, 3)
            .expect("the bounds and the digits are in range");
        Rc::new(Self {
            created: Cell::new(0),
            events: Cell::new(0),
            messages: Cell::new(0),
            delay_ns: RefCell::new(delay_ns),
            records_delays: Cell::new(false),
            error: RefCell::new(None),
        })
    }

    /// Waits until `done` returns true. Fails if a connection breaks, or after the time `max`.
    pub(super) async fn wait_until(
        &self,
        what: &str,
        max: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> Result<()> {
        let begin = Instant::now();
        while !done(self) {
            self.check_connections()?;
            if begin.elapsed() > max {
                let (created, received) = (self.created.get(), self.events.get());
                bail!("{what}: missing after {} s; {created} watches, {received} events", max.as_secs());
            }
            sleep(POLL_INTERVAL).await;
        }
        self.check_connections()
    }

    /// Waits until `count` events have arrived, and checks that there are not more.
    pub(super) async fn wait_for_events(&self, count: u64, max: Duration) -> Result<()> {
        self.wait_until(&format!("{count} events"), max, |progress| progress.events.get() >= count).await?;
        ensure!(self.events.get() == count, "{} events, expected {count}", self.events.get());
        Ok(())
    }

    /// Returns an error if one of the connections is broken.
    fn check_connections(&self) -> Result<()> {
        self.error.borrow().as_ref().map_or(Ok(()), |text| Err(anyhow!("{text}")))
    }

    /// Adds the events of one message.
    pub(super) fn record_event_message(&self, events: u64) {
        self.events.set(self.events.get() + events);
        self.messages.set(self.messages.get() + 1);
    }
}

/// Handles the messages of a connection.
pub(super) trait MessageHandler {
    /// Processes one message.
    fn on_message(&mut self, stream: StreamNumber, message: &[u8]) -> Result<(), WireError>;

    /// Sends the requests that are due after the messages received so far.
    fn send_requests(&mut self, codec: &mut StreamCodec);
}

/// A connection after the server's settings have arrived.
pub(super) struct StreamConnection {
    socket: TcpStream,
    /// Opens streams and sends their first messages.
    pub(super) codec: StreamCodec,
    input: BytesMut,
}

impl StreamConnection {
    /// Connects, and checks that the server allows this number of `streams`.
    pub(super) async fn connect(authority: &str, streams: usize) -> Result<Self> {
        let socket = TcpStream::connect(authority).await.context("cannot connect")?;
        socket.set_nodelay(true)?;
        let mut connection = Self { socket, codec: StreamCodec::new(authority), input: BytesMut::new() };
        timeout(CONNECT_TIMEOUT, connection.wait_for_settings())
            .await
            .context("no server settings in ten seconds")??;
        let allowed = connection.codec.streams_max().unwrap_or(usize::MAX);
        ensure!(streams <= allowed, "the server allows {allowed} streams, not {streams}");
        Ok(connection)
    }

    async fn wait_for_settings(&mut self) -> Result<()> {
        while self.codec.streams_max().is_none() {
            self.flush_and_read(&mut |_| Ok(())).await.map_err(|WireError(text)| anyhow!(text))?;
        }
        Ok(())
    }

    /// Handles messages until the connection breaks or the task is dropped.
    pub(super) fn spawn<T: MessageHandler + 'static>(
        mut self,
        mut handler: T,
        progress: &Rc<ScenarioProgress>,
        tasks: &mut JoinSet<()>,
    ) {
        let progress = Rc::clone(progress);
        tasks.spawn_local(async move {
            loop {
                handler.send_requests(&mut self.codec);
                let mut listen = |received: StreamEvent<'_>| match received {
                    StreamEvent::Message(stream, message) => handler.on_message(stream, message),
                    StreamEvent::Ended(stream, failure) => {
                        let text = failure.unwrap_or_else(|| "without failure".into());
                        Err(WireError(format!("stream {stream} ended: {text}")))
                    }
                };
                if let Err(WireError(text)) = self.flush_and_read(&mut listen).await {
                    *progress.error.borrow_mut() = Some(text);
                    return;
                }
            }
        });
    }

    /// Writes the pending output and reads once.
    async fn flush_and_read(
        &mut self,
        listen: &mut impl FnMut(StreamEvent<'_>) -> Result<(), WireError>,
    ) -> Result<(), WireError> {
        let broken = |error: std::io::Error| WireError(error.to_string());
        let (mut reader, mut writer) = self.socket.split();
        self.input.reserve(READ_BYTES);
        loop {
            let output = self.codec.output_buffer();
            let got = if output.has_remaining() {
                tokio::select! {
                    biased;
                    wrote = writer.write_buf(output) => {
                        wrote.map_err(broken)?;
                        continue;
                    }
                    got = reader.read_buf(&mut self.input) => got,
                }
            } else {
                reader.read_buf(&mut self.input).await
            };
            if got.map_err(broken)? == 0 {
                return Err(WireError("closed by the server".into()));
            }
            return self.codec.receive(&mut self.input, listen);
        }
    }
}

//! A connection with all the clients that share it.

use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bytes::{Buf as _, BytesMut};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use tokio::io::AsyncReadExt as _;
use tokio::io::unix::AsyncFd;
use tokio::net::TcpStream;

use super::RunState;
use super::schedule::FixedRateSchedule;
use crate::wire::{CallResult, ClientIndex, UnaryCodec, WireError};

const READ_BYTES: usize = 64 << 10;
/// How often an open loop checks whether the run has ended, even if its rate is low.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// A kernel timer. The runtime's timers have a resolution of one millisecond, which would be most of the latency.
struct HighResolutionTimer(AsyncFd<OwnedFd>);

impl HighResolutionTimer {
    fn new() -> Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let fd = rustix::time::timerfd_create(TimerfdClockId::Monotonic, flags).context("no kernel timer")?;
        #[expect(
            deprecated,
            reason = "unsound only for types that may give up their descriptor, which OwnedFd does not"
        )]
        let fd = AsyncFd::new(fd).context("no kernel timer")?;
        Ok(Self(fd))
    }

    fn arm(&self, after: Duration) -> Result<(), WireError> {
        // Zero would disarm it.
        let ns = after.as_nanos().max(1);
        let it_value = Timespec { tv_sec: (ns / 1_000_000_000) as i64, tv_nsec: (ns % 1_000_000_000) as _ };
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        rustix::time::timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &once)
            .map(drop)
            .map_err(|error| WireError(format!("the kernel timer failed: {error}")))
    }

    async fn wait_fired(&self) {
        if let Ok(mut guard) = self.0.readable().await {
            guard.clear_ready();
        }
    }
}

/// A connection under load.
pub(super) struct Connection<W> {
    run: Rc<RunState>,
    codec: W,
    first_client: usize,
    /// The start of each slot's call for its latency.
    started: Vec<Instant>,
    /// Slots without a running call.
    idle: Vec<ClientIndex>,
    schedule: Option<(FixedRateSchedule, HighResolutionTimer)>,
    message: Vec<u8>,
    finished: Vec<CallResult>,
    exhausted: bool,
}

impl<W: UnaryCodec> Connection<W> {
    /// A connection for the client `first_client` and the next `slots - 1`.
    pub(super) fn new(
        run: Rc<RunState>,
        codec: W,
        first_client: usize,
        slots: usize,
        schedule: Option<FixedRateSchedule>,
    ) -> Result<Self> {
        let schedule = match schedule {
            Some(schedule) => Some((schedule, HighResolutionTimer::new()?)),
            None => None,
        };
        Ok(Self {
            run,
            codec,
            first_client,
            started: vec![Instant::now(); slots],
            idle: (0..slots).collect(),
            schedule,
            message: Vec::new(),
            finished: Vec::new(),
            exhausted: false,
        })
    }

    /// Runs until the end. If the connection breaks, its running calls fail.
    pub(super) async fn drive(mut self, mut socket: TcpStream) {
        if let Err(WireError(text)) = self.run_calls(&mut socket).await {
            let lost = self.calls_in_flight();
            self.run.in_flight.set(self.run.in_flight.get() - lost);
            self.run.tally.borrow_mut().add_failure(&format!("connection lost: {text}"), lost.max(1));
        }
    }

    fn calls_in_flight(&self) -> u64 {
        (self.started.len() - self.idle.len()) as u64
    }

    async fn run_calls(&mut self, socket: &mut TcpStream) -> Result<(), WireError> {
        let (mut reader, writer) = socket.split();
        let mut input = BytesMut::with_capacity(READ_BYTES);
        loop {
            let now = Instant::now();
            self.start_due_calls(now)?;
            let output = self.codec.output_buffer();
            while !output.is_empty() {
                match writer.try_write(output) {
                    Ok(written) => output.advance(written),
                    Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                    Err(error) => return Err(WireError(error.to_string())),
                }
            }
            let blocked = !output.is_empty();
            if self.calls_in_flight() == 0 && self.is_done() {
                return Ok(());
            }
            input.reserve(READ_BYTES);
            let mut read = None;
            if let Some((_, timer)) = &self.schedule {
                self.arm_timer(now)?;
                tokio::select! {
                    biased;
                    got = reader.read_buf(&mut input) => read = Some(got),
                    _ = writer.writable(), if blocked => {}
                    () = timer.wait_fired() => {}
                }
            } else if blocked {
                tokio::select! {
                    got = reader.read_buf(&mut input) => read = Some(got),
                    _ = writer.writable() => {}
                }
            } else {
                read = Some(reader.read_buf(&mut input).await);
            }
            match read {
                None => {}
                Some(Ok(0)) => return Err(WireError("closed by the server".into())),
                Some(Ok(_)) => self.handle_responses(&mut input)?,
                Some(Err(error)) => return Err(WireError(error.to_string())),
            }
        }
    }

    /// Whether no more calls will be started.
    fn is_done(&self) -> bool {
        let caught_up = match (&self.schedule, self.run.end.get()) {
            (Some((schedule, _)), Some(end)) => schedule.due_count(end) == 0,
            _ => true,
        };
        self.exhausted || (self.run.stopped.get() && caught_up)
    }

    fn arm_timer(&self, now: Instant) -> Result<(), WireError> {
        let Some((schedule, timer)) = &self.schedule else { return Ok(()) };
        // If all clients are busy, a response comes first, and the timer only checks for the end.
        let wait = if self.idle.is_empty() {
            POLL_INTERVAL_MAX
        } else {
            schedule.next_due_time().saturating_duration_since(now)
        };
        timer.arm(wait.min(POLL_INTERVAL_MAX))
    }

    fn start_due_calls(&mut self, now: Instant) -> Result<(), WireError> {
        while let Some(&slot) = self.idle.last() {
            if self.exhausted {
                return Ok(());
            }
            let start = match &mut self.schedule {
                None if self.run.stopped.get() => return Ok(()),
                None => now,
                Some((schedule, _)) => {
                    // Calls that were due before the end are still executed and counted.
                    match schedule.take_due_operation(self.run.end.get().map_or(now, |end| end.min(now))) {
                        Some(intended) => intended,
                        None => return Ok(()),
                    }
                }
            };
            let remaining = self.run.remaining.get();
            let client = self.first_client + slot;
            if remaining == 0
                || self.run.workload.borrow_mut().encode_next_request(client, &mut self.message) == 0
            {
                self.exhausted = true;
                return Ok(());
            }
            self.run.remaining.set(remaining - 1);
            self.codec.start_request(slot, &self.message)?;
            self.idle.pop();
            self.started[slot] = start;
            self.run.in_flight.set(self.run.in_flight.get() + 1);
        }
        Ok(())
    }

    fn handle_responses(&mut self, input: &mut BytesMut) -> Result<(), WireError> {
        let now = Instant::now();
        let received = self.codec.receive(input, &mut self.finished);
        let mut workload = self.run.workload.borrow_mut();
        let mut stats = self.run.tally.borrow_mut();
        for CallResult { slot, failure, body_bytes } in self.finished.drain(..) {
            let start = self.started[slot];
            self.run.in_flight.set(self.run.in_flight.get() - 1);
            self.idle.push(slot);
            if let Some(text) = failure {
                stats.add_failure(&text, 1);
                continue;
            }
            match workload.check_response(
                self.first_client + slot,
                self.codec.response_body(slot),
                body_bytes,
            ) {
                Ok(operations) => {
                    // A closed loop counts calls that end within the measured time, an open loop those that were due
                    // within it, so that calls delayed beyond the end by a pause are included.
                    let measured = match &self.schedule {
                        None => self.run.measuring.get(),
                        Some(_) => {
                            self.run.begin.get().is_some_and(|begin| start >= begin)
                                && self.run.end.get().is_none_or(|end| start < end)
                        }
                    };
                    stats.add_success(now - start, operations, measured);
                }
                Err(text) => stats.add_failure(text, 1),
            }
        }
        received
    }
}

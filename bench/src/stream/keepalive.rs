//! Leases are kept alive over a few streams, as fast as responses arrive: with many keep-alives in flight, as
//! clientv3 sends them every half second, or with one at a time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::connection::{MessageHandler, Progress, StreamConnection};
use super::meter::CpuMeter;
use super::{Figure, Goal, Target, many};
use crate::wire::duplex::{StreamCodec, StreamNumber};
use crate::wire::{WireError, protobuf as pb};

pub(super) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const LEASES: u64 = 10_000;
const STREAMS: u64 = 10;
/// Number of keep-alives in flight per stream, in the scenario with many.
pub(super) const TOGETHER: u64 = 32;
/// TTL in seconds, long enough that nothing expires.
const TTL_S: u64 = 3600;
const WARM_UP: Duration = Duration::from_secs(1);
const MEASURED: Duration = Duration::from_secs(4);
const DRAIN_MAX: Duration = Duration::from_secs(10);

pub(super) fn title(in_flight: u64, scale: u64) -> String {
    format!(
        "{} leases kept alive over {STREAMS} streams, {in_flight} in flight per stream",
        leases(scale) * STREAMS
    )
}

/// Number of leases per stream.
fn leases(scale: u64) -> u64 {
    (LEASES / STREAMS / scale).max(TOGETHER)
}

/// Encodes a LeaseGrantRequest.
pub(super) fn grant(id: u64, ttl_s: u64, out: &mut Vec<u8>) {
    pb::put_number(out, 1, ttl_s);
    pb::put_number(out, 2, id);
}

/// The client of one stream.
struct Keeper {
    progress: Rc<Progress>,
    stopped: Rc<Cell<bool>>,
    stream: StreamNumber,
    leases: std::ops::Range<u64>,
    next: u64,
    in_flight: u64,
    in_flight_max: u64,
    request: Vec<u8>,
}

impl MessageHandler for Keeper {
    fn on_message(&mut self, _stream: StreamNumber, message: &[u8]) -> Result<(), WireError> {
        let (id, ttl) = (pb::number(message, 2), pb::number(message, 3));
        if !self.leases.contains(&id) || ttl != TTL_S {
            return Err(WireError(format!("lease {id} was answered with a TTL of {ttl} s")));
        }
        self.in_flight -= 1;
        self.progress.add_events(1);
        Ok(())
    }

    fn send_requests(&mut self, wire: &mut StreamCodec) {
        while self.in_flight < self.in_flight_max && !self.stopped.get() {
            self.request.clear();
            pb::put_number(&mut self.request, 1, self.next);
            wire.send(self.stream, &self.request);
            self.next = if self.next + 1 == self.leases.end { self.leases.start } else { self.next + 1 };
            self.in_flight += 1;
        }
    }
}

pub(super) async fn measure(target: &Target, in_flight_max: u64, scale: u64) -> Result<Vec<Figure>> {
    let (progress, mut tasks) = (Progress::new(), JoinSet::new());
    let each = leases(scale);
    many::call(&target.authority, GRANT, each * STREAMS, |at, out| grant(at + 1, TTL_S, out)).await?;
    let stopped = Rc::new(Cell::new(false));
    for at in 0..STREAMS {
        let mut link = StreamConnection::connect(&target.authority, 1).await?;
        let stream = link.codec.open(KEEP_ALIVE);
        let leases = at * each + 1..(at + 1) * each + 1;
        let keeper = Keeper {
            progress: Rc::clone(&progress),
            stopped: Rc::clone(&stopped),
            stream,
            next: leases.start,
            leases,
            in_flight: 0,
            in_flight_max,
            request: Vec::new(),
        };
        link.spawn(keeper, &progress, &mut tasks);
    }
    sleep(WARM_UP).await;
    let before = progress.events.get();
    let meter = CpuMeter::start(target)?;
    sleep(MEASURED).await;
    let used = meter.usage()?;
    let answers = progress.events.get() - before;
    progress.check()?;
    stopped.set(true);
    // Every keep-alive must get exactly one response: after those in flight, nothing may arrive.
    let begin = std::time::Instant::now();
    let calm = |progress: &Progress| progress.last.get().max(begin).elapsed() > Duration::from_millis(200);
    progress.wait("the last responses", DRAIN_MAX, calm).await?;
    let mut figures = vec![
        Figure::new("keepalives per server CPU s", used.per_server_second(answers), Goal::Times(4.0)),
        Figure::new("keepalives/s", answers as f64 / used.seconds, Goal::More),
    ];
    figures.extend(used.figures());
    Ok(figures)
}

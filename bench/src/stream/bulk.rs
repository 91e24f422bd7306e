//! A single response of 500 MB, to measure how much memory the server uses for it.
//!
//! It uses RangeStream if the server supports it, otherwise Range, as in etcd before 3.7. The client reads as fast as
//! possible and discards the data.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::meter::CpuMeter;
use super::{Figure, Goal, Target};
use crate::load::{self, LoadPlan};
use crate::proc;
use crate::wire::http2::Http2;
use crate::wire::{UnaryCodec as _, WireError, protobuf as pb};
use crate::workload::{LoadKind, WorkloadSpec};

const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const KEYS: u64 = 125_000;
const VALUE_BYTES: usize = 4096;
const SETTLE: Duration = Duration::from_secs(2);
const ANSWER_MAX: Duration = Duration::from_mins(1);
/// How often the server's memory is read meanwhile.
const LOOK: Duration = Duration::from_millis(5);
const READ_BYTES: usize = 256 << 10;

pub(super) fn title(scale: u64) -> String {
    let keys = KEYS / scale;
    format!("one range of {keys} keys, {} MB", keys * (VALUE_BYTES as u64 + 8) / 1_000_000)
}

pub(super) async fn prepare(target: &Target, scale: u64) -> Result<()> {
    let shape = WorkloadSpec {
        kind: LoadKind::FillEach,
        keys: KEYS / scale,
        key_bytes: 8,
        value_bytes: VALUE_BYTES,
        clients: 64,
        seed: 1,
        endpoints: vec![target.authority.clone()],
    };
    let report = load::run(&LoadPlan::new(shape)).await?;
    ensure!(report.failures == 0, "the keys could not be written: {:?}", report.failure_texts);
    Ok(())
}

pub(super) async fn measure(target: &Target, scale: u64) -> Result<Vec<Figure>> {
    sleep(SETTLE).await;
    // An unknown method is rejected immediately, and does not affect the memory.
    let is_streamed = Answer::ask(target, RANGE_STREAM, b"k0000000", b"k0000001").await.is_ok();
    let method = if is_streamed { RANGE_STREAM } else { RANGE };
    proc::reset_peak(target.pid)?;
    let before = proc::memory(target.pid)?;
    let meter = CpuMeter::start(target)?;
    let answer = timeout(ANSWER_MAX, Answer::ask(target, method, b"k", b"l")).await;
    let answer = answer.context("no response in a minute")??;
    let used = meter.usage()?;
    let after = proc::memory(target.pid)?;
    let least = (KEYS / scale) as usize * (VALUE_BYTES + 8);
    ensure!(answer.bytes >= least, "the response has {} bytes, expected at least {least}", answer.bytes);
    let mib = |kib: u64| kib as f64 / 1024.0;
    let mut figures = vec![
        Figure::new(
            "peak memory growth MiB",
            mib(after.peak_kib.saturating_sub(before.rss_kib)),
            Goal::AtMost(64.0),
        ),
        Figure::new(
            "of them anonymous",
            mib(answer.anon_kib.max(after.anon_kib).saturating_sub(before.anon_kib)),
            Goal::Less,
        ),
        Figure::new("seconds", answer.seconds, Goal::Less),
        Figure::new("RangeStream (1) or Range (0)", f64::from(u8::from(is_streamed)), Goal::More),
    ];
    figures.extend(used.figures());
    Ok(figures)
}

/// A response that was read and discarded.
struct Answer {
    bytes: usize,
    seconds: f64,
    /// The highest anonymous memory of the server.
    anon_kib: u64,
}

impl Answer {
    async fn ask(target: &Target, method: &str, from: &[u8], to: &[u8]) -> Result<Self> {
        let broken = |WireError(text)| anyhow!(text);
        let mut socket = TcpStream::connect(&target.authority).await?;
        socket.set_nodelay(true)?;
        let mut wire = Http2::new(&target.authority, method, 1, 0);
        let mut request = Vec::new();
        pb::put_bytes(&mut request, 1, from);
        pb::put_bytes(&mut request, 2, to);
        wire.start(0, &request).map_err(broken)?;
        let begin = Instant::now();
        let (mut input, mut finished) = (BytesMut::new(), Vec::new());
        let mut look = interval(LOOK);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut anon_kib = 0;
        loop {
            while wire.output().has_remaining() {
                socket.write_buf(wire.output()).await?;
            }
            input.reserve(READ_BYTES);
            tokio::select! {
                _ = look.tick() => anon_kib = anon_kib.max(proc::memory(target.pid)?.anon_kib),
                got = socket.read_buf(&mut input) => {
                    ensure!(got? > 0, "closed by the server");
                    wire.receive(&mut input, &mut finished).map_err(broken)?;
                }
            }
            if let Some(call) = finished.pop() {
                if let Some(text) = call.failure {
                    bail!(text);
                }
                let seconds = begin.elapsed().as_secs_f64();
                return Ok(Self { bytes: call.body_bytes, seconds, anon_kib });
            }
        }
    }
}

//! When the gateway closes a connection at a stop.
//!
//! It sees only bytes, which may be encrypted, so it judges by their amount and direction. Recent bytes of the client may be a
//! request. A long burst in one direction is a transfer. Small events and small requests are none, however many there are.
//!
//! INVARIANT: after the stop has begun, only a transfer prolongs it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use net::Socket;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep};

/// The time that a member gets for a request.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// The longest pause within a transfer: a round trip of the most distant link that is tested, with a margin.
const TRANSFER_PAUSE: Duration = Duration::from_millis(750);
/// A transfer sends more than this at once: the first ten packets of TCP, or a part of the window of HTTP/2.
const BURST_BYTES_MIN: usize = 8 << 10;
/// A download fills its packets, which hold at least this much on a path with the smallest MTU of IPv6. Smaller pieces are events.
/// An upload needs no such limit, because the answers to small requests end their burst.
const PACKET_BYTES_MIN: usize = 1200;
/// The longest pause within a burst. The slowest link that is tested needs 24 ms for a packet.
const BURST_PAUSE: Duration = Duration::from_millis(40);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// A client's connection, which records its traffic. Its clones read and write the same socket.
#[derive(Clone)]
pub(super) struct ClientSocket(Arc<(Mutex<Box<dyn Socket>>, Traffic)>);

/// The recent traffic of one connection.
struct Traffic(Mutex<TrafficState>);

struct TrafficState {
    is_stopping: bool,
    /// Until when the answer to the client's last bytes is waited for.
    answer_until: Instant,
    transfer_until: Instant,
    /// When the member's bytes were last passed on.
    last_response: Instant,
    burst: Burst,
}

/// The latest bytes that went in one direction without a pause.
struct Burst {
    is_from_client: bool,
    bytes: usize,
    last_at: Instant,
}

impl Traffic {
    fn new() -> Self {
        let now = Instant::now();
        Self(Mutex::new(TrafficState {
            is_stopping: false,
            answer_until: now,
            transfer_until: now,
            last_response: now,
            burst: Burst { is_from_client: true, bytes: 0, last_at: now },
        }))
    }

    fn record(&self, bytes: usize, is_from_client: bool) {
        let (now, mut state) = (Instant::now(), self.0.lock());
        let burst = &mut state.burst;
        let continues = burst.is_from_client == is_from_client
            && (is_from_client || bytes >= PACKET_BYTES_MIN)
            && now - burst.last_at <= BURST_PAUSE;
        *burst =
            Burst { is_from_client, bytes: bytes + if continues { burst.bytes } else { 0 }, last_at: now };
        let is_transfer = burst.bytes >= BURST_BYTES_MIN;
        if is_transfer {
            state.transfer_until = now + TRANSFER_PAUSE;
        }
        if !is_from_client {
            state.last_response = now;
        } else if is_transfer || !state.is_stopping {
            state.answer_until = now + ANSWER_TIME;
        }
    }

    /// `is_sending` tells whether data waits in the kernel.
    async fn wait_until_quiet(&self, is_sending: impl Fn() -> bool) {
        self.0.lock().is_stopping = true;
        while self.is_busy(is_sending()) {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn is_busy(&self, is_sending: bool) -> bool {
        let (now, mut state) = (Instant::now(), self.0.lock());
        if is_sending {
            state.transfer_until = now + TRANSFER_PAUSE;
        }
        now < state.answer_until.max(state.transfer_until)
    }
}

impl ClientSocket {
    pub(super) fn new(socket: Box<dyn Socket>) -> Self {
        Self(Arc::new((Mutex::new(socket), Traffic::new())))
    }

    /// Returns when nothing comes from the member. The client's bytes do not count, because the kernel of a frozen member takes them too.
    pub(super) async fn wait_until_member_is_silent(&self) {
        let (_, traffic) = &*self.0;
        while traffic.0.lock().last_response.elapsed() < TRANSFER_PAUSE {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// To be called at the stop. Returns when no response seems to be on its way.
    pub(super) async fn wait_until_quiet(&self) {
        let (socket, traffic) = &*self.0;
        traffic.wait_until_quiet(|| socket.lock().as_tcp_stream().is_some_and(net::has_unsent_data)).await;
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let ((socket, traffic), before) = (&*self.0, buffer.filled().len());
        ready!(Pin::new(&mut *socket.lock()).poll_read(cx, buffer))?;
        traffic.record(buffer.filled().len() - before, true);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let (socket, traffic) = &*self.0;
        let written = ready!(Pin::new(&mut *socket.lock()).poll_write(cx, bytes))?;
        traffic.record(written, false);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.0.lock()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.0.lock()).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::interval;

    use super::*;

    /// The milliseconds for which a stop waits, if `before` precedes it, and `during` follows 20 times at intervals of 100 ms.
    async fn stop_millis(before: fn(&Traffic), during: fn(&Traffic)) -> u128 {
        let (traffic, began) = (Traffic::new(), Instant::now());
        before(&traffic);
        let stopping = async {
            traffic.wait_until_quiet(|| false).await;
            began.elapsed().as_millis()
        };
        let running = async {
            let mut ticks = interval(Duration::from_millis(100));
            for _ in 0..=20 {
                ticks.tick().await;
                during(&traffic);
            }
        };
        tokio::join!(biased; stopping, running).0
    }

    #[tokio::test(start_paused = true)]
    async fn busy_client_does_not_hide_a_silent_member() -> io::Result<()> {
        let (mut client, socket) = tokio::net::UnixStream::pair()?;
        let (mut socket, began) = (ClientSocket::new(Box::new(socket)), Instant::now());
        let mut ticks = interval(Duration::from_millis(100));
        for _ in 0..=10 {
            ticks.tick().await;
            socket.write_u8(0).await?;
        }
        for _ in 0..10 {
            ticks.tick().await;
            client.write_all(&[0; 10_000]).await?;
            socket.read_exact(&mut [0; 10_000]).await?;
        }
        let last_request = began.elapsed();
        socket.wait_until_member_is_silent().await;
        assert_eq!(began.elapsed(), last_request);
        socket.write_u8(0).await?;
        socket.wait_until_member_is_silent().await;
        assert_eq!(began.elapsed(), last_request + TRANSFER_PAUSE);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn stop_waits_for_requests_and_transfers_but_not_for_steady_traffic() {
        let request = |traffic: &Traffic| traffic.record(100, true);
        let event = |traffic: &Traffic| traffic.record(4000, false);
        let many_puts = |traffic: &Traffic| {
            for _ in 0..20 {
                traffic.record(2000, true);
                traffic.record(100, false);
            }
        };
        let packets = |traffic: &Traffic| (0..10).for_each(|_| traffic.record(1400, false));
        let small_events = |traffic: &Traffic| (0..100).for_each(|_| traffic.record(300, false));
        let upload_in_small_packets = |traffic: &Traffic| (0..20).for_each(|_| traffic.record(536, true));
        assert_eq!(stop_millis(|_| (), event).await, 0);
        assert_eq!(stop_millis(small_events, small_events).await, 0);
        assert_eq!(stop_millis(request, |_| ()).await, 1000);
        assert_eq!(stop_millis(request, many_puts).await, 1000);
        assert_eq!(stop_millis(request, packets).await, 2750);
        assert_eq!(stop_millis(request, upload_in_small_packets).await, 3000);
    }
}

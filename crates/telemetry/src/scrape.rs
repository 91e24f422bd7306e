//! The response to a scrape of `/metrics`, in the content coding that its `Accept-Encoding` prefers.
//!
//! Compressing a member's page takes as long as serving dozens of requests, so a compressed page is rendered and compressed on
//! a thread of the blocking pool. It does not wait in the queues of other requests, because metrics matter most under overload.
//!
//! INVARIANT: a process compresses one page at a time, and a scrape that waits for its turn has not rendered its page yet.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, VARY};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, spawn_blocking};

/// Each compression needs a thread, its page and the compressor's tables. One thread serves hundreds of scrapes per second.
const COMPRESSIONS_MAX: usize = 1;

static COMPRESSIONS: Semaphore = Semaphore::const_new(COMPRESSIONS_MAX);

/// A request for a page of metrics.
#[derive(Clone, Copy, Debug)]
pub struct Scrape {
    prefers_gzip: bool,
}

impl Scrape {
    /// The scrape that a request with these headers asks for.
    pub fn new(headers: &HeaderMap) -> Self {
        Self { prefers_gzip: prefers_gzip(headers) }
    }

    /// Answers with the page that `render` returns. For HEAD, the caller leaves out the body.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub async fn respond(
        self,
        content_type: &'static str,
        render: impl FnOnce() -> Vec<u8> + Send + 'static,
    ) -> Response<Vec<u8>> {
        let page = if self.prefers_gzip { render_compressed(Box::new(render)).await } else { Some(render()) };
        let Some(page) = page else {
            let mut response = Response::default();
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            return response;
        };
        let mut response = Response::new(page);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
        if self.prefers_gzip {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        response
    }
}

/// `None` if the runtime is stopping, or if `render` panics.
async fn render_compressed(render: Box<dyn FnOnce() -> Vec<u8> + Send>) -> Option<Vec<u8>> {
    // The wait is a task of its own. Otherwise the turn could pass to a connection that is not polled because its client does
    // not read, and all other scrapes would wait for that client. Dropping the set takes an abandoned scrape out of the queue.
    let mut task = JoinSet::new();
    task.spawn(async move {
        let permit = COMPRESSIONS.acquire().await.ok()?;
        let compress = move || {
            // The thread keeps the permit, because it goes on if the scrape is abandoned.
            let _permit = permit;
            // The next level needs more than twice the time to save a sixth of the bytes.
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(&render()).and_then(|()| encoder.finish()).ok()
        };
        spawn_blocking(compress).await.ok()?
    });
    task.join_next().await?.ok()?
}

/// Follows RFC 9110, section 12.5.3. A client that accepts neither gzip nor plain text gets plain text, as from etcd.
fn prefers_gzip(headers: &HeaderMap) -> bool {
    let (mut gzip, mut identity, mut others) = (None, None, None);
    let lines = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|line| line.to_str().ok());
    for (coding, weight) in lines.flat_map(|line| line.split(',')).filter_map(parse_coding) {
        let is = |name: &str| coding.eq_ignore_ascii_case(name);
        if is("gzip") || is("x-gzip") {
            gzip = Some(weight);
        } else if is("identity") {
            identity = Some(weight);
        } else if is("*") {
            others = Some(weight);
        }
    }
    let identity = identity.or(others).unwrap_or(0.0);
    match gzip {
        Some(gzip) => gzip > 0.0 && gzip >= identity,
        // etcd answers a lone `*` with plain text, so a client that sends it may be unable to decompress.
        None => others.is_some_and(|others| others > identity),
    }
}

/// Splits an element such as `gzip;q=0.5` into its coding and its weight. `None` if the weight is not a number from 0 to 1.
fn parse_coding(element: &str) -> Option<(&str, f32)> {
    let mut parts = element.split(';');
    let coding = parts.next()?.trim();
    let mut parameters = parts.filter_map(|parameter| parameter.split_once('='));
    let weight = match parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("q")) {
        Some((_, weight)) => weight.trim().parse().ok()?,
        None => 1.0,
    };
    (0.0..=1.0).contains(&weight).then_some((coding, weight))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Waker};
    use std::thread;

    use flate2::read::GzDecoder;
    use tokio::task::yield_now;

    use super::*;

    const GZIP: Scrape = Scrape { prefers_gzip: true };

    fn gunzip(packed: &[u8]) -> String {
        let mut text = String::new();
        GzDecoder::new(packed).read_to_string(&mut text).expect("valid gzip");
        text
    }

    #[test]
    fn accept_encoding_selects_the_coding_by_weight() {
        // A line feed separates two header lines.
        let compressed = [
            "gzip",
            "GZip",
            "x-gzip",
            "deflate, gzip, br, zstd",
            "br\ngzip",
            ",, gzip\t; Q=0.001 ,",
            "identity, gzip",
            "identity;q=0.5, gzip;q=0.6",
            "zstd;q=1.0, gzip;q=0.1",
            "gzip, *;q=0",
            "identity;q=0, *",
        ];
        let plain = [
            "",
            "identity",
            "br, zstd",
            "gzipped, notgzip",
            "gzip;q=0",
            "gzip; q=0.000",
            "gzip;q=0, identity;q=0, *",
            "gzip;q=0.5, identity",
            "gzip;q=0.5\nidentity;q=0.6",
            "gzip;q=0.5, *",
            "*",
            "*;q=0",
            "identity;q=0",
            "gzip;q=",
            "gzip;q=2",
            "gzip;q=-1",
            "gzip;q=NaN",
        ];
        for (cases, expected) in [(&compressed[..], true), (&plain[..], false)] {
            for case in cases {
                let lines = case.split('\n').map(|line| (ACCEPT_ENCODING, HeaderValue::from_static(line)));
                assert_eq!(prefers_gzip(&lines.collect()), expected, "{case:?}");
            }
        }
        assert!(!prefers_gzip(&HeaderMap::new()));
    }

    #[tokio::test]
    async fn pages_are_compressed_one_at_a_time_on_another_thread() {
        let (running, worker, mut scrapes) =
            (Arc::new(AtomicUsize::new(0)), thread::current().id(), JoinSet::new());
        for _ in 0..50 {
            let running = Arc::clone(&running);
            scrapes.spawn(GZIP.respond("text/plain", move || {
                let others = running.fetch_add(1, Ordering::SeqCst);
                thread::yield_now();
                running.fetch_sub(1, Ordering::SeqCst);
                format!("others: {others}, on the worker: {}", thread::current().id() == worker).into_bytes()
            }));
        }
        for response in scrapes.join_all().await {
            assert_eq!(gunzip(response.body()), "others: 0, on the worker: false");
        }
    }

    #[tokio::test]
    async fn stalled_and_abandoned_scrapes_do_not_hold_up_others() {
        let (busy, renders) = (COMPRESSIONS.acquire().await, Arc::new(AtomicUsize::new(0)));
        let scrape = || {
            let renders = Arc::clone(&renders);
            GZIP.respond("text/plain", move || {
                renders.fetch_add(1, Ordering::SeqCst).to_string().into_bytes()
            })
        };
        let (mut stalled, mut abandoned) = (pin!(scrape()), Box::pin(scrape()));
        for waiting in [stalled.as_mut(), abandoned.as_mut()] {
            assert!(waiting.poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        yield_now().await;
        drop((abandoned, busy));
        assert_eq!(gunzip(scrape().await.body()), "1", "only the stalled scrape was rendered before");
    }

    #[tokio::test]
    async fn failed_rendering_is_an_error_and_frees_its_turn() {
        let failed = GZIP.respond("text/plain", || panic!("a bug")).await;
        assert_eq!(failed.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(gunzip(GZIP.respond("text/plain", || b"a 1\n".to_vec()).await.body()), "a 1\n");
    }
}

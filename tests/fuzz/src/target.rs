//! The targets, and the limits that are checked while one runs.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use peak_alloc::PeakAlloc;

use crate::{certificates, connections, files, logs, peers, snapshot_rows, tokens};

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// An input that takes longer hangs. Normal inputs take less than a thousandth of this, so a busy machine makes no
/// difference.
const TIME_MAX: Duration = Duration::from_mins(1);

/// Maximum size of a client's request: etcd's default plus 512 KiB.
const MESSAGE_BYTES_MAX: usize = 2 << 20;
/// Maximum size of a handshake message, including the data parsed from its certificates.
const HANDSHAKE_BYTES_MAX: usize = 128 << 10;
/// The sizes in a bbolt file are not trusted, so it never needs more memory than its own size. Generated files are
/// padded to whole pages.
const BOLT_BYTES_MAX: usize = 1 << 20;
/// Size of a chunk of a snapshot, which is held in memory.
const CHUNK_BYTES_MAX: usize = snap::CHUNK_BYTES;
/// The WAL is read with a copy of each segment in memory.
const SEGMENT_BYTES_MAX: usize = 1 << 20;
/// Memory that the transport allocates for a frame before it has arrived.
const FRAME_PREALLOC_BYTES: usize = 4 << 20;

/// A decoder for untrusted data.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Its name for `make fuzz`, and the directory of its corpus.
    pub name: &'static str,
    /// The decoder's limit for its input in bytes. An input may use twice as much memory.
    pub limit_bytes: usize,
    decode: fn(&[u8]),
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target { name: "http", limit_bytes: MESSAGE_BYTES_MAX, decode: connections::fuzz_http },
    Target { name: "v2", limit_bytes: MESSAGE_BYTES_MAX, decode: connections::fuzz_v2 },
    Target { name: "json", limit_bytes: MESSAGE_BYTES_MAX, decode: connections::fuzz_json },
    Target { name: "grpc", limit_bytes: MESSAGE_BYTES_MAX, decode: connections::fuzz_grpc },
    Target { name: "basic", limit_bytes: MESSAGE_BYTES_MAX, decode: connections::fuzz_basic_auth },
    Target { name: "handshake", limit_bytes: HANDSHAKE_BYTES_MAX, decode: certificates::fuzz_handshake },
    Target { name: "pem", limit_bytes: HANDSHAKE_BYTES_MAX, decode: certificates::fuzz_pem },
    Target { name: "token", limit_bytes: 128 << 10, decode: tokens::fuzz_token },
    Target { name: "frames", limit_bytes: FRAME_PREALLOC_BYTES, decode: peers::fuzz_frames },
    Target { name: "envelope", limit_bytes: MESSAGE_BYTES_MAX, decode: peers::fuzz_envelope },
    Target { name: "command", limit_bytes: MESSAGE_BYTES_MAX, decode: peers::fuzz_command },
    Target { name: "manifest", limit_bytes: CHUNK_BYTES_MAX, decode: files::fuzz_manifest },
    Target { name: "bolt", limit_bytes: BOLT_BYTES_MAX, decode: files::fuzz_bolt },
    Target { name: "rows", limit_bytes: BOLT_BYTES_MAX, decode: snapshot_rows::fuzz_snapshot_rows },
    Target { name: "log", limit_bytes: SEGMENT_BYTES_MAX, decode: files::fuzz_wal_segment },
    Target { name: "kvlog", limit_bytes: SEGMENT_BYTES_MAX, decode: logs::fuzz_archive_file },
    Target { name: "etcd-wal", limit_bytes: SEGMENT_BYTES_MAX, decode: logs::fuzz_etcd_wal },
];

/// Memory is measured for the whole process, so inputs run one after the other.
static RUN_LOCK: Mutex<()> = Mutex::new(());

impl Target {
    /// A decoder that is not in [`TARGETS`].
    pub const fn new(name: &'static str, limit_bytes: usize, decode: fn(&[u8])) -> Self {
        Self { name, limit_bytes, decode }
    }

    /// The target with this name.
    pub fn by_name(name: &str) -> Option<&'static Self> {
        TARGETS.iter().find(|target| target.name == name)
    }

    /// Runs the decoder once without checks, so that one-time allocations do not count for an input.
    pub fn warm_up(&self) {
        (self.decode)(&[]);
        (self.decode)(b"/etcdserverpb.KV/Range\n\0\0\0\0\0");
    }

    /// Runs `input` through the decoder.
    ///
    /// # Panics
    /// If the decoder does not handle the input correctly.
    pub fn run(&self, input: &[u8]) {
        // An earlier panic is expected here, and leaves no state behind.
        let guard = RUN_LOCK.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        MEMORY.reset_peak_usage();
        let (before, began) = (MEMORY.current_usage(), Instant::now());
        (self.decode)(input);
        let (taken, time) = (MEMORY.peak_usage().saturating_sub(before), began.elapsed());
        drop(guard);
        assert!(time < TIME_MAX, "{}: {} bytes took {time:?}", self.name, input.len());
        let bytes_max = 2 * self.limit_bytes.max(input.len());
        assert!(taken <= bytes_max, "{}: {} bytes took {taken} bytes of memory", self.name, input.len());
    }
}

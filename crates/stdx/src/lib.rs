//! Small additions to the standard library: a replaceable clock, errors with their causes, messages of panics, Go's
//! duration format, durable and paced file writes, text in UTF-8 or UTF-16, batched wakeups of tasks, the proposals
//! of timed jobs, free disk space, SHA-256, systemd's environment files, quoted paths, and deep trees in JSON.
//!
//! Code that reads the time gets an `Arc<dyn Clock>`, so that tests can control it.

mod appender;
mod clock;
mod disk_space;
mod duration;
mod environment_file;
mod error_chain;
mod fs;
mod future;
mod json_tree;
mod local_waker;
mod panic;
mod proposal;
mod quotes;
mod sha256;
mod shell;
mod text;
mod wake_batch;
mod write_pacer;

pub use appender::Appender;
pub use clock::{Clock, ManualClock, SystemClock};
pub use disk_space::DiskSpace;
pub use duration::{format_duration, parse_duration};
pub use environment_file::parse_environment_file;
pub use error_chain::error_chain;
pub use fs::{sync_path, write_atomic};
pub use future::{BoxFuture, SyncBoxFuture};
pub use json_tree::{FlatJsonTree, JsonNode, flatten_json_tree};
pub use local_waker::LocalWaker;
pub use panic::panic_text;
pub use proposal::{ProposalStatus, ProposalTracker};
pub use quotes::{QuotedPathError, check_unquoted_path, strip_quotes};
pub use sha256::Sha256;
pub use shell::shell_quote;
pub use text::{LineDecoder, decode_pem, decode_text};
pub use wake_batch::WakeBatch;
pub use write_pacer::WritePacer;

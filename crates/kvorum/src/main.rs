//! `kvorum`, a drop-in replacement for etcd. This file passes arguments and environment to the library.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use kvorum::commands::{Invocation, run};

/// Memory of requests is often allocated on one thread and freed on another, which mimalloc handles well.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long mimalloc keeps freed memory, in milliseconds. Its default of a second is too long for a small container.
const PURGE_DELAY_VARIABLE: &str = "MIMALLOC_PURGE_DELAY";
/// The delay for a memory limit below each of these sizes. A shorter one costs more page faults.
const PURGE_DELAYS: [(u64, &str); 2] = [(512 << 20, "0"), (1 << 30, "10")];

/// Replaces this process with the same program, because mimalloc reads its variables before `main`, and has no safe setter.
/// The process keeps its id.
fn restart_with_purge_delay_if_small() {
    if std::env::var_os(PURGE_DELAY_VARIABLE).is_some() {
        return;
    }
    let limit = stdx::MemoryLimit::detect().bytes().unwrap_or(u64::MAX);
    let Some((_, delay)) = PURGE_DELAYS.into_iter().find(|(below, _)| limit < *below) else { return };
    let mut words = std::env::args_os();
    if let (Ok(program), Some(name)) = (std::env::current_exe(), words.next()) {
        // If this fails, the process goes on with the default.
        drop(Command::new(program).arg0(name).args(words).env(PURGE_DELAY_VARIABLE, delay).exec());
    }
}

fn main() -> ExitCode {
    restart_with_purge_delay_if_small();
    let text = |word: OsString| word.to_string_lossy().into_owned();
    let mut words = std::env::args_os();
    let path = words.next().map(PathBuf::from).unwrap_or_default();
    run(Invocation {
        name: path.file_name().map(|name| text(name.to_owned())).unwrap_or_default(),
        arguments: words.map(text).collect(),
        environment: std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect(),
    })
}

//! `kvorum`, a drop-in replacement for etcd. This file passes arguments and environment to the library.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use kvorum::commands::{Invocation, run};

/// Memory of requests is often allocated on one thread and freed on another, which mimalloc handles well.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let text = |word: OsString| word.to_string_lossy().into_owned();
    let mut words = std::env::args_os();
    let path = words.next().map_or_default(PathBuf::from);
    run(Invocation {
        name: path.file_name().map_or_default(|name| text(name.to_owned())),
        arguments: words.map(text).collect(),
        environment: std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect(),
    })
}

//! The program `kvorumctl`: passes arguments and environment to the library.

use std::ffi::OsString;
use std::process::ExitCode;

use kvorumctl::program::{Invocation, run};

fn main() -> ExitCode {
    let text = |word: OsString| word.to_string_lossy().into_owned();
    run(Invocation {
        arguments: std::env::args_os().collect(),
        environment: std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect(),
    })
}

//! What the three command lines (v3, v2 and etcdutl) need to run a command.

use std::collections::BTreeMap;
use std::ffi::OsString;

use crate::error::{CliError, CliResult};
use crate::output::{eprint_line, etcdctl_compat};

/// The input of the program.
#[derive(Debug)]
pub struct Invocation {
    /// The arguments, starting with the program name.
    pub arguments: Vec<OsString>,
    /// The environment variables.
    pub environment: BTreeMap<String, String>,
}

/// etcd's tools end their output with the error, so under their names the details are printed at once.
pub(crate) fn print_error_details_first(mut failure: CliError) -> CliError {
    if etcdctl_compat::is_active() {
        for detail in std::mem::take(&mut failure.details) {
            eprint_line(&detail);
        }
    }
    failure
}

/// Runs a future on a new multi-threaded runtime.
pub(crate) fn block_on(work: impl Future<Output = CliResult>) -> CliResult {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::io(format!("cannot start threads: {error}")))?;
    let done = runtime.block_on(work);
    // A thread may still be blocked reading stdin.
    runtime.shutdown_background();
    done
}

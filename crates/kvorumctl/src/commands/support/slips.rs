//! Slips on the command line that etcdctl passes over in silence, so that it does something other than what was typed.
//!
//! `kvorumctl` refuses them. Under the name `etcdctl`, scripts must keep working, so it only warns.

use std::ffi::OsStr;

use crate::error::{CliError, CliResult};
use crate::output::{eprint_line, etcdctl_compat, pluralize};

/// Fails with `text`, or prints it as a warning under the name `etcdctl`.
pub(crate) fn refuse(text: &str) -> CliResult {
    if !etcdctl_compat::is_active() {
        return Err(CliError::bad_arguments(text));
    }
    eprint_line(&format!("warning: {text}. etcdctl goes on, but kvorumctl would refuse this command"));
    Ok(())
}

/// Refuses the arguments after the first `count_max`. It does not show them, because they may be part of a secret.
pub(crate) fn refuse_extra_args(args: &[impl AsRef<OsStr>], count_max: usize) -> CliResult {
    match args.len().saturating_sub(count_max) {
        0 => Ok(()),
        extra => refuse(&format!(
            "{} too many: put a value with spaces in quotes, and run the command once for each key or name",
            pluralize(extra as u64, "argument")
        )),
    }
}

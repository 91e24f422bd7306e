//! Kills the process at a chosen step, for tests. Only programs that are built together with the tests have failpoints.

use std::sync::atomic::{AtomicU64, Ordering};

/// Reads `KVORUM_FAILPOINT=NAME:COUNT`: the process gets SIGKILL when it reaches that failpoint for the COUNTth time.
/// With `KVORUM_FAULT=NAME`, that failpoint runs its own code instead. That is a list with commas, and `NAME=VALUE` passes a value.
pub(crate) fn enable_from_env(environment: &[(String, String)]) {
    if let Some((_, faults)) =
        environment.iter().find(|(name, _)| fail::has_failpoints() && name == "KVORUM_FAULT")
    {
        for fault in faults.split(',') {
            let (name, value) = fault.split_once('=').unwrap_or((fault, ""));
            fail::cfg(name, &format!("return({value})")).expect("a valid action");
        }
    }
    let setting = environment.iter().find(|(name, _)| fail::has_failpoints() && name == "KVORUM_FAILPOINT");
    let Some((name, count)) = setting.and_then(|(_, value)| value.split_once(':')) else { return };
    let (left, failpoint) = (AtomicU64::new(count.parse().unwrap_or(1)), name.to_owned());
    // This fails only for an action that is given as text.
    drop(fail::cfg_callback(name, move || {
        if left.fetch_sub(1, Ordering::Relaxed) == 1 {
            tracing::info!(failpoint, "reached the failpoint");
            telemetry::flush_log();
            drop(signal_hook::low_level::raise(signal_hook::consts::SIGKILL));
        }
    }));
}

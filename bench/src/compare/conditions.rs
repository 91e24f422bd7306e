//! The conditions under which servers run: limits of memory and disk, and delays of links.

use std::fmt;
use std::time::Duration;

use testbed::small_machine::MachineLimits;

/// The conditions of each member. The default is an unlimited machine on loopback.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Conditions {
    /// The limits of its machine.
    pub(crate) limits: MachineLimits,
    /// The time of a round trip between it and a client.
    pub(crate) client_delay: Option<Duration>,
    /// The time of a round trip between it and another member.
    pub(crate) peer_delay: Option<Duration>,
}

/// Writes a comma before each condition, so that the text can follow the name of a system.
impl fmt::Display for Conditions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.limits.memory_bytes.map(|bytes| format!("{} MiB of memory", bytes >> 20)),
            self.limits.disk_bytes_per_second.map(|rate| format!("volume of {} MB/s", rate / 1_000_000)),
            self.client_delay.map(|delay| format!("clients {} ms away", delay.as_millis())),
            self.peer_delay.map(|delay| format!("members {} ms apart", delay.as_millis())),
        ];
        parts.iter().flatten().try_for_each(|part| write!(f, ", {part}"))
    }
}

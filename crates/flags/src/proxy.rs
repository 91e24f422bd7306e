//! Flags of the v2 proxy.

use crate::Kind::Choice;
use crate::Section::Clustering;
use crate::{Flag, MILLISECONDS, supported_flag};

pub(super) static FLAGS: &[Flag] = &[
    supported_flag(
        Clustering,
        "discovery-fallback",
        Choice(&["exit", "proxy"]),
        "exit",
        "What to do if all members have registered at the --discovery URL: exit, or become a v2 proxy.",
    ),
    supported_flag(
        Clustering,
        "proxy",
        Choice(&["off", "readonly", "on"]),
        "off",
        "Run as a v2 proxy instead of a member: on, or readonly to forward only GET requests.",
    ),
    supported_flag(
        Clustering,
        "proxy-failure-wait",
        MILLISECONDS,
        "5000",
        "Time in ms after a failure during which the proxy prefers the other members.",
    ),
    supported_flag(
        Clustering,
        "proxy-refresh-interval",
        MILLISECONDS,
        "30000",
        "Interval in ms at which the proxy reads the member list.",
    ),
    supported_flag(
        Clustering,
        "proxy-dial-timeout",
        MILLISECONDS,
        "1000",
        "Time limit in ms for connecting to a member; 0 for none.",
    ),
    supported_flag(
        Clustering,
        "proxy-write-timeout",
        MILLISECONDS,
        "5000",
        "Time limit in ms for a stalled write to a member; 0 for none.",
    ),
    supported_flag(
        Clustering,
        "proxy-read-timeout",
        MILLISECONDS,
        "0",
        "Time limit in ms for a stalled read from a member; 0 for none.",
    ),
];

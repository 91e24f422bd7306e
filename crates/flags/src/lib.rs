//! The command line of the server as tables. The flags, their environment variables, configuration file keys, defaults and value
//! checks, and the help are all derived from them.
//!
//! They contain every flag that etcd 3.4 to 3.7 accepts, because packages and manifests still use old names.
//!
//! INVARIANT: the default of a flag passes the check of its kind.

pub mod arguments;
mod clustering;
pub mod config_file;
pub mod defaults;
pub mod feature_gates;
mod member;
mod observability;
pub mod parse;
pub mod precedence;
mod proxy;
pub mod quotes;
mod security;
pub mod settings;
pub mod values;

use std::time::Duration as Time;

/// A section of the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// The member itself.
    Member,
    /// Bootstrapping, membership and cluster-wide maintenance.
    Clustering,
    /// TLS, authentication and web browsers.
    Security,
    /// The log.
    Logging,
    /// Metrics, slow requests and traces.
    Observing,
    /// Flags that can cause data loss.
    Unsafe,
}

impl Section {
    /// All sections in the order of the help, with their titles.
    pub const ALL: [(Self, &'static str); 6] = [
        (Self::Member, "Member"),
        (Self::Clustering, "Clustering"),
        (Self::Security, "Security"),
        (Self::Logging, "Logging"),
        (Self::Observing, "Metrics, slow requests and traces"),
        (Self::Unsafe, "Unsafe feature"),
    ];
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any string.
    Text,
    /// A file or a directory.
    Path,
    /// Comma-separated files.
    Paths,
    /// A boolean. It never consumes the next argument: `--flag` or `--flag=false`.
    Bool,
    /// A non-negative integer.
    Unsigned,
    /// An integer.
    Signed,
    /// A size in bytes: a number, or with a unit, such as `8GiB`.
    Bytes,
    /// Like `Bytes`, or a negative number.
    SignedBytes,
    /// A duration in Go's notation (`90s`, `1h30m`), or with days (`1d`).
    Duration,
    /// A number of these units, or a duration with its own unit.
    CountOf(Time),
    /// Comma-separated URLs.
    Urls,
    /// Comma-separated feature gates, each with a boolean.
    Gates,
    /// One of these words.
    Choice(&'static [&'static str]),
}

/// How a flag is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It is supported.
    Honoured,
    /// It is accepted and has no effect, which is harmless. If it is set, the log contains this reason.
    Ignored(&'static str),
    /// It is not supported, and ignoring it could do harm: any value but the default prevents the start, for this
    /// reason.
    Refused(&'static str),
    /// It is an old name of this flag.
    Older(&'static str),
}

/// A flag. Its environment variable is derived from its name, which is also its key in the configuration file.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name, without dashes.
    pub name: &'static str,
    /// The section of the help that lists it.
    pub section: Section,
    /// The type of its value.
    pub kind: Kind,
    /// The value if it is not set.
    pub default: &'static str,
    /// One or two lines for the help.
    pub help: &'static str,
    /// How it is handled.
    pub effect: Effect,
}

/// All flags, in the order of the help.
const TABLES: [&[Flag]; 5] =
    [member::FLAGS, clustering::FLAGS, proxy::FLAGS, security::FLAGS, observability::FLAGS];

impl Flag {
    /// All flags of a member. `--version` and `--help` are not among them.
    pub fn all() -> impl Iterator<Item = &'static Self> {
        TABLES.into_iter().flatten()
    }

    /// Finds a flag by its name.
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::all().find(|flag| flag.name == name)
    }

    /// The environment variable, such as `ETCD_DATA_DIR` for `data-dir`.
    pub fn env_var_name(&self) -> String {
        format!("ETCD_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }

    /// Whether the next word of a command line is its value.
    pub fn takes_value(&self) -> bool {
        self.kind != Kind::Bool
    }

    /// Whether etcd takes this value for the default.
    pub(crate) fn is_alias_for_default(&self, value: &str) -> bool {
        const EMPTY: [&str; 6] =
            ["auto-compaction-mode", "log-format", "log-level", "log-outputs", "logger", "metrics"];
        const ZERO: [&str; 4] = [
            "auth-token-ttl",
            "backend-batch-interval",
            "max-concurrent-streams",
            "warning-unary-request-duration",
        ];
        // Flags without effect, whose default is another one in some release of etcd.
        const OF_ETCD: [(&str, &str); 8] = [
            ("backend-batch-interval", ""),
            ("backend-bbolt-freelist-type", "array"),
            ("compaction-batch-limit", "1000"),
            ("compaction-sleep-interval", "10ms"),
            ("logger", "capnslog"),
            ("snapshot-count", "100000"),
            ("v2-deprecation", "not-yet"),
            ("v2-deprecation", "write-only"),
        ];
        let name = if let Effect::Older(newer) = self.effect { newer } else { self.name };
        let is_zero =
            values::parse_unsigned(value) == Some(0) || values::parse_duration(value) == Some(Time::ZERO);
        value.is_empty() && (EMPTY.contains(&name) || self.kind == Kind::Urls)
            || is_zero && ZERO.contains(&name)
            || OF_ETCD.contains(&(name, value))
    }

    /// Whether the value is secret, so that it is never printed or logged.
    pub fn is_secret(&self) -> bool {
        self.name.ends_with("password") || matches!(self.name, "discovery-user" | "discovery-proxy")
    }
}

/// Obsolete flags that etcd itself accepts and ignores. They may have a value.
pub(crate) const OBSOLETE_FLAGS: [&str; 15] = [
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "test.coverprofile",
    "test.outputdir",
    "v",
    "vv",
];

pub(crate) const MILLISECONDS: Kind = Kind::CountOf(Time::from_millis(1));
pub(crate) const SECONDS: Kind = Kind::CountOf(Time::from_secs(1));

const fn supported_flag(
    section: Section,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag { name, section, kind, default, help, effect: Effect::Honoured }
}

const fn ignored_flag(
    section: Section,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    reason: &'static str,
) -> Flag {
    Flag {
        effect: Effect::Ignored(reason),
        ..supported_flag(section, name, kind, default, "Accepted for compatibility with etcd.")
    }
}

const fn unsupported_flag(
    section: Section,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    reason: &'static str,
) -> Flag {
    Flag { effect: Effect::Refused(reason), ..supported_flag(section, name, kind, default, "Not supported.") }
}

const fn renamed_flag(
    section: Section,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    newer: &'static str,
) -> Flag {
    Flag { effect: Effect::Older(newer), ..supported_flag(section, name, kind, default, "") }
}

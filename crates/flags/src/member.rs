//! Flags of the member itself: directories, listeners and limits.

use types::DEFAULT_MEMBER_NAME;

use crate::Kind::{Bool, Bytes, Choice, Duration, Path, Signed, SignedBytes, Text, Unsigned, Urls};
use crate::Section::Member;
use crate::{Flag, MILLISECONDS, ignored_flag, renamed_flag, supported_flag, unsupported_flag};

const BBOLT: &str = "it configures bbolt, which is not used here";
const RAFT: &str = "lost connections between members are detected by missing heartbeats";

pub(super) static FLAGS: &[Flag] = &[
    supported_flag(
        Member,
        "name",
        Text,
        DEFAULT_MEMBER_NAME,
        "Name of this member, as used in --initial-cluster.",
    ),
    supported_flag(
        Member,
        "data-dir",
        Path,
        "",
        "Data directory. Default: NAME.etcd in the working directory.",
    ),
    supported_flag(
        Member,
        "wal-dir",
        Path,
        "",
        "Separate directory for the write-ahead log, for example on its own disk.",
    ),
    supported_flag(
        Member,
        "config-file",
        Path,
        "",
        "Configuration file, in the YAML format of etcd or in TOML.\n\
         Flags override environment variables, and both override the file.",
    ),
    ignored_flag(
        Member,
        "snapshot-count",
        Unsigned,
        "10000",
        "the log is truncated when its changes are in the database, not after a number of entries",
    ),
    ignored_flag(
        Member,
        "snapshot-catchup-entries",
        Unsigned,
        "5000",
        "the log that is kept for slow members is limited by size, not by entries",
    ),
    renamed_flag(
        Member,
        "experimental-snapshot-catchup-entries",
        Unsigned,
        "5000",
        "snapshot-catchup-entries",
    ),
    renamed_flag(
        Member,
        "experimental-snapshot-catch-up-entries",
        Unsigned,
        "5000",
        "snapshot-catchup-entries",
    ),
    supported_flag(
        Member,
        "heartbeat-interval",
        MILLISECONDS,
        "100",
        "Interval of the leader's heartbeats, in ms.",
    ),
    supported_flag(
        Member,
        "election-timeout",
        MILLISECONDS,
        "1000",
        "Time without heartbeats after which members elect a new leader, in ms.\nAt least five heartbeat intervals.",
    ),
    ignored_flag(
        Member,
        "initial-election-tick-advance",
        Bool,
        "true",
        "a single member is elected at once, and others hear from the leader within one heartbeat",
    ),
    supported_flag(
        Member,
        "listen-peer-urls",
        Urls,
        "http://localhost:2380",
        "URLs to listen on for other members.",
    ),
    supported_flag(
        Member,
        "listen-client-urls",
        Urls,
        "http://localhost:2379",
        "URLs to listen on for clients.",
    ),
    supported_flag(
        Member,
        "listen-client-http-urls",
        Urls,
        "",
        "Additional URLs to listen on for clients. Unlike in etcd, all client URLs serve HTTP and gRPC.",
    ),
    supported_flag(
        Member,
        "listen-metrics-urls",
        Urls,
        "",
        "Additional URLs to listen on for /metrics and /health. https uses the client TLS settings.",
    ),
    ignored_flag(
        Member,
        "max-snapshots",
        Unsigned,
        "5",
        "snapshots are created when a member needs one, and deleted afterwards",
    ),
    ignored_flag(
        Member,
        "max-wals",
        Unsigned,
        "5",
        "log files are reused as soon as they are no longer needed",
    ),
    supported_flag(
        Member,
        "quota-backend-bytes",
        SignedBytes,
        "0",
        "Maximum size of the database, in bytes or with a unit (8GiB). 0 is 2GiB, -1 is unlimited.",
    ),
    supported_flag(
        Member,
        "auto-disarm",
        Bool,
        "false",
        "Disarm this member's NOSPACE alarm when its database is below 90 % of the quota again.",
    ),
    supported_flag(
        Member,
        "database-memory",
        Bytes,
        "128MiB",
        "Memory for the database's caches and recent writes, at least 32MiB. More speeds up reads of a large database.\n\
         Unless it is set, it follows --memory-limit.",
    ),
    supported_flag(
        Member,
        "response-memory",
        Bytes,
        "256MiB",
        "Maximum size of a response (in v3 at most 2GiB), and memory for responses above 32MiB that clients have\n\
         not read yet. Smaller responses together can use the same amount again, and so can the buffers of\n\
         connections and streams. Values below 256MiB count as 256MiB.",
    ),
    supported_flag(
        Member,
        "memory-limit",
        Bytes,
        "0",
        "The memory that this member may use. Its caches and queues follow it. With 0, it is the limit of its cgroup.",
    ),
    supported_flag(
        Member,
        "refuse-growth",
        Bool,
        "true",
        "Refuse writes that add keys or leases while these fill the memory limit of a voter.\n\
         With false, this member refuses none, and the others ignore its limit.",
    ),
    supported_flag(
        Member,
        "max-level",
        Unsigned,
        "0",
        "The cluster's level rises no higher than this, even by `kvorumctl raise-level`. 0 is no limit, and 1 to 6 count as 7.\n\
         It never lowers a level. See docs/operations/upgrade.md.",
    ),
    ignored_flag(Member, "backend-bbolt-freelist-type", Choice(&["array", "map", ""]), "map", BBOLT),
    renamed_flag(
        Member,
        "experimental-backend-bbolt-freelist-type",
        Choice(&["array", "map", ""]),
        "map",
        "backend-bbolt-freelist-type",
    ),
    ignored_flag(Member, "backend-batch-interval", Duration, "0s", BBOLT),
    ignored_flag(Member, "backend-batch-limit", Signed, "0", BBOLT),
    ignored_flag(
        Member,
        "bootstrap-defrag-threshold-megabytes",
        Unsigned,
        "0",
        "free space is reclaimed without a defragmentation",
    ),
    renamed_flag(
        Member,
        "experimental-bootstrap-defrag-threshold-megabytes",
        Unsigned,
        "0",
        "bootstrap-defrag-threshold-megabytes",
    ),
    ignored_flag(
        Member,
        "memory-mlock",
        Bool,
        "false",
        "the database uses its own caches and does not map files into memory",
    ),
    renamed_flag(Member, "experimental-memory-mlock", Bool, "false", "memory-mlock"),
    supported_flag(
        Member,
        "max-txn-ops",
        Unsigned,
        "128",
        "Maximum number of operations in each branch of a transaction.",
    ),
    supported_flag(
        Member,
        "max-request-bytes",
        Bytes,
        "1572864",
        "Maximum size of a client request, in bytes.",
    ),
    supported_flag(
        Member,
        "max-concurrent-streams",
        Unsigned,
        "100000",
        "Maximum number of concurrent gRPC calls per connection.",
    ),
    ignored_flag(Member, "grpc-keepalive-min-time", Duration, "5s", "clients may send pings at any rate"),
    supported_flag(
        Member,
        "grpc-keepalive-interval",
        Duration,
        "2h0m0s",
        "Idle time after which the member pings a client. 0s disables pings.",
    ),
    supported_flag(
        Member,
        "grpc-keepalive-timeout",
        Duration,
        "20s",
        "Time to wait for the response to a ping before the connection is closed.",
    ),
    supported_flag(
        Member,
        "socket-reuse-port",
        Bool,
        "false",
        "Let several processes listen on the same port (SO_REUSEPORT).",
    ),
    ignored_flag(Member, "socket-reuse-address", Bool, "false", "SO_REUSEADDR is always set"),
    ignored_flag(Member, "raft-read-timeout", Duration, "5s", RAFT),
    ignored_flag(Member, "raft-write-timeout", Duration, "5s", RAFT),
    supported_flag(
        Member,
        "lenient-requests",
        Bool,
        "false",
        "Ignore misspelled fields and parameters, and unused conditions and bodies, as etcd does, instead of\n\
         refusing the request. Each is logged with its client. A typo can then overwrite or delete a key.",
    ),
    supported_flag(Member, "enable-grpc-gateway", Bool, "true", "Serve the JSON API under /v3/."),
    supported_flag(Member, "enable-ui", Bool, "true", "Serve the web console under /ui/."),
    supported_flag(
        Member,
        "enable-v2",
        Bool,
        "true",
        "Serve the v2 API. Unlike in etcd, it is enabled by default.\n\
         The users of v3 protect it too, unless it has authentication of its own.",
    ),
    supported_flag(
        Member,
        "snapshot-dir",
        Path,
        "",
        "Directory or s3://bucket/prefix for automatic snapshots. Default: --archive-dir; without either,\n\
         there are none.",
    ),
    supported_flag(Member, "snapshot-every", Duration, "1h0m0s", "Interval of automatic snapshots."),
    supported_flag(Member, "snapshot-keep", Unsigned, "24", "Number of automatic snapshots to keep."),
    supported_flag(
        Member,
        "archive-dir",
        Path,
        "",
        "Directory or s3://bucket/prefix that receives every change within seconds, for point-in-time\n\
         recovery with `kvorumctl snapshot restore --to-revision` or `--to-time`.",
    ),
    supported_flag(
        Member,
        "backup-recipients",
        Text,
        "",
        "Encrypt automatic snapshots and the archive with age to these public keys, separated by commas.",
    ),
    supported_flag(
        Member,
        "v2-bridge-prefix",
        Text,
        "",
        "Make v2 read and write the v3 keys with this prefix, instead of separate v2 keys.\n\
         Must be the same on all members.",
    ),
    unsupported_flag(
        Member,
        "experimental-enable-v2v3",
        Text,
        "",
        "use --v2-bridge-prefix instead; it does not read the v2 data that etcd stored in v3 keys",
    ),
    ignored_flag(
        Member,
        "v2-deprecation",
        Choice(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone", ""]),
        "",
        "--enable-v2 controls the v2 API, and v2 data is never deleted",
    ),
];

//! The settings that should be equal on all members, as the member reports them in its metrics for `kvorumctl doctor`.
//!
//! INVARIANT: two spellings of one value give the same text, and a setting that has no effect on this member is left out.
//! INVARIANT: metrics need no password. So a value is a number, a duration or a fixed word. Names and prefixes appear only as a
//! short digest, against which a guess can be tested. Of paths, host names and audited prefixes, it shows only whether they
//! are set. The content of a file is never used.
//!
//! The quota is not here, because etcd has a metric for it.

use std::collections::BTreeSet;
use std::time::Duration;

use auth::tokens::Options;
use flags::settings::Settings;
use quota::Retention;
use stdx::{Sha256, format_duration};
use telemetry::Registry;

use crate::config::{Config, bool_flag, duration_flag, u64_flag};

const SWITCHES: [&str; 15] = [
    "auto-compaction-at-quota",
    "auto-disarm",
    "auto-rejoin",
    "auto-replace",
    "auto-tls",
    "client-cert-auth",
    "enable-grpc-gateway",
    "enable-ui",
    "enable-v2",
    "lenient-requests",
    "peer-auto-tls",
    "peer-client-cert-auth",
    "peer-skip-client-san-verification",
    "require-v2-root",
    "strict-reconfig-check",
];
const NUMBERS: [&str; 4] = ["max-concurrent-streams", "max-learners", "max-level", "max-txn-ops"];
const DURATIONS: [&str; 4] =
    ["election-timeout", "grpc-keepalive-interval", "grpc-keepalive-timeout", "heartbeat-interval"];
/// Lists whose order does not matter.
const LISTS: [&str; 7] = [
    "cipher-suites",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "cors",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "ui-cert-users",
];
/// All members should have these or none, but their values may differ.
const SET_OR_UNSET: [&str; 7] = [
    "audit-log-path",
    "audit-log-read-prefixes",
    "client-crl-file",
    "host-whitelist",
    "peer-crl-file",
    "peer-trusted-ca-file",
    "trusted-ca-file",
];

const UNSET: &str = "unset";
/// What `--corrupt-check-time=0s` means.
const CORRUPT_CHECK_INTERVAL: Duration = Duration::from_hours(1);

/// The effective values by the names of their flags.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SharedSettings(Vec<(&'static str, String)>);

impl SharedSettings {
    pub(super) fn read(settings: &Settings, config: &Config) -> Self {
        let presence = |flag| if settings.value(flag).is_empty() { UNSET } else { "set" };
        let mut values = Vec::new();
        values.extend(SWITCHES.map(|flag| (flag, bool_flag(settings, flag).to_string())));
        values.extend(NUMBERS.map(|flag| (flag, u64_flag(settings, flag).to_string())));
        values.extend(DURATIONS.map(|flag| (flag, format_duration(duration_flag(settings, flag)))));
        values.extend(LISTS.map(|flag| (flag, digest(flag, settings.list_value(flag)))));
        values.extend(SET_OR_UNSET.map(|flag| (flag, presence(flag).to_owned())));
        values.extend(server_values(&config.server));
        for (flag, default) in [("tls-min-version", "TLS1.2"), ("tls-max-version", "TLS1.3")] {
            let given = Some(settings.value(flag)).filter(|version| !version.is_empty());
            values.push((flag, given.unwrap_or(default).to_owned()));
        }
        match &config.auth_token {
            Options::Simple => values.extend([
                ("auth-token", "simple".to_owned()),
                ("auth-token-ttl", format_duration(config.auth_token_ttl)),
            ]),
            Options::Signed(jwt) => {
                let method = format!("{:?}", jwt.method).to_uppercase();
                values.push(("auth-token", format!("jwt {method} {}", format_duration(jwt.ttl))));
            }
        }
        // One member with backups is enough.
        if let Some(backups) = &config.server.backups {
            let recipients = settings.value("backup-recipients").replace(',', " ");
            values.extend([
                ("snapshot-every", format_duration(backups.snapshot_every)),
                ("snapshot-keep", backups.snapshot_keep.to_string()),
                (
                    "backup-recipients",
                    digest("backup-recipients", recipients.split_whitespace().map(str::to_owned)),
                ),
            ]);
        }
        Self(values)
    }

    pub(crate) fn report(&self, registry: &Registry) {
        for (flag, value) in &self.0 {
            let (name, help) = (
                "kvorum_setting_info",
                "1 for the value of each flag that should be equal on all members; names and prefixes appear as a digest.",
            );
            registry.gauge(name, help, &[("flag", flag), ("value", value)]).set(1.0);
        }
    }
}

/// The settings whose effect depends on a default, a minimum or another flag.
fn server_values(server: &server::Config) -> [(&'static str, String); 9] {
    let (api, checks) = (&server.api, &server.checks);
    let retention = match server.storage.auto_compaction_retention {
        Retention::All => "0".to_owned(),
        Retention::Time(time) => format_duration(time),
        Retention::Revisions(count) => format!("{count} revisions"),
    };
    [
        ("auto-compaction-retention", retention),
        ("bcrypt-cost", server.auth.bcrypt_cost.to_string()),
        ("compact-hash-check-time", checks.compact_hash_check_time.map_or("off".to_owned(), format_duration)),
        ("corrupt-check-time", format_duration(checks.corrupt_check_time.unwrap_or(CORRUPT_CHECK_INTERVAL))),
        ("experimental-enable-lease-checkpoint", api.lease_checkpoint_interval.is_some().to_string()),
        ("experimental-initial-corrupt-check", checks.initial_corrupt_check.to_string()),
        ("max-request-bytes", api.limits.request_bytes_max.to_string()),
        ("v2-bridge-prefix", digest("v2-bridge-prefix", api.v2_bridge_prefix.clone())),
        ("watch-progress-notify-interval", format_duration(api.watch_progress_notify_interval)),
    ]
}

/// Sixteen bits of a hash of `items`, salted with the flag. That tells values apart, and is too short to identify one.
fn digest(flag: &str, items: impl IntoIterator<Item = String>) -> String {
    let items: BTreeSet<String> = items.into_iter().collect();
    if items.is_empty() {
        return UNSET.to_owned();
    }
    let text = items.iter().fold(flag.to_owned(), |text, item| text + "\0" + item);
    let [first, second, ..] = Sha256::digest(text.as_bytes());
    format!("digest {first:02x}{second:02x}")
}

#[cfg(test)]
mod tests {
    use flags::parse::{ParsedArgs, parse};

    use super::*;

    fn read(flags: &str) -> SharedSettings {
        let Ok(ParsedArgs::Run(settings)) = parse(flags.split_whitespace().map(str::to_owned), []) else {
            panic!("{flags} are not accepted");
        };
        SharedSettings::read(&settings, &Config::read(&settings).expect("the flags are valid"))
    }

    #[test]
    fn spellings_and_settings_of_one_member_make_no_difference() {
        for (one, other) in [
            ("--auto-compaction-retention=8", "--auto-compaction-retention=480m"),
            ("--max-request-bytes=2MiB", "--max-request-bytes=2097152"),
            ("--enable-v2=1 --corrupt-check-time=1h --tls-max-version=TLS1.3", ""),
            ("--experimental-max-learners=2", "--max-learners=2"),
            ("--feature-gates=InitialCorruptCheck=true", "--experimental-initial-corrupt-check"),
            ("--peer-cert-allowed-cn=a,b", "--peer-cert-allowed-cn=b,a"),
            ("--snapshot-dir=/a", "--archive-dir=/b"),
            ("--name=a --data-dir=/a --log-level=debug --memory-limit=1GiB --site=east", ""),
        ] {
            assert_eq!(read(one), read(other), "{one}");
        }
    }

    #[test]
    fn names_and_paths_are_not_shown() {
        let flags = "--v2-bridge-prefix=/secret --cors=https://secret --ui-cert-users=secret --host-whitelist=secret \
                     --trusted-ca-file=/secret --auth-token=jwt,sign-method=HS256,priv-key=/secret";
        let shown = read(flags);
        assert!(shown.0.iter().all(|(_, value)| !value.contains("secret")), "{shown:?}");
        assert_ne!(shown, read(&flags.replace("prefix=/secret", "prefix=/other")));
    }
}

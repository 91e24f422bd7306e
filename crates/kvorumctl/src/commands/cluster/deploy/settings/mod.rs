//! The variables with which a member of a description starts.

mod check;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use flags::Flag;
use flags::values::parse_bool;
use serde_norway::Value;

pub(super) use self::check::{check, parse};
use super::description::{Description, Member, Platform};
use crate::password::PASSWORD_HASH_FILE;

const DIR_SETTINGS: [&str; 4] = ["data-dir", "wal-dir", "snapshot-dir", "archive-dir"];
/// The unit lets the member write here too.
const UNIT_DIRS: [&str; 2] = ["/var/log/kvorum", "/run/kvorum"];
/// The member can write here under both platforms.
const STATE_DIR: &str = "/var/lib/kvorum";
const DEFAULT_DATA_DIR: &str = "/var/lib/kvorum/data";
/// The volume for backups in the Compose file.
const BACKUP_VOLUME: &str = "/backups";

/// The flags of a member, sorted.
pub(super) fn names<'a>() -> impl Iterator<Item = &'a str> {
    Flag::all().map(|flag| flag.name).collect::<BTreeSet<&str>>().into_iter()
}

pub(super) fn is_known(name: &str) -> bool {
    Flag::named(name).is_some()
}

fn given<'a>(description: &'a Description, name: &str) -> Option<&'a str> {
    description.setting(name).filter(|value| !value.is_empty())
}

pub(super) fn is_on(description: &Description, name: &str) -> bool {
    description.setting(name).and_then(parse_bool) == Some(true)
}

/// Whether clients need a certificate. As in etcd, a trusted CA alone demands one too.
pub(super) fn needs_client_cert(description: &Description) -> bool {
    is_on(description, "client-cert-auth") || given(description, "trusted-ca-file").is_some()
}

pub(super) fn data_dir(description: &Description) -> &str {
    given(description, "data-dir").unwrap_or(DEFAULT_DATA_DIR)
}

/// An archive has the snapshots too, and is of no use without them. So this default gives way to `archive-dir`.
fn default_snapshot_dir(description: &Description) -> Option<&'static str> {
    let has_place = given(description, "snapshot-dir").or(given(description, "archive-dir")).is_some();
    given(description, "snapshot-every").filter(|_| !has_place).map(|_| match description.platform {
        Platform::Compose => "/backups/snapshots",
        Platform::Systemd => "/var/lib/kvorum/backups",
    })
}

/// The directory or bucket with the snapshots.
pub(super) fn backup_dir(description: &Description) -> Option<&str> {
    given(description, "snapshot-dir")
        .or(given(description, "archive-dir"))
        .or(default_snapshot_dir(description))
}

/// The directories of the machine that the member must be given access to.
pub(super) fn other_dirs(description: &Description) -> Vec<&str> {
    let mut provided = vec![STATE_DIR];
    if description.platform == Platform::Systemd {
        provided.extend(UNIT_DIRS);
    } else {
        provided.push(BACKUP_VOLUME);
        provided.extend(added_mounts(description));
    }
    let mut dirs: Vec<&str> = DIR_SETTINGS.iter().filter_map(|name| given(description, name)).collect();
    // Devices need no access, and the container has a volume at /tmp.
    let log_files = log_files(description).filter(|(_, file)| {
        !["/dev", "/proc", "/tmp"].iter().any(|parent| Path::new(file).starts_with(parent))
    });
    let is_provided = |path: &str| provided.iter().any(|parent| Path::new(path).starts_with(parent));
    let log_files = log_files.filter(|(_, file)| !is_provided(file));
    dirs.extend(log_files.filter_map(|(_, file)| Path::new(file).parent()?.to_str()));
    let mut seen = BTreeSet::new();
    dirs.retain(|dir| dir.starts_with('/') && !is_provided(dir) && seen.insert(Path::new(*dir)));
    dirs
}

/// The paths at which the additions to the Compose file mount something in the member's container.
fn added_mounts(description: &Description) -> Vec<&str> {
    let Some(member) = description.compose.get("services").map(|services| &services["member"]) else {
        return Vec::new();
    };
    let volumes = member["volumes"].as_sequence().into_iter().flatten().filter_map(|volume| {
        volume.as_str().map_or_else(|| volume["target"].as_str(), |short| short.split(':').take(2).last())
    });
    let tmpfs = member["tmpfs"].as_sequence().into_iter().flatten().chain([&member["tmpfs"]]);
    volumes.chain(tmpfs.filter_map(Value::as_str).filter_map(|mount| mount.split(':').next())).collect()
}

/// The files to which the member logs, each with the name of its setting.
fn log_files(description: &Description) -> impl Iterator<Item = (&'static str, &str)> {
    let audit_log = given(description, "audit-log-path").filter(|file| *file != "-");
    let outputs = given(description, "log-outputs").into_iter().flat_map(|list| list.split(','));
    let outputs = outputs.map(str::trim).filter(|file| *file != "default");
    (audit_log.into_iter().map(|file| ("audit-log-path", file)))
        .chain(outputs.map(|file| ("log-outputs", file)))
        .filter(|(_, file)| !["stdout", "stderr", "systemd/journal"].contains(file))
}

/// All variables of a member whose folder `certs` is installed as `certs_dir`.
pub(super) fn variables(
    description: &Description,
    member: &Member,
    certs_dir: &str,
) -> BTreeMap<String, String> {
    let file = |name: &str| format!("{certs_dir}/{name}");
    let mut flags = vec![
        ("name", member.name.clone()),
        ("data-dir", DEFAULT_DATA_DIR.to_owned()),
        ("advertise-client-urls", member.host.client_url()),
        ("initial-advertise-peer-urls", description.peer_url(&member.host)),
        ("listen-client-urls", description.bind_host(member).client_url()),
        // As in Go, this wildcard takes IPv6 too.
        ("listen-peer-urls", "https://0.0.0.0:2380".to_owned()),
        ("listen-metrics-urls", "http://127.0.0.1:2381,https://0.0.0.0:2382".to_owned()),
        ("initial-cluster", description.initial_cluster()),
        ("initial-cluster-state", "existing".to_owned()),
        ("initial-cluster-token", description.token.clone()),
        ("cert-file", file("server.pem")),
        ("key-file", file("server-key.pem")),
        ("peer-cert-file", file("peer.pem")),
        ("peer-key-file", file("peer-key.pem")),
        ("peer-trusted-ca-file", file("ca.pem")),
        ("peer-client-cert-auth", "true".to_owned()),
        ("peer-cert-allowed-cn", "peer".to_owned()),
        // The Compose file turns it on by default.
        ("auto-replace", "false".to_owned()),
    ];
    if description.has_initial_root_password {
        flags.push(("initial-root-password-file", file(PASSWORD_HASH_FILE)));
    }
    if is_on(description, "client-cert-auth") {
        flags.push(("trusted-ca-file", file("ca.pem")));
    }
    flags.extend(default_snapshot_dir(description).map(|dir| ("snapshot-dir", dir.to_owned())));
    let given = description.settings.iter().filter(|(_, value)| !value.is_empty());
    flags.extend(given.map(|(name, value)| (name.as_str(), value.clone())));
    let variable = |name: &str| format!("ETCD_{}", name.to_ascii_uppercase().replace('-', "_"));
    flags
        .into_iter()
        .map(|(name, value)| (variable(name), value))
        .chain(description.environment.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(more: &str) -> Description {
        Description::parse(&format!("token: t\nmembers: {{a: one}}\n{more}")).expect("a description")
    }

    #[test]
    fn snapshots_follow_the_archive() {
        let snapshot_dir = |description: &Description| {
            variables(description, &description.members[0], "/certs").get("ETCD_SNAPSHOT_DIR").cloned()
        };
        assert_eq!(
            snapshot_dir(&parse("settings: {snapshot-every: 6h}")).as_deref(),
            Some("/backups/snapshots")
        );
        assert_eq!(snapshot_dir(&parse("settings: {snapshot-every: 6h, archive-dir: 's3://a/b'}")), None);
        assert_eq!(snapshot_dir(&parse("")), None);
    }

    #[test]
    fn log_files_get_their_directories() {
        let settings = "settings: {wal-dir: /srv/a/, audit-log-path: /srv/a/audit.log, \
                        log-outputs: 'stderr, /dev/stdout, /srv/b/log, /var/log/kvorum/log, /var/lib/kvorum/log'}\n";
        assert_eq!(other_dirs(&parse(&format!("{settings}for: systemd"))), ["/srv/a/", "/srv/b"]);
        assert_eq!(other_dirs(&parse(settings)), ["/srv/a/", "/srv/b", "/var/log/kvorum"]);
        let compose = "compose: {services: {member: {volumes: [/var/log], tmpfs: '/srv/b:size=1m'}}}";
        assert_eq!(other_dirs(&parse(&format!("{settings}{compose}"))), ["/srv/a/"]);
    }

    #[test]
    fn only_directories_without_a_volume_are_mounted() {
        let settings = "settings: {archive-dir: /backups/1, snapshot-dir: /mnt/a, wal-dir: /fast/wal}\n";
        assert_eq!(other_dirs(&parse(settings)), ["/fast/wal", "/mnt/a"]);
        let compose = "compose: {services: {member: {volumes: ['/nvme:/fast']}}}";
        assert_eq!(other_dirs(&parse(&format!("{settings}{compose}"))), ["/mnt/a"]);
        assert_eq!(
            other_dirs(&parse(&format!("{settings}for: systemd"))),
            ["/fast/wal", "/mnt/a", "/backups/1"]
        );
    }
}

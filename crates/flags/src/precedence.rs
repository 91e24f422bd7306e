//! The exceptions to the rule that variables override the configuration file.
//!
//! etcd ignores its variables beside `--config-file`, and container images export defaults for them.
//!
//! INVARIANT: a variable never weakens the security that the file asks for, and never replaces the file's existing data
//! by an empty directory.

use std::path::{Path, PathBuf};

use crate::settings::{Origin, Settings};
use crate::values::parse_bool;

/// Whether a variable that sets the flag `name` must be ignored. `file` has the settings without variables, and `all`
/// those with them.
pub(crate) fn file_overrides_env_var(name: &str, file: &Settings, all: &Settings) -> bool {
    let (wanted, value) = (file.value(name), all.value(name));
    let is_on = |value| parse_bool(value) == Some(true);
    let has_tls = |prefix: &str| {
        file.is_set(&format!("{prefix}cert-file")) || is_on(file.value(&format!("{prefix}auto-tls")))
    };
    let hides_data = || data_dir(file).join("member").exists() && !data_dir(all).join("member").exists();
    match name {
        "data-dir" => hides_data(),
        "name" => !file.is_set("data-dir") && hides_data(),
        "initial-cluster" => {
            file.is_set(name) && value != wanted && super::defaults::has_unused_initial_cluster(all)
        }
        "wal-dir" => {
            data_dir(file).join("member").exists()
                && is_empty_dir(value)
                && !env_names_other_data_dir(file, all)
        }
        "listen-client-urls" | "advertise-client-urls" | "listen-client-http-urls" => {
            has_tls("") && adds_non_tls_url(wanted, value)
        }
        "listen-peer-urls" | "initial-advertise-peer-urls" => {
            has_tls("peer-") && adds_non_tls_url(wanted, value)
        }
        "listen-metrics-urls" => wanted.contains("https://") && adds_non_tls_url(wanted, value),
        "client-cert-auth" | "peer-client-cert-auth" => is_on(wanted) && !is_on(value),
        "auto-tls" => has_tls("") && is_on(value) != is_on(wanted),
        "peer-auto-tls" => has_tls("peer-") && is_on(value) != is_on(wanted),
        "peer-skip-client-san-verification" => has_tls("peer-") && is_on(value) && !is_on(wanted),
        // Each of these opens another way in.
        "enable-v2"
        | "enable-grpc-gateway"
        | "enable-ui"
        | "discovery-insecure-transport"
        | "discovery-insecure-skip-tls-verify" => file.is_set(name) && is_on(value) && !is_on(wanted),
        // "TLS1.2" sorts before "TLS1.3".
        "tls-min-version" => value < wanted,
        "bcrypt-cost" => file.is_set(name) && value.parse::<u32>().ok() < wanted.parse().ok(),
        "auth-token-ttl" => file.is_set(name) && value.parse::<u64>().ok() > wanted.parse().ok(),
        // Another value may admit others.
        "trusted-ca-file"
        | "peer-trusted-ca-file"
        | "client-crl-file"
        | "peer-crl-file"
        | "client-cert-allowed-cn"
        | "client-cert-allowed-hostname"
        | "peer-cert-allowed-cn"
        | "peer-cert-allowed-hostname"
        | "cipher-suites"
        | "auth-token"
        | "initial-root-password-file"
        | "cors"
        | "ui-cert-users"
        | "host-whitelist"
        | "discovery-cacert" => file.is_set(name) && value != wanted,
        _ => false,
    }
}

/// The data directory that these settings name.
pub fn data_dir(settings: &Settings) -> PathBuf {
    match settings.value("data-dir") {
        "" => format!("{}.etcd", settings.value("name")).into(),
        folder => folder.into(),
    }
}

/// etcd's data in one of its default places, if only the default of our package or image leads away from it, to a directory
/// without data. `/var/lib/etcd` is the working directory of etcd's image.
pub fn find_ignored_etcd_data_dir(settings: &Settings) -> Option<PathBuf> {
    if !matches!(settings.origin("data-dir"), Origin::Package(_))
        || data_dir(settings).join("member").exists()
    {
        return None;
    }
    let name = format!("{}.etcd", settings.value("name"));
    ["", "/var/lib/etcd"]
        .into_iter()
        .map(|parent| PathBuf::from(parent).join(&name))
        .find(|path| datadir::has_etcd_data(path, None))
}

/// Whether the variables name other data that exists, and so stay in force.
fn env_names_other_data_dir(file: &Settings, all: &Settings) -> bool {
    data_dir(all) != data_dir(file) && data_dir(all).join("member").exists()
}

fn is_empty_dir(folder: &str) -> bool {
    datadir::is_empty_dir(Path::new(folder)).unwrap_or(true)
}

/// Whether `urls` has a URL without TLS that `known` lacks.
fn adds_non_tls_url(known: &str, urls: &str) -> bool {
    let is_plain = |url: &str| !url.starts_with("https://") && !url.starts_with("unixs://");
    urls.split(',')
        .map(str::trim)
        .any(|url| is_plain(url) && !known.split(',').any(|known| known.trim() == url))
}

//! What `apply` and `member` must know of a machine's folder. The folder has it as a file, because `member` has no cluster.yaml.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::host::Host;

/// The file in a machine's folder.
pub(super) const SPEC_FILE: &str = "member.json";
/// The variable that tells whether a member runs with the folder's settings.
pub(super) const SETTINGS_DIGEST: &str = "KVORUM_SETTINGS_DIGEST";
pub(super) const INITIAL_CLUSTER: &str = "ETCD_INITIAL_CLUSTER";
pub(super) const INITIAL_CLUSTER_STATE: &str = "ETCD_INITIAL_CLUSTER_STATE";
/// The name of the directory into which a machine installs the certificates.
pub(super) const CERTS_DIR: &str = "current";

pub(super) type Variables = BTreeMap<String, String>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Spec {
    /// `None` under systemd.
    pub(super) image: Option<String>,
    /// A digest of the token, which tells clusters apart.
    pub(super) cluster: String,
    pub(super) variables: Variables,
    /// The further names and addresses in the certificates.
    pub(super) extra_hosts: Vec<String>,
    /// A digest of the folder's other files.
    pub(super) files: String,
    /// A digest of the files of Prometheus and Grafana, including the Compose files.
    pub(super) monitoring: String,
    /// Whether those two should run on this machine.
    pub(super) is_monitor: bool,
}

impl Spec {
    /// The value of a flag, or an empty text.
    pub(super) fn flag(&self, name: &str) -> &str {
        flag_in(&self.variables, name)
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        flags::values::parse_bool(self.flag(name)) == Some(true)
    }

    /// The name, the host and the peer URL of each member.
    pub(super) fn members(&self) -> Vec<(&str, Host, &str)> {
        let entries = self.flag("initial-cluster").split(',').filter_map(|entry| entry.split_once('='));
        entries.filter_map(|(name, url)| Some((name, Host::of_peer_url(url)?, url))).collect()
    }

    /// Whether data without users would stay closed to other machines.
    pub(super) fn is_protected(&self) -> bool {
        !self.flag("initial-root-password-file").is_empty()
            || is_loopback_url(self.flag("listen-client-urls"))
    }
}

pub(super) fn flag_in<'a>(variables: &'a Variables, name: &str) -> &'a str {
    let value = flags::Flag::named(name).and_then(|flag| variables.get(&flag.env_var_name()));
    value.map_or("", String::as_str)
}

pub(super) fn is_loopback_url(url: &str) -> bool {
    match host_of_url(url) {
        Some(Host::Address(address)) => address.is_loopback(),
        Some(host) => host.is_local(),
        None => false,
    }
}

/// The host of a URL with any scheme and port.
pub(super) fn host_of_url(url: &str) -> Option<Host> {
    Host::parse(url.split_once("://")?.1.rsplit_once(':')?.0).ok()
}

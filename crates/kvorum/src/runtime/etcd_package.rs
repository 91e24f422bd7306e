//! Warns if the data is in the directory of Debian's package `etcd-server`, whose purge deletes it.

use std::path::Path;

use telemetry::Registry;

use crate::config::Config;

const ETCD_HOME: &str = "/var/lib/etcd";
/// It exists from the installation of the package until its purge, also after its removal.
const PURGE_SCRIPT: &str = "/var/lib/dpkg/info/etcd-server.postrm";

pub(super) fn report_risk_of_purge(config: &Config, registry: &Registry) {
    let home = Path::new(ETCD_HOME).canonicalize().ok().filter(|_| Path::new(PURGE_SCRIPT).exists());
    let log = datadir::member_dir(&config.data_dir).join("wal");
    let parents = [&config.data_dir, &log].into_iter().chain(&config.wal_dir).flat_map(|dir| dir.ancestors());
    let is_at_risk = home.is_some_and(|home| {
        parents.filter_map(|dir| dir.canonicalize().ok()).any(|dir| dir.starts_with(&home))
    });
    if is_at_risk {
        tracing::warn!(
            "a purge of the package etcd-server would delete this member's data in /var/lib/etcd; see Move the data out of \
             etcd's directory in docs/operations/install.md"
        );
    }
    let help = "1 if a purge of Debian's package etcd-server would delete the data of this member, else 0.";
    registry.gauge("kvorum_data_in_etcd_package_dir", help, &[]).set(f64::from(u8::from(is_at_risk)));
}

//! A server that data is moved from or to, Kvorum or a version of etcd, with its command-line tool.

use std::path::{Path, PathBuf};
use std::process::Command;

use ::tests::cluster::ClusterConfig;
use ::tests::operator_actions::KEEP_HISTORY;
use ::tests::{Cluster, EtcdRelease, ServerBinary, etcdctl};
use anyhow::{Context, bail};

/// The program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerKind {
    Kvorum,
    Etcd(EtcdRelease),
}

impl ServerKind {
    pub(crate) fn cluster_config(self) -> anyhow::Result<ClusterConfig> {
        let (program, own): (ServerBinary, &[&str]) = match self {
            Self::Kvorum => (ServerBinary::kvorum()?, &[]),
            Self::Etcd(release) => {
                (ServerBinary::etcd_release(release)?, &["--enable-v2=true", "--snapshot-count=200"])
            }
        };
        // Each command checks a password, and the cost of that is not tested here.
        Ok(ClusterConfig::new(&program, 1).with_flags(&["--bcrypt-cost=4"]).with_flags(own))
    }

    /// Runs the command-line tool and returns its output.
    pub(crate) fn run_cli(self, words: &[&str]) -> anyhow::Result<String> {
        let release = match self {
            Self::Kvorum => return etcdctl::kvorumctl(words),
            Self::Etcd(release) => release,
        };
        let mut command = Command::new(release.program("etcdctl")?);
        let output =
            command.env_clear().env("ETCDCTL_API", "3").args(words).output().context("run etcdctl")?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() {
            bail!(
                "{words:?} fails with {}: {printed}{}",
                output.status,
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(printed)
    }

    /// Restores `file` with the program's own tool as in a planned move, and starts a server with it.
    pub(crate) fn restore_and_start(self, file: &Path, more: &[&str]) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::new_unstarted(&self.cluster_config()?)?;
        let (setup, dir) = (cluster.member(0).setup.clone(), cluster.member(0).data_dir());
        let file = file.to_string_lossy().into_owned();
        let flags = [
            format!("--name={}", setup.name),
            format!("--initial-cluster={}", setup.initial_cluster),
            "--initial-cluster-token=moved".to_owned(),
            format!("--initial-advertise-peer-urls={}", setup.peer_url()),
            format!("--data-dir={}", dir.display()),
        ];
        let mut words = vec!["snapshot", "restore", &file];
        words.extend(flags.iter().map(String::as_str));
        words.extend(more);
        if self == Self::Kvorum {
            words.extend(KEEP_HISTORY);
        }
        if let Err(refused) = self.run_cli(&words) {
            // There is nothing to keep for an analysis.
            cluster.mark_passed()?;
            return Err(refused);
        }
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Saves a snapshot of the member, as root, with the program's own tool.
    pub(crate) fn save_snapshot(self, cluster: &Cluster, name: &str) -> anyhow::Result<PathBuf> {
        let file = cluster.dir().join(name);
        let endpoint = format!("--endpoints={}", cluster.member(0).setup.client_url());
        self.run_cli(&[
            &endpoint,
            crate::migration::data::ROOT,
            "snapshot",
            "save",
            &file.to_string_lossy(),
        ])?;
        Ok(file)
    }
}

//! Completes a [`Config`] for a start with what depends on files, on other variables and on the machine, and checks the result.

use std::error::Error;
use std::path::PathBuf;

use backup_store::{Access, Location};
use flags::precedence::find_ignored_etcd_data_dir;
use flags::settings::Settings;
use lifecycle::InitialClusterSource;

use crate::config::shared::SharedSettings;
use crate::config::urls::WildcardClientUrl;
use crate::config::{Config, audit, bitnami, discovery, memory, root_password, traces};

/// A member would start empty beside the data that it should take over.
#[derive(Debug, thiserror::Error)]
#[error("there is data of etcd in {}, but the default data directory is another, empty one: choose with --data-dir", .0.display())]
struct IgnoredEtcdDataError(PathBuf);

impl Config {
    /// The configuration with which a member starts.
    pub(crate) fn load(
        settings: &Settings,
        environment: &[(String, String)],
    ) -> Result<Self, Box<dyn Error>> {
        if let Some(path) = find_ignored_etcd_data_dir(settings) {
            return Err(IgnoredEtcdDataError(path).into());
        }
        let mut config = Self::read(settings)?;
        let secure_metrics = config.listen_metrics_urls.iter().find(|url| url.scheme().is_tls());
        if let Some(url) = secure_metrics.filter(|_| !config.client_security.has_certificate()) {
            return Err(format!("the metrics URL {url} needs --cert-file and --key-file").into());
        }
        config.startup.backup_access = backup_access(settings, &config, environment)?;
        if let Some(backups) = &mut config.server.backups {
            backups.access = config.startup.backup_access.clone();
            let has_bucket = backups
                .archive_dir
                .iter()
                .chain([&backups.snapshot_dir])
                .any(|path| backup_store::is_url(path));
            let ca = environment.iter().find(|(name, _)| has_bucket && name == "AWS_CA_BUNDLE");
            config.bucket_ca = ca.map(|(_, path)| path.trim().into());
        }
        config.startup.ignored_settings =
            bitnami::ignored_settings(&config.data_dir, bitnami::DATA_DIR.as_ref(), environment);
        discovery::read_settings(settings, &mut config.startup)?;
        config.server.auth.initial_root_password = root_password::read(settings);
        if config.startup.rejoins {
            config.check_rejoin()?;
        }
        let site = Some(settings.value("site").to_owned()).filter(|name| !name.is_empty());
        config.startup.site =
            site.map(TryInto::try_into).transpose().map_err(|error| format!("--site: {error}"))?;
        let may_bootstrap = !config.startup.params.joins;
        config.server.cluster.site =
            config.startup.site.clone().map(|site| types::MemberSite::new(site, may_bootstrap));
        config.audit = audit::read_settings(settings, &config.log)?;
        let memory = &mut config.server.memory;
        memory.limit = memory::memory_limit(settings);
        (memory.database_bytes, config.gateway_limits) = config.budgets.fit(memory.limit);
        config.traces = traces::read_settings(settings, environment)?;
        config.shared_settings = SharedSettings::read(settings, &config);
        Ok(config)
    }

    /// Whether others than members can connect to the peer port, by the files as they are now.
    pub(crate) fn is_peer_port_open(&self) -> bool {
        !self.peer_network_trusted
            && !self.peer_security.excludes_clients(&self.listen_peer_urls, &self.client_security)
    }

    /// For a peer port that has TLS, and is open all the same.
    pub(crate) fn peer_port_warning(&self) -> Option<&'static str> {
        let has_tls = self.listen_peer_urls.iter().any(|url| url.scheme().is_tls());
        (has_tls && self.is_peer_port_open()).then_some(
            "the peer port may accept clients, who can then occupy its connections: use only https there, with --peer-trusted-ca-file and \
             --peer-cert-allowed-cn",
        )
    }

    /// For a flag that has nothing to act on.
    pub(crate) fn compaction_warning(&self) -> Option<&'static str> {
        let storage = &self.server.storage;
        (storage.auto_compaction_at_quota && storage.quota_backend_bytes.is_none()).then_some(
            "--auto-compaction-at-quota has no effect, because a negative --quota-backend-bytes turns the quota off",
        )
    }

    /// For each advertised client URL that means another machine to each client.
    pub(crate) fn wildcard_warnings(&self) -> impl Iterator<Item = WildcardClientUrl> {
        let urls = self.advertise_client_urls.iter().filter(|url| membership::is_wildcard(url));
        urls.map(|url| WildcardClientUrl { flag: "advertise-client-urls", url: url.to_string() })
    }

    fn check_rejoin(&self) -> Result<(), RejoinConfigError> {
        if self.startup.v3_discovery.is_some()
            || !matches!(
                self.startup.params.source,
                InitialClusterSource::List(_) | InitialClusterSource::Alone
            )
        {
            return Err(RejoinConfigError::Discovery);
        }
        // Its cluster needs it, and it refuses the joins instead.
        let has_data = datadir::has_wal(&self.data_dir)
            && self.peer_security.requires_certificates(&self.listen_peer_urls);
        if self.server.cluster.auto_rejoin && !has_data && self.is_peer_port_open() {
            return Err(RejoinConfigError::OpenPeerPort);
        }
        Ok(())
    }
}

/// Why `--auto-rejoin` cannot be used.
#[derive(Debug, thiserror::Error)]
enum RejoinConfigError {
    #[error(
        "--auto-rejoin and --auto-replace need the members in --initial-cluster, and cannot use discovery"
    )]
    Discovery,
    #[error(
        "with --auto-rejoin, whoever reaches the peer port can become a member: use https with --peer-trusted-ca-file, and \
         --peer-cert-allowed-cn or a CA that clients do not have; or set --peer-network-trusted if only members reach it"
    )]
    OpenPeerPort,
}

fn backup_access(
    settings: &Settings,
    config: &Config,
    environment: &[(String, String)],
) -> Result<Access, Box<dyn Error>> {
    let access = Access::from_environment(environment.iter().map(|(name, value)| (name, value)))
        .with_recipients(settings.value("backup-recipients"))
        .map_err(|error| format!("--backup-recipients: {error}"))?;
    let Some(backups) = &config.server.backups else {
        let unused = crate::config::ConfigError::NoBackupFolder("backup-recipients");
        return if access.encrypts() { Err(unused.into()) } else { Ok(access) };
    };
    for (flag, path) in
        [("archive-dir", backups.archive_dir.as_ref()), ("snapshot-dir", Some(&backups.snapshot_dir))]
    {
        let Some(path) = path else { continue };
        // It would be taken for a directory, which is lost with the machine.
        if !backup_store::is_url(path) && path.to_string_lossy().contains("://") {
            return Err(format!(
                "--{flag} must be a directory or s3://bucket/prefix; AWS_ENDPOINT_URL names the server"
            )
            .into());
        }
        if backup_store::is_url(path) {
            flags::quotes::check_bucket_variables(environment)?;
        }
        Location::open(path, &access).map_err(|error| format!("--{flag}: {error}"))?;
    }
    Ok(access)
}

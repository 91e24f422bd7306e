//! All settings of a member. The fields of [`Config`] are fixed by the releases, so it is only a part of them.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use bootstrap::{BootstrapParams, InitialClusterSource};
use bucket::{Access, Location};
use startup::StartupSettings;

use crate::config::urls::WildcardClientUrl;
use crate::config::{Config, InitialState, bitnami, bool_flag, discovery, memory, traces, u64_flag};
use crate::flags::feature_gates::compact_hash_check_interval;
use crate::flags::precedence::find_ignored_etcd_data_dir;
use crate::flags::settings::Settings;

/// What a member is started with.
#[expect(clippy::struct_excessive_bools, reason = "each is a separate setting")]
pub(crate) struct MemberConfig {
    pub(crate) base: Config,
    pub(crate) startup: StartupSettings,
    /// What the server gets beyond `base`. A start adds what exists only while the member runs.
    pub(crate) options: server::StartOptions,
    /// `--peer-network-trusted`.
    trusts_peer_network: bool,
    pub(crate) has_console: bool,
    /// `AWS_CA_BUNDLE`, if backups go to a bucket.
    pub(crate) bucket_ca: Option<PathBuf>,
    /// `--standby-stale-reads=false`.
    pub(crate) refuses_stale_reads: bool,
    /// `--force-new-cluster` as the next start will find it, even if a restart in place has ignored it.
    pub(crate) has_force_flag: bool,
    pub(crate) audit: Option<audit::AuditSettings>,
    pub(crate) compact_hash_check: Option<Duration>,
    /// The budgets of `base` before they were fitted to the memory limit. `None` if they stay as they are.
    pub(crate) budgets: Option<memory::MemoryBudgets>,
}

/// A member would start empty beside the data that it should take over.
#[derive(Debug, thiserror::Error)]
#[error("there is data of etcd in {}, but the default data directory is another, empty one: choose with --data-dir", .0.display())]
struct IgnoredEtcdDataError(PathBuf);

/// Every setting that [`Config`] lacks is off.
impl From<Config> for MemberConfig {
    fn from(base: Config) -> Self {
        let params = BootstrapParams {
            name: base.name.clone(),
            peer_urls: base.advertise_peer_urls.clone(),
            token: base.token.clone(),
            source: base.initial.clone(),
            joins: base.initial_state == InitialState::Existing,
            name_server: None,
            tls: None,
        };
        let mut startup = StartupSettings::new(params, base.data_dir.clone());
        (startup.wal_dir, startup.force_new_cluster) = (base.wal_dir.clone(), base.force_new_cluster);
        startup.election = base.election;
        startup.client_urls = base.advertise_client_urls.iter().map(ToString::to_string).collect();
        let listened = base.listen_client_urls.iter().chain(&base.listen_client_http_urls);
        startup.client_ports = listened.filter_map(super::urls::tcp_port).collect();
        if let Some(backups) = &base.backups {
            (startup.snapshot_dir, startup.archive_dir) =
                (Some(backups.snapshots.clone()), backups.archive.clone());
        }
        let mut options = server::StartOptions::default();
        options.cluster_token.clone_from(&base.token);
        Self {
            has_force_flag: base.force_new_cluster,
            base,
            startup,
            options,
            trusts_peer_network: false,
            has_console: false,
            bucket_ca: None,
            refuses_stale_reads: false,
            audit: None,
            compact_hash_check: None,
            budgets: None,
        }
    }
}

impl MemberConfig {
    pub(crate) fn read(
        settings: &Settings,
        environment: &[(String, String)],
    ) -> Result<Self, Box<dyn Error>> {
        if let Some(path) = find_ignored_etcd_data_dir(settings) {
            return Err(IgnoredEtcdDataError(path).into());
        }
        let mut config = Self::from(Config::read(settings)?);
        config.startup.has_default_route_url =
            super::urls::is_peer_url_replaced(settings, &config.base.advertise_peer_urls);
        let secure_metrics = config.base.listen_metrics_urls.iter().find(|url| url.scheme().is_tls());
        if let Some(url) = secure_metrics.filter(|_| !config.base.client_security.has_certificate()) {
            return Err(format!("the metrics URL {url} needs --cert-file and --key-file").into());
        }
        config.startup.backup_access = backup_access(settings, &config.base, environment)?;
        config.options.backup_access = config.startup.backup_access.clone();
        config.startup.ignored_settings =
            bitnami::ignored_settings(&config.base.data_dir, bitnami::DATA_DIR.as_ref(), environment);
        let has_bucket = config
            .startup
            .archive_dir
            .iter()
            .chain(&config.startup.snapshot_dir)
            .any(|path| bucket::is_url(path));
        config.bucket_ca = environment
            .iter()
            .find(|(name, _)| has_bucket && name == "AWS_CA_BUNDLE")
            .map(|(_, path)| path.trim().into());
        discovery::read_settings(settings, &mut config.startup)?;
        config.trusts_peer_network = bool_flag(settings, "peer-network-trusted");
        config.options.waives_v2_root = !bool_flag(settings, "require-v2-root");
        config.options.initial_root_password = super::root_password::read(settings);
        config.options.level_max =
            u32::try_from(u64_flag(settings, "max-level")).ok().filter(|level| *level > 0);
        config.options.auto_rejoin = bool_flag(settings, "auto-rejoin");
        config.startup.rejoins = config.options.auto_rejoin || bool_flag(settings, "auto-replace");
        config.options.auto_replace = config.startup.rejoins;
        if config.startup.rejoins {
            config.check_rejoin()?;
        }
        let site = Some(settings.value("site").to_owned()).filter(|name| !name.is_empty());
        config.startup.site =
            site.map(TryInto::try_into).transpose().map_err(|error| format!("--site: {error}"))?;
        let may_bootstrap = !config.startup.params.joins;
        config.options.site =
            config.startup.site.clone().map(|site| types::MemberSite::new(site, may_bootstrap));
        config.refuses_stale_reads = !bool_flag(settings, "standby-stale-reads");
        config.has_console = bool_flag(settings, "enable-ui");
        config.audit = super::audit::read_settings(settings, &config.base.log)?;
        config.compact_hash_check = compact_hash_check_interval(settings, &config.base.gates);
        config.options.memory_limit = memory::memory_limit(settings);
        config.options.shrinks_caches = !settings.is_set("database-memory");
        config.options.allows_growth = !bool_flag(settings, "refuse-growth");
        config.options.compacts_at_quota = bool_flag(settings, "auto-compaction-at-quota");
        let budgets = config.budgets.insert(memory::MemoryBudgets::new(&config.base, settings));
        config.options.allows_large_v2_listings = budgets.flags.responses.is_none();
        (config.base.database_memory_bytes, config.base.gateway_limits) =
            budgets.fit(config.options.memory_limit);
        config.base.traces = traces::read_settings(settings, environment)?;
        Ok(config)
    }

    /// Tells whether others than members can use the peer port, by the files as they are at each call.
    pub(crate) fn peer_port_check(&self) -> impl Fn() -> bool + use<> {
        let (base, is_trusted) = (self.base.clone(), self.trusts_peer_network);
        move || {
            !is_trusted && !base.peer_security.excludes_clients(&base.listen_peer_urls, &base.client_security)
        }
    }

    /// For a peer port that has TLS, and is open all the same.
    pub(crate) fn peer_port_warning(&self) -> Option<&'static str> {
        let has_tls = self.base.listen_peer_urls.iter().any(|url| url.scheme().is_tls());
        (has_tls && self.peer_port_check()()).then_some(
            "the peer port may accept clients, who can then act as members: use only https there, with --peer-trusted-ca-file and \
             --peer-cert-allowed-cn",
        )
    }

    /// For a flag that has nothing to act on.
    pub(crate) fn compaction_warning(&self) -> Option<&'static str> {
        (self.options.compacts_at_quota && self.base.quota_bytes.is_none()).then_some(
            "--auto-compaction-at-quota has no effect, because a negative --quota-backend-bytes turns the quota off",
        )
    }

    /// For each advertised client URL that means another machine to each client.
    pub(crate) fn wildcard_warnings(&self) -> impl Iterator<Item = WildcardClientUrl> {
        let urls = self.base.advertise_client_urls.iter().filter(|url| members::is_wildcard(url));
        urls.map(|url| WildcardClientUrl { flag: "advertise-client-urls", url: url.to_string() })
    }

    fn check_rejoin(&self) -> Result<(), RejoinConfigError> {
        let base = &self.base;
        if self.startup.v3_discovery.is_some()
            || !matches!(base.initial, InitialClusterSource::List(_) | InitialClusterSource::Alone)
        {
            return Err(RejoinConfigError::Discovery);
        }
        // Its cluster needs it, and it refuses the joins instead.
        let has_data = folder::has_wal(&base.data_dir)
            && base.peer_security.requires_certificates(&base.listen_peer_urls);
        if self.options.auto_rejoin && !has_data && self.peer_port_check()() {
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
    let Some(backups) = &config.backups else {
        let unused = crate::config::ConfigError::NoBackupFolder("backup-recipients");
        return if access.encrypts() { Err(unused.into()) } else { Ok(access) };
    };
    for (flag, path) in
        [("archive-dir", backups.archive.as_ref()), ("snapshot-dir", Some(&backups.snapshots))]
    {
        let Some(path) = path else { continue };
        // It would be taken for a directory, which is lost with the machine.
        if !bucket::is_url(path) && path.to_string_lossy().contains("://") {
            return Err(format!(
                "--{flag} must be a directory or s3://bucket/prefix; AWS_ENDPOINT_URL names the server"
            )
            .into());
        }
        if bucket::is_url(path) {
            crate::flags::quotes::check_bucket_variables(environment)?;
        }
        Location::open(path, &access).map_err(|error| format!("--{flag}: {error}"))?;
    }
    Ok(access)
}

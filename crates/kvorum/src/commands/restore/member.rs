//! The settings of the member that is restored.
//!
//! They come from the systemd unit, unless the command's own flags and variables name another data directory. Only the settings
//! that a restore needs are interpreted, so it also works where a certificate is still missing.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use flags::parse::{ParsedArgs, parse};
use flags::precedence;
use flags::quotes::QuotedValue;
use flags::settings::{Origin, Settings};
use flags::values::parse_bool;
use lifecycle::{BootstrapParams, InitialClusterSource};
use membership::InitialCluster;
use restore::{BumpOptions, MemberSpec, OldData};
use server::InitialRootPassword;
use types::MemberUrl;

use super::CommandError;
use super::options::{RestoreOptions, absolute};
use super::unit::{UNIT, Unit};
use crate::config::root_password;

pub(super) struct ConfiguredMember {
    pub(super) spec: MemberSpec,
    pub(super) data_dir: PathBuf,
    pub(super) wal_dir: Option<PathBuf>,
    pub(super) snapshot_dir: Option<PathBuf>,
    pub(super) archive_dir: Option<PathBuf>,
    pub(super) root_password: Option<InitialRootPassword>,
    pub(super) v2_bridge_prefix: Option<String>,
    /// It has the credentials for buckets.
    pub(super) environment: BTreeMap<String, String>,
    pub(super) quoted: Vec<QuotedValue>,
    /// Whether a setting names the data directory.
    is_located: bool,
    /// Whether a setting names the member.
    is_named: bool,
    /// What turns `--force-new-cluster` on.
    forced_by: Option<Origin>,
    origin: &'static str,
}

impl ConfiguredMember {
    pub(super) fn find(
        options: &RestoreOptions,
        environment: &[(String, String)],
    ) -> Result<Self, CommandError> {
        let own = Self::read(options, Vec::new(), environment.iter().cloned().collect())?;
        if !own.is_located {
            return match Unit::load()? {
                Some(unit) => Self::read_unit(options, unit, &own),
                None if own.data_dir.exists() => Ok(own),
                None => Err(CommandError::NoDataDir),
            };
        }
        let is_same_member = |unit: &Unit| {
            Self::read_unit(&RestoreOptions::default(), unit.clone(), &own)
                .is_ok_and(|member| is_same_place(&member.data_dir, &own.data_dir))
        };
        match Unit::load().ok().flatten().filter(is_same_member) {
            Some(unit) => Self::read_unit(options, unit, &own),
            None => Ok(own),
        }
    }

    /// Refuses settings with which each machine could become a cluster of its own.
    pub(super) fn check_settings(&self, old: &OldData) -> Result<(), CommandError> {
        let MemberSpec { name, members, token, .. } = &self.spec;
        let was_alone = matches!(&old.members[..], [sole] if sole.name == *name);
        if members.is_empty() && !self.is_named && !was_alone {
            return Err(CommandError::NoSettings);
        }
        let listed = InitialCluster::parse(members).and_then(|list| list.members(token));
        match &self.forced_by {
            Some(origin) if listed.is_ok_and(|all| all.len() > 1) => {
                Err(CommandError::Forced(origin.clone()))
            }
            _ => Ok(()),
        }
    }

    fn read_unit(options: &RestoreOptions, mut unit: Unit, own: &Self) -> Result<Self, CommandError> {
        // A member may only write to its bucket, so the operator's credentials come first.
        if own.environment.contains_key("AWS_ACCESS_KEY_ID") {
            unit.environment.remove("AWS_SESSION_TOKEN");
        }
        let is_setting = |name: &str| name.starts_with("ETCD_") || name.starts_with("KVORUM_");
        unit.environment.extend(own.environment.clone().into_iter().filter(|(name, _)| !is_setting(name)));
        let failed = |error| CommandError::Unit(unit.working_dir.clone(), error);
        let previous = std::env::current_dir().map_err(failed)?;
        // It does not exist before the first start.
        let entered = std::env::set_current_dir(&unit.working_dir);
        let member = Self::read(options, unit.arguments, unit.environment);
        // The member's user may be unable to return to root's directory, where it could not read a file either.
        drop(std::env::set_current_dir(&previous));
        let member = member?;
        if member.data_dir.parent() == Some(&previous) {
            entered.map_err(failed)?;
        }
        Ok(Self { origin: UNIT, ..member })
    }

    fn read(
        options: &RestoreOptions,
        mut arguments: Vec<String>,
        environment: BTreeMap<String, String>,
    ) -> Result<Self, CommandError> {
        arguments.extend_from_slice(&options.member_flags);
        let parsed = parse(arguments, environment.clone())
            .map_err(|error| CommandError::Settings(error.to_string()))?;
        let ParsedArgs::Run(mut settings) = parsed else { return Err(CommandError::NoDataDir) };
        settings.read_file().map_err(|error| CommandError::Settings(error.to_string()))?;
        settings.check_paths().map_err(CommandError::Settings)?;
        let mut quoted = settings.quoted_values();
        for (flag, value) in
            [("--initial-cluster", &options.members), ("--initial-cluster-token", &options.token)]
        {
            quoted
                .extend(value.as_deref().and_then(stdx::strip_quotes).map(|_| QuotedValue(flag.to_owned())));
        }
        let path = |name| settings.path_value(name).as_deref().map(absolute);
        let (snapshot_dir, archive_dir) = (path("snapshot-dir"), path("archive-dir"));
        let listed = settings.is_set("initial-cluster").then(|| settings.value("initial-cluster").to_owned());

        let mut spec = MemberSpec::default();
        settings.value("name").clone_into(&mut spec.name);
        spec.members = options.members.clone().or(listed).unwrap_or_default();
        spec.peer_urls = match listed_peer_urls(&settings, &spec.members) {
            Some(urls) => urls.iter().map(MemberUrl::as_str).collect::<Vec<_>>().join(","),
            None => settings.value("initial-advertise-peer-urls").to_owned(),
        };
        spec.are_peer_urls_set = settings.is_set("initial-advertise-peer-urls");
        spec.token =
            options.token.clone().unwrap_or_else(|| settings.value("initial-cluster-token").to_owned());
        (spec.are_members_confirmed, spec.is_token_final) =
            (options.members.is_some(), options.token.is_some());
        let max_level = crate::config::max_level(&settings);
        (spec.bump, spec.skip_hash_check) =
            (BumpOptions { max_level, ..options.bump }, options.skips_hash_check);
        let root_password = root_password::read(&settings);
        spec.may_lack_auth = options.allows_no_auth || root_password.is_some();
        spec.backup_locations = archive_dir.iter().chain(&snapshot_dir).cloned().collect();
        spec.backup_locations.dedup();
        Ok(Self {
            spec,
            data_dir: absolute(&precedence::data_dir(&settings)),
            wal_dir: path("wal-dir"),
            snapshot_dir,
            archive_dir,
            root_password,
            v2_bridge_prefix: Some(settings.value("v2-bridge-prefix").to_owned())
                .filter(|prefix| !prefix.is_empty()),
            environment,
            quoted,
            is_located: settings.is_set("data-dir") || settings.is_set("config-file"),
            is_named: settings.is_set("name"),
            forced_by: (parse_bool(settings.value("force-new-cluster")) == Some(true))
                .then(|| settings.origin("force-new-cluster").clone()),
            origin: "this command's flags, variables and --config-file",
        })
    }
}

pub(super) fn is_same_place(one: &Path, other: &Path) -> bool {
    absolute(one) == absolute(other) || datadir::is_same_file(one, other)
}

/// The member's peer URLs as `list` spells them. As at a start, a host name may stand for its address.
fn listed_peer_urls(settings: &Settings, list: &str) -> Option<Vec<MemberUrl>> {
    let name = settings.value("name");
    if !settings.is_set("initial-advertise-peer-urls") {
        return InitialCluster::parse(list).ok()?.peer_urls(name).map(<[_]>::to_vec);
    }
    let mut params = BootstrapParams {
        name: name.to_owned(),
        peer_urls: types::parse_urls(settings.value("initial-advertise-peer-urls").split(',')).ok()?,
        token: String::new(),
        source: InitialClusterSource::List(list.to_owned()),
        joins: false,
        name_server: None,
        tls: None,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    runtime.block_on(lifecycle::align_own_urls(&mut params));
    Some(params.peer_urls)
}

impl fmt::Display for ConfiguredMember {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Such a URL has a password.
        let show = |path: &PathBuf| match path.to_string_lossy() {
            text if backup_store::is_url(path) && text.contains('@') => "(not shown)".to_owned(),
            text => text.into_owned(),
        };
        write!(out, "The member's settings, from {}:", self.origin)?;
        for (name, value) in [
            ("name", Some(self.spec.name.clone())),
            ("initial-advertise-peer-urls", Some(self.spec.peer_urls.clone())),
            ("initial-cluster", Some(self.spec.members.clone()).filter(|list| !list.is_empty())),
            ("data-dir", Some(show(&self.data_dir))),
            ("wal-dir", self.wal_dir.as_ref().map(show)),
            ("snapshot-dir", self.snapshot_dir.as_ref().map(show)),
            ("archive-dir", self.archive_dir.as_ref().map(show)),
        ] {
            write!(out, "\n  {name:<29}{}", value.as_deref().unwrap_or("(not set)"))?;
        }
        Ok(())
    }
}

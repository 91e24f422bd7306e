//! Gives [`Starting`] its events, and carries out its actions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use datadir::DataDirError;
use lifecycle::decision::{
    Answer, BackupState, Decision, DirectoryState, RefuseReason, StartFlags, StartKind, WaitReason, decide,
};
use lifecycle::state_machine::{StartAction, StartEvent, Starting};
use lifecycle::{BootstrapConfig, BootstrapParams, InitialClusterSource, MemberStatus, StatusPoller};
use migration::conversion::{self, PeerPortContent};
use restore::StagingDir;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{info, warn};
use transport::{RouteResponse, STATUS_PATH};
use types::{ClusterId, MemberCondition, MemberState, NextStep};

use crate::peer_port::RouteHandler;
use crate::{StartupError, StartupSettings, backups, directory, v3_discovery};

/// The pause between two requests to one peer.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How the member opens its data directory.
#[derive(Debug)]
pub enum StartMode {
    /// It has data. As in etcd, the bootstrap flags do not count.
    Restart,
    /// It creates its data, to bootstrap or to join a cluster.
    Create(BootstrapConfig),
}

/// One start of a member.
pub struct Startup {
    settings: StartupSettings,
    /// The lock on etcd's data, if there is any.
    staging: Option<StagingDir>,
    directory: Option<DirectoryState>,
    process: u64,
    audit: Option<Arc<audit::AuditLog>>,
    /// When a running member of its cluster has last looked for a peer here.
    called_at: watch::Sender<Option<Instant>>,
    /// The same for any other cluster.
    other_call: watch::Sender<Option<(ClusterId, Instant)>>,
    status: watch::Sender<MemberStatus>,
    conversion: watch::Sender<Option<PeerPortContent>>,
    condition: watch::Sender<MemberCondition>,
}

/// Fails if a start would, for a reason that needs no other member. A member may be running on the directory.
pub async fn check_locally(settings: &StartupSettings) -> Result<(), StartupError> {
    let mut settings = settings.clone();
    lifecycle::align_own_urls(&mut settings.params).await;
    let (directory, is_running) = match directory::inspect(&settings) {
        Err(StartupError::Folder(DataDirError::InUse { .. })) => {
            let Some(running) = directory::read_unlocked(&settings) else { return Ok(()) };
            (DirectoryState::Intact(Box::new(running)), true)
        }
        directory => (directory?, false),
    };
    let mut flags = start_flags(&settings, lifecycle::config_from_flags(&settings.params), 0);
    flags.logged_members = directory::logged_members(&settings, &directory);
    let unasked = Answer::new("", lifecycle::decision::Reply::Pending);
    match decide(&flags, &directory, &[unasked], &BackupState::Unlisted) {
        Decision::Refuse(reason) => Err(refusal(&settings, reason)),
        _ if matches!(directory, DirectoryState::Intact(_)) => {
            Ok(directory::check_reopens(&settings, is_running)?)
        }
        _ => Ok(()),
    }
}

/// Fails if backups would keep this member from starting. If that depends on the other members, or the backups cannot be listed,
/// it returns a warning.
pub async fn check_backups(settings: &StartupSettings) -> Result<Option<String>, StartupError> {
    if settings.has_data() || settings.is_being_restored() || settings.params.joins {
        return Ok(None);
    }
    let mut settings = settings.clone();
    lifecycle::align_own_urls(&mut settings.params).await;
    let flags = start_flags(&settings, lifecycle::config_from_flags(&settings.params), 0);
    let is_listed = settings.v3_discovery.is_none()
        && matches!(settings.params.source, InitialClusterSource::Alone | InitialClusterSource::List(_));
    match backups::list(&settings, &flags.members).await {
        BackupState::None | BackupState::Unlisted => Ok(None),
        BackupState::Unreadable(why) => Ok(Some(format!(
            "this member has no data, and cannot bootstrap a cluster until it can list the backups: {why}"
        ))),
        BackupState::Found { location, command } if is_listed && flags.would_bootstrap_alone() => {
            Err(refusal(&settings, RefuseReason::BackupsExist { location, command }))
        }
        BackupState::Found { location, .. } => Ok(Some(format!(
            "this member has no data, and {location} has backups, so it starts only if its cluster runs. If all data is \
             lost, run `kvorum restore` for each member. To start an empty cluster on purpose, move those backups away"
        ))),
    }
}

impl Startup {
    /// Locks etcd's data, if the directory has any. This reads no data, so it is quick.
    pub fn new(settings: StartupSettings) -> Result<Self, StartupError> {
        let startup = Self {
            staging: if settings.is_being_restored() { None } else { find_etcd_data(&settings)? },
            settings,
            directory: None,
            process: rand::random(),
            audit: None,
            called_at: watch::Sender::default(),
            other_call: watch::Sender::default(),
            status: watch::Sender::default(),
            conversion: watch::Sender::default(),
            condition: watch::Sender::default(),
        };
        startup.publish_opening();
        Ok(startup)
    }

    /// Reports its state there.
    #[must_use]
    pub fn with_condition(self, condition: watch::Sender<MemberCondition>) -> Self {
        Self { condition, ..self }
    }

    /// Records there when it gives up its data.
    #[must_use]
    pub fn with_audit_log(self, audit: Option<Arc<audit::AuditLog>>) -> Self {
        Self { audit, ..self }
    }

    /// What the peer port has to serve until the member does.
    pub fn routes(&self) -> RouteHandler {
        let (status, conversion) = (self.status.subscribe(), self.conversion.subscribe());
        let (called_at, other_call) = (self.called_at.clone(), self.other_call.clone());
        let planned = lifecycle::config_from_flags(&self.settings.params).cluster;
        Arc::new(move |path| {
            let status = status.borrow().clone();
            let cluster = status.cluster;
            if let Some(caller) = lifecycle::calling_cluster(path) {
                if caller == planned || caller == cluster {
                    called_at.send_replace(Some(Instant::now()));
                } else {
                    other_call.send_replace(Some((caller, Instant::now())));
                }
            }
            if path.split('?').next()? != STATUS_PATH {
                return conversion.borrow().as_ref()?.respond(path);
            }
            let body = serde_json::to_vec(&status).ok()?.into();
            Some(RouteResponse { cluster, content_type: "application/json", body })
        })
    }

    /// Checks the data directory now, for a caller that has to write into it before [`Self::run`].
    pub async fn check_directory(&mut self) -> Result<(), StartupError> {
        if !self.settings.is_being_restored() {
            self.directory = Some(self.inspect().await?);
        }
        Ok(())
    }

    /// Returns when the member may open its data directory, with its peer URLs spelled as in its list. Waits for
    /// other members without a time limit.
    pub fn run(
        mut self,
        peer_tls: Option<Arc<tls::Client>>,
    ) -> stdx::BoxFuture<'static, Result<(StartMode, BootstrapParams), StartupError>> {
        Box::pin(async move {
            self.settings.params.tls = peer_tls;
            loop {
                self.wait_for_restore().await;
                let directory = self.inspect().await?;
                if let Some(mode) = self.start_on(&directory).await? {
                    if matches!(mode, StartMode::Restart)
                        && (self.settings.forces() || self.settings.would_continue_recovery())
                    {
                        self.report(
                            MemberState::Recovering,
                            "it applies its whole log, and begins a new history",
                        );
                    } else {
                        self.report(MemberState::Starting, "it opens its data");
                    }
                    return Ok((mode, self.settings.params));
                }
                if matches!(directory, DirectoryState::Fenced(..)) {
                    self.settings.kind = StartKind::Continued;
                }
                self.publish_opening();
            }
        })
    }

    /// Otherwise an empty cluster could take the place of the restored one. Its peers wait too meanwhile.
    /// Only data or a serving cluster ends the wait, because `restore.tmp` also disappears when a restore fails, or is about to
    /// be repeated.
    async fn wait_for_restore(&mut self) {
        if !self.settings.is_being_restored() {
            return;
        }
        let mut poller = StatusPoller::new(self.settings.params.tls.clone(), POLL_INTERVAL);
        poller.ask(lifecycle::other_peer_urls(&self.settings.params).await);
        while !self.settings.has_data() {
            let reason = if self.settings.is_being_restored() {
                "a restore into its data directory is running, or has failed or was killed; in that case, stop this member, and repeat \
                 the restore. Only for `kvorumctl snapshot restore`, first delete restore.tmp there"
            } else if poller.answers().iter().filter_map(Answer::status).any(MemberStatus::has_leader) {
                self.settings.kind = StartKind::Continued;
                return;
            } else {
                &WaitReason::DataIsGone.to_string()
            };
            let (state, next) = (MemberState::Waiting, NextStep::Restore);
            if self.condition.send_replace(state.because(reason, next)).reason != reason {
                warn!(state = state.name(), reason, next = next.name(), "this member has no data, and waits");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn inspect(&mut self) -> Result<DirectoryState, StartupError> {
        if let Some(directory) = self.directory.take() {
            return Ok(directory);
        }
        lifecycle::align_own_urls(&mut self.settings.params).await;
        self.report(MemberState::Starting, "it checks its data directory");
        let settings = self.settings.clone();
        spawn_blocking(move || directory::inspect(&settings)).await?.map_err(|error| match error {
            StartupError::Folder(DataDirError::InUse { path, holder }) => {
                DataDirError::Locked { path, holder }.into()
            }
            error => error,
        })
    }

    /// `None` if the directory has changed.
    async fn start_on(&mut self, directory: &DirectoryState) -> Result<Option<StartMode>, StartupError> {
        let is_empty = matches!(directory, DirectoryState::Empty);
        let planned = if is_empty && self.settings.successor().is_none() {
            self.find_initial_members().await?
        } else {
            lifecycle::config_from_flags(&self.settings.params)
        };
        let mut flags = start_flags(&self.settings, planned, self.process);
        let (settings, found) = (self.settings.clone(), directory.clone());
        flags.logged_members = spawn_blocking(move || directory::logged_members(&settings, &found)).await?;
        let mut machine = self.begin(&flags, directory);
        let mut poller = StatusPoller::new(self.settings.params.tls.clone(), POLL_INTERVAL)
            .with_election_timeout(self.settings.election);
        let mut outcome = None;
        loop {
            let answers = poller.answers();
            if is_empty {
                flags.resolve_aliases(&answers).await;
            }
            match directory {
                DirectoryState::Empty if self.settings.is_being_restored() || self.settings.has_data() => {
                    return Ok(None);
                }
                DirectoryState::Fenced(verdict, _) if self.settings.verdict() != Some(*verdict) => {
                    return Ok(None);
                }
                _ => {}
            }
            if let Some(at) = *self.called_at.borrow() {
                machine.step(at, StartEvent::Called);
            }
            if let Some((cluster, at)) = *self.other_call.borrow() {
                machine.step(at, StartEvent::CalledByOther(cluster));
            }
            let events = [outcome.take(), Some(StartEvent::Tick(answers, flags.aliases.clone()))];
            let actions: Vec<_> =
                events.into_iter().flatten().flat_map(|event| machine.step(Instant::now(), event)).collect();
            self.status.send_replace(machine.status());
            for action in actions {
                match action {
                    StartAction::Ask(urls) => poller.ask(urls),
                    StartAction::Report(condition) => drop(self.condition.send_replace(condition)),
                    StartAction::ListBackups => {
                        outcome =
                            Some(StartEvent::Listed(backups::list(&self.settings, &flags.members).await));
                        poller.clear();
                    }
                    StartAction::RequestIdentity(leader) => {
                        match lifecycle::request_identity(
                            &self.settings.params,
                            self.settings.site.clone(),
                            &leader,
                        )
                        .await
                        {
                            Ok(initial) => {
                                info!({ "local-member-id" } = %initial.member, "this member had no data, and was added as a learner");
                                return Ok(Some(create(initial)));
                            }
                            Err(reason) => outcome = Some(StartEvent::IdentityRefused(reason.to_string())),
                        }
                    }
                    StartAction::Open => return Ok(Some(restart(&flags, &machine.status()))),
                    StartAction::Create(initial) => return Ok(Some(create(initial))),
                    StartAction::Convert => return self.convert().await,
                    StartAction::MoveAside => return self.move_aside().map(|()| None),
                    StartAction::Resume(successor) => {
                        let json = serde_json::to_vec(&successor).unwrap_or_default();
                        datadir::remove_fence(&datadir::member_dir(&self.settings.data_dir), &json)?;
                        warn!("this member is no longer fenced, because its history is the one that is kept");
                        return Ok(None);
                    }
                    StartAction::Exit(reason) => return Err(refusal(&self.settings, reason)),
                }
            }
            if outcome.is_none() {
                poller.changed().await;
            }
        }
    }

    fn begin(&self, flags: &StartFlags, directory: &DirectoryState) -> Starting {
        let wait = lifecycle::sole_member_wait(&self.settings.params.peer_urls, self.settings.election);
        if flags.would_bootstrap_alone() && matches!(directory, DirectoryState::Empty) {
            let reason = "it has no data and lists only itself, so it first waits for a call from members that were added later";
            self.report(MemberState::Starting, reason);
        }
        Starting::new(
            Instant::now(),
            flags.clone(),
            directory.clone(),
            backups::unlisted(&self.settings),
            wait,
        )
    }

    async fn find_initial_members(&mut self) -> Result<BootstrapConfig, StartupError> {
        if self.settings.v3_discovery.is_some()
            || matches!(self.settings.params.source, InitialClusterSource::Discovery(_))
        {
            let reason = "it has no data, and waits until all initial members have registered with the discovery service";
            self.condition.send_replace(MemberState::Waiting.because(reason, NextStep::StartMembers));
        }
        let settings = &mut self.settings;
        if settings.force_new_cluster && !matches!(settings.params.source, InitialClusterSource::Alone) {
            warn!("--force-new-cluster has no effect: this member has no data yet; check --data-dir");
        }
        if let Some(discovery) = &settings.v3_discovery {
            v3_discovery::discover_members(&mut settings.params, discovery).await?;
        }
        Ok(lifecycle::find_initial_members(&settings.params, settings.discovery_proxy.as_deref()).await?)
    }

    async fn convert(&mut self) -> Result<Option<StartMode>, StartupError> {
        let Some(staging) = self.staging.take() else {
            // The volume was mounted during the wait.
            self.staging = find_etcd_data(&self.settings)?;
            return Ok(None);
        };
        self.report(
            MemberState::Starting,
            "it converts the data of etcd, together with the other members; see its log",
        );
        let settings = conversion::Settings {
            params: &self.settings.params,
            data_dir: &self.settings.data_dir,
            force_new_cluster: self.settings.forces(),
        };
        Box::pin(conversion::run(staging, settings, &self.conversion))
            .await
            .map_err(|error| conversion_error(&self.settings, error))?;
        match self.inspect().await? {
            // The other members have just agreed on this data.
            DirectoryState::Intact(_) => Ok(Some(StartMode::Restart)),
            _ => Ok(None),
        }
    }

    fn move_aside(&self) -> Result<(), StartupError> {
        let kept = datadir::move_fenced_aside(&self.settings.data_dir, self.settings.wal_dir.as_deref())?;
        audit::record_history_change(
            self.audit.as_ref(),
            "Rejoin",
            &datadir::read_fence(&kept).unwrap_or_default(),
        );
        warn!(kept = %kept.display(), "moved the fenced data aside; this member joins its cluster again");
        Ok(())
    }

    /// Says only who this process is, while it does not know what its directory has.
    fn publish_opening(&self) {
        let mut status = MemberStatus::default();
        (status.name, status.process) = (Some(self.settings.params.name.clone()), Some(self.process));
        (status.rejoins, status.forces) = (self.settings.rejoins, self.settings.forces());
        self.status.send_replace(status);
    }

    fn report(&self, state: MemberState, reason: &str) {
        self.condition.send_replace(state.because(reason, NextStep::None));
    }
}

fn find_etcd_data(settings: &StartupSettings) -> Result<Option<StagingDir>, StartupError> {
    conversion::find_etcd_data(&settings.data_dir, settings.wal_dir.as_deref())
        .map_err(|error| conversion_error(settings, error))
}

fn conversion_error(settings: &StartupSettings, error: conversion::Error) -> StartupError {
    StartupError::Conversion(settings.data_dir.clone(), error.into())
}

fn start_flags(settings: &StartupSettings, planned: BootstrapConfig, process: u64) -> StartFlags {
    let mut flags = StartFlags::new(&settings.params, planned);
    (flags.rejoins, flags.forces, flags.process) = (settings.rejoins, settings.forces(), process);
    (flags.successor, flags.has_site) = (settings.successor(), settings.site.is_some());
    flags.kind = settings.kind;
    flags.client_urls.clone_from(&settings.client_urls);
    flags.client_ports.clone_from(&settings.client_ports);
    flags.ignored_settings.clone_from(&settings.ignored_settings);
    flags
}

fn restart(flags: &StartFlags, own: &MemberStatus) -> StartMode {
    if let Some((url, other)) = flags.find_shared_client_url(own).filter(|_| !flags.forces) {
        warn!(
            url,
            other = other.name,
            "another member already advertises this client URL; check --advertise-client-urls"
        );
    }
    StartMode::Restart
}

fn create(initial: BootstrapConfig) -> StartMode {
    let (own, others): (Vec<_>, Vec<_>) =
        initial.members.iter().partition(|member| member.id == initial.member);
    if let Some(other) = others.iter().find(|other| own.iter().any(|own| own.name == other.name)) {
        warn!(name = other.name, other = %other.id, "another member already has this name; use a unique --name for each member");
    }
    StartMode::Create(initial)
}

fn refusal(settings: &StartupSettings, reason: RefuseReason) -> StartupError {
    match reason {
        RefuseReason::Bootstrap(error) => error.into(),
        reason => StartupError::Refused(settings.data_dir.clone(), reason),
    }
}

//! The steps that change the member list or the level. They call the cluster from the workstation, so root's password reaches no machine.

use std::time::Duration;

use deploy::{Process, Site, Step};
use proto::etcdserverpb::{MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest};
use proto::kvorumpb::SiteListRequest;

use super::super::host::Host;
use super::super::spec::{flag_in, host_of_url};
use super::super::{admin, login};
use super::connection::{Connection, LockError};
use super::observe::host_of;
use super::relay::{flush, say};
use super::report::Inspection;
use super::run::{Run, Workstation};
use crate::commands::cluster::raise_level;
use crate::error::{CliError, CliResult};
use crate::session::Session;

/// A killed run may still be stopping the member.
const RETIRE_LOCK_TIMEOUT: Duration = Duration::from_secs(35);

impl Run<'_> {
    /// Calls the described voters that serve.
    async fn connect(&self, workstation: &Workstation<'_>) -> Result<Session, CliError> {
        let serving = self.probes[..self.hosts.len()].iter().filter(|(_, probe)| {
            probe.as_ref().is_some_and(|probe| probe.process == Process::Serving && !probe.is_learner)
        });
        let mut endpoints: Vec<String> = serving.map(|(host, _)| host.client_url()).collect();
        if endpoints.is_empty() {
            endpoints = self.hosts.iter().map(Host::client_url).collect();
        }
        admin::connect(workstation.session, workstation.dir, endpoints).await
    }

    /// Learns the sites if the cluster has a member that is not described. That also tries the password before a member stops.
    pub(super) async fn ask_for_sites(&mut self) -> CliResult {
        let Some(workstation) = self.workstation else { return Ok(()) };
        let is_described = |member| host_of(member).is_some_and(|host| self.hosts.contains(&host));
        let others: Vec<_> = self.listed.iter().filter(|member| !is_described(member)).collect();
        if others.iter().all(|member| matches!(self.sites.get(&member.id), Some(Site::Own | Site::Other))) {
            return Ok(());
        }
        let reply = self.connect(workstation).await?.call(SiteListRequest::default()).await;
        let own_site = workstation.description.setting("site").unwrap_or_default();
        for member in others {
            let site = match &reply {
                Err(error) => {
                    Site::Unknown(error.to_text().trim_start_matches("Error: ").trim_end().to_owned())
                }
                Ok(reply) if reply.sites.is_empty() => Site::Own,
                // A member names its site when it first starts.
                Ok(_) if member.client_urls.is_empty() => Site::Other,
                Ok(reply) => {
                    let mut own = reply
                        .sites
                        .iter()
                        .filter(|site| site.name == own_site)
                        .flat_map(|site| &site.members);
                    if own.any(|own| own.id == member.id) { Site::Own } else { Site::Other }
                }
            };
            self.sites.insert(member.id, site);
        }
        Ok(())
    }

    pub(super) async fn raise_level(&self) -> CliResult {
        let workstation = self.workstation.expect("only a run with a workstation raises the level");
        let session = self.connect(workstation).await?;
        flush()?;
        raise_level::call(&session).await.map(drop)
    }

    /// The inner error is the cluster's refusal, which may pass.
    pub(super) async fn change_members(&mut self, step: &Step) -> Result<CliResult, CliError> {
        let workstation = self.workstation.expect("only a run with a workstation changes the members");
        let session = self.connect(workstation).await?;
        flush()?;
        let peer_urls = |at: &usize| vec![workstation.description.peer_url(&self.hosts[*at])];
        Ok(match step {
            Step::AddLearner(at) => {
                session.call(MemberAddRequest { peer_ur_ls: peer_urls(at), is_learner: true }).await.map(drop)
            }
            Step::UpdatePeerUrl(at, id) => {
                session.call(MemberUpdateRequest { id: *id, peer_ur_ls: peer_urls(at) }).await.map(drop)
            }
            Step::Promote(_, id) => session.call(MemberPromoteRequest { id: *id }).await.map(drop),
            Step::Remove { id, name, stops_first } => {
                let host = self.listed.iter().find(|member| member.id == *id).and_then(host_of);
                let host = host.filter(|host| !self.hosts.contains(host));
                if *stops_first {
                    self.retire(workstation, name, host.clone()).await?;
                }
                let removed = session.call(MemberRemoveRequest { id: *id }).await.map(drop);
                if removed.is_ok() {
                    self.retire(workstation, name, host).await?;
                }
                removed
            }
            _ => unreachable!("the caller passes only changes of the members"),
        })
    }

    /// Stops the member on a machine that leaves the description, for good. Its data stays.
    async fn retire(&mut self, workstation: &Workstation<'_>, name: &str, host: Option<Host>) -> CliResult {
        let Some(host) = host.filter(|host| !self.retired.contains(host)) else { return Ok(()) };
        self.retired.push(host.clone());
        let Workstation { dir, description, .. } = workstation;
        let stop = async || {
            let login = login(description, &host.to_string());
            let mut connection =
                match Connection::open(&login, description.uses_sudo, RETIRE_LOCK_TIMEOUT).await? {
                    Ok(connection) => connection,
                    Err(LockError::Busy) => return Ok(Err("another run has locked it".to_owned())),
                    Err(LockError::Unreachable(reason)) => return Ok(Err(reason)),
                };
            // It gets the scripts, and none of the new keys.
            connection.folder = format!("{}/folder", connection.work);
            let scripts = dir.path().join(&description.members[0].name).join("lib");
            for script in ["machine", "platform.sh"] {
                if let Err(reason) = connection.send(&scripts.join(script), "folder/lib")? {
                    return Ok(Err(reason));
                }
            }
            let inspection = Inspection::parse(&connection.step(&["inspect"], &[])?.output);
            let is_ours = inspection.settings.first().is_some_and(|own| {
                flag_in(own, "initial-cluster-token") == description.token
                    && host_of_url(flag_in(own, "initial-advertise-peer-urls")).as_ref() == Some(&host)
            });
            if !is_ours {
                return Ok(Err("no member of this cluster was started there from a folder".to_owned()));
            }
            say(&format!("==> stop {name} at {host}"))?;
            Ok::<_, CliError>(connection.step(&["stop"], &[])?.into_result())
        };
        let stopped = stop().await;
        // In a container, this program outlives a killed script, and must not go on to the removal.
        flush()?;
        match stopped.map_err(|error| error.text.unwrap_or_default()).and_then(|stopped| stopped) {
            Ok(_) => Ok(()),
            Err(reason) => say(&format!(
                "{name} was not stopped at {host}: {reason}\nIf that machine runs or returns, stop its member, which cannot serve again."
            )),
        }
    }
}

//! Gathers the planner's state from the machines.
//!
//! All probes run on the machines. So they need no password, and work with a closed client port or with expired certificates.

use std::collections::BTreeMap;
use std::time::Instant;

use deploy::{Cluster, Member, Process, Site};

use super::super::host::Host;
use super::super::spec::{flag_in, host_of_url};
use super::machine::Machine;
use super::relay::Reply;
use super::report::{ListedMember, Probe, parse_members};
use super::run::Run;
use crate::error::{CliError, CliResult};

/// A member can stop between its probe and the request for its list.
const LIST_ATTEMPTS_MAX: usize = 3;

/// Each host that was asked, and its answer.
pub(super) type Probes = Vec<(Host, Option<Probe>)>;

/// Whether the member that has given it serves, and the list.
type MemberList = (bool, Vec<ListedMember>);

impl Run<'_> {
    /// The order matters: a member that the list shows as started must be seen to have data.
    pub(super) async fn observe(&mut self) -> CliResult {
        let begin = Instant::now();
        let (mut probes, list) = self.probe_described()?;
        let (has_leader, listed) = list.unzip();
        self.listed = listed.unwrap_or_default();
        for member in self.listed.clone() {
            let has_answered =
                probes.iter().flat_map(|(_, probe)| probe).any(|probe| probe.id == Some(member.id));
            let is_new = |host: &Host| probes.iter().all(|(asked, _)| asked != host);
            // The learners of another site have no say in a quorum, and their probes may be closed to this one.
            let matters = !member.is_learner || self.sites.get(&member.id) != Some(&Site::Other);
            if let Some(host) = host_of(&member).filter(|host| is_new(host) && !has_answered && matters) {
                let probe = self.probe(&host)?;
                probes.push((host, probe));
            }
        }
        let serving =
            probes.iter().flat_map(|(_, probe)| probe).filter(|probe| probe.process == Process::Serving);
        let keys = serving.filter_map(|probe| Some((probe.id?, probe.start_time)));
        let since = |key| (key, self.serving_since.get(&key).copied().unwrap_or_else(Instant::now));
        self.serving_since = keys.map(since).collect::<BTreeMap<_, _>>();
        self.probes = probes;
        if has_leader == Some(true) {
            self.ask_for_sites().await?;
        }
        let described = &self.probes[..self.machines.len()];
        self.state.all_answer = described.iter().all(|(_, probe)| probe.is_some());
        self.state.machines.clear();
        for (machine, (_, probe)) in self.machines.iter_mut().zip(described) {
            self.state.machines.push(match machine {
                Ok(machine) => Ok(machine.refresh(probe.as_ref()).map(|()| machine.state(probe.as_ref()))?),
                Err(reason) => Err(reason.clone()),
            });
        }
        self.state.cluster = has_leader.map(|has_leader| {
            let members: Vec<Member> = self.listed.iter().map(|member| self.member(member, begin)).collect();
            let levels = self.listed.iter().filter_map(|member| self.probe_of(member.id)?.cluster_level);
            Cluster { members, has_leader, level: levels.max() }
        });
        if !self.serving_since.is_empty() {
            self.last_served = begin;
        }
        self.state.down_for = begin.saturating_duration_since(self.last_served);
        self.state.waited = begin.saturating_duration_since(self.last_step);
        Ok(())
    }

    /// Probes the described hosts, and gets the best member list among them.
    fn probe_described(&self) -> Result<(Probes, Option<MemberList>), CliError> {
        let mut failure = String::new();
        for _ in 0..LIST_ATTEMPTS_MAX {
            let probe = |host: &Host| Ok((host.clone(), self.probe(host)?));
            let probes = self.hosts.iter().map(probe).collect::<Result<Probes, CliError>>()?;
            let mut sources: Vec<_> = probes
                .iter()
                .filter_map(|(host, probe)| Some((host, probe.as_ref().filter(|probe| probe.id.is_some())?)))
                .filter(|(host, _)| !self.has_foreign_data(host))
                .collect();
            sources.sort_by_key(|(_, probe)| {
                (probe.process != Process::Serving, !probe.is_leader, probe.is_learner)
            });
            let has_leader = sources.first().is_some_and(|(_, probe)| probe.process == Process::Serving);
            sources.retain(|(_, probe)| !has_leader || probe.process == Process::Serving);
            for (host, _) in sources {
                let Some(reply) = self.fetch_members(host)? else { continue };
                if let Some(list) = parse_members(&reply.output) {
                    return Ok((probes, Some((has_leader, list))));
                }
                failure = format!("{host}: {}", reply.report());
            }
            if !has_leader {
                return Ok((probes, None));
            }
        }
        Err(CliError::general(format!(
            "members serve, but none gives its member list on port 2380 to the peer certificate of this folder: {failure}"
        )))
    }

    fn has_foreign_data(&self, host: &Host) -> bool {
        self.machine_at(host).is_some_and(|machine| {
            matches!(machine.state(None).data, deploy::Data::OtherCluster | deploy::Data::OtherMember(_))
        })
    }

    /// A host whose machine the run has not reached is asked from another machine.
    fn probe(&self, host: &Host) -> Result<Option<Probe>, CliError> {
        let (machine, url) = match (self.machine_at(host), self.machines.iter().flatten().next()) {
            (Some(own), _) => (own, "http://127.0.0.1:2381".to_owned()),
            (None, Some(other)) => (other, format!("https://{}:2382", host.in_url())),
            (None, None) => return Ok(None),
        };
        Ok(machine.connection.step(&["probe", &url], &[])?.into_result().ok().map(|text| Probe::parse(&text)))
    }

    /// `None` if the run has reached no machine.
    fn fetch_members(&self, host: &Host) -> Result<Option<Reply>, CliError> {
        let (url, source) = (format!("{}/members", host.peer_url()), format!("host!{host}"));
        let is_behind_nat = |machine: &Machine| {
            let flag = machine.installed().map(|own| flag_in(own, "peer-skip-client-san-verification"));
            flag.and_then(flags::values::parse_bool) == Some(true)
        };
        // On the member's own machine, the request needs no proof from a certificate that may have expired.
        let (machine, words) = match (self.machine_at(host), self.machines.iter().flatten().next()) {
            (Some(own), _) if is_behind_nat(own) => {
                (own, &["--insecure", "https://127.0.0.1:2380/members"][..])
            }
            // The member compares the source address with the certificate. A name can resolve to 127.0.1.1 there.
            (Some(own), _) => (own, &["--insecure", "--interface", &source, &url][..]),
            (None, Some(other)) => (other, &[url.as_str()][..]),
            (None, None) => return Ok(None),
        };
        machine.connection.step(&[&["fetch"], words].concat(), &[]).map(Some)
    }

    fn probe_of(&self, id: u64) -> Option<&Probe> {
        let own = self.probes.iter().flat_map(|(_, probe)| probe).filter(|probe| probe.id == Some(id));
        own.min_by_key(|probe| probe.process != Process::Serving)
    }

    fn member(&self, listed: &ListedMember, now: Instant) -> Member {
        let probe = self.probe_of(listed.id);
        let host = host_of(listed).map_or_else(|| listed.peer_urls.join(","), |host| host.to_string());
        let since = probe.and_then(|probe| self.serving_since.get(&(listed.id, probe.start_time)));
        Member {
            id: listed.id,
            name: if listed.name.is_empty() { &host } else { &listed.name }.replace(char::is_control, " "),
            host,
            is_learner: listed.is_learner,
            has_started: !listed.client_urls.is_empty(),
            is_leader: probe.is_some_and(|probe| probe.is_leader),
            site: self.sites.get(&listed.id).cloned().unwrap_or_default(),
            serving_for: since.map(|since| now.saturating_duration_since(*since)),
            answers: probe.is_some(),
            size_bytes: probe.map_or(0, |probe| probe.size_bytes),
            quota_bytes: probe.map_or(0, |probe| probe.quota_bytes),
        }
    }
}

pub(super) fn host_of(member: &ListedMember) -> Option<Host> {
    member.peer_urls.iter().find_map(|url| host_of_url(url))
}

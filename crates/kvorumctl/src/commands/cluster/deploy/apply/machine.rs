//! One described machine during a run: what it was last seen to have, what the run has done there, and the planner's view of both.

use std::net::IpAddr;
use std::path::Path;

use deploy::{Check, Data, Launch, Process};

use super::super::folders::compose_variable;
use super::super::host::Host;
use super::super::spec::{
    CERTS_DIR, INITIAL_CLUSTER, INITIAL_CLUSTER_STATE, SETTINGS_DIGEST, Spec, Variables, flag_in, host_of_url,
};
use super::connection::Connection;
use super::report::{Image, Inspection, ListedMember, Probe, last_line, parse_level};
use crate::error::{CliError, CliResult};

#[expect(clippy::struct_excessive_bools, reason = "independent facts of a run")]
pub(super) struct Machine {
    pub(super) connection: Connection,
    pub(super) spec: Spec,
    pub(super) host: Host,
    /// The described image on the workstation, until it has been copied.
    pub(super) local_image: Option<Image>,
    pub(super) inspection: Inspection,
    /// Whether a step may have changed what was inspected.
    pub(super) is_stale: bool,
    program_level: Option<u32>,
    pub(super) check: Check,
    pub(super) must_restart: bool,
    pub(super) is_backup_tested: bool,
    pub(super) is_started: bool,
    pub(super) is_put_back: bool,
}

impl Machine {
    /// The inner error says what the machine lacks.
    pub(super) fn inspect(
        connection: Connection,
        spec: Spec,
        host: Host,
    ) -> Result<Result<Self, String>, CliError> {
        let text = connection.step(&["inspect"], &[])?.into_result();
        Ok(text.map(|text| Self {
            connection,
            spec,
            host,
            local_image: None,
            inspection: Inspection::parse(&text),
            is_stale: false,
            program_level: None,
            check: Check::Pending,
            must_restart: false,
            is_backup_tested: false,
            is_started: false,
            is_put_back: false,
        }))
        .map(|machine| machine.map_err(|text| last_line(&text)))
    }

    pub(super) fn name(&self) -> &str {
        self.spec.flag("name")
    }

    /// Runs a step that must succeed, and returns its standard output.
    pub(super) fn step(&self, words: &[&str], variables: &[String]) -> Result<String, CliError> {
        self.connection.step(words, variables)?.into_result().map_err(|text| self.failure(&text))
    }

    /// Runs a step that must succeed, and returns all that it has to tell the operator.
    pub(super) fn report_of_step(&self, words: &[&str], variables: &[String]) -> Result<String, CliError> {
        self.connection.step(words, variables)?.into_report().map_err(|text| self.failure(&text))
    }

    pub(super) fn failure(&self, text: &str) -> CliError {
        CliError {
            details: text.lines().map(str::to_owned).collect(),
            ..CliError::general(format!(
                "a step has failed on the machine of {}. Correct the cause, and repeat the command",
                self.name()
            ))
        }
    }

    /// Inspects the machine again, unless its member has served all along.
    pub(super) fn refresh(&mut self, probe: Option<&Probe>) -> CliResult {
        let serves = probe.is_some_and(|probe| probe.process == Process::Serving);
        if self.is_stale || !(serves && self.inspection.is_running && self.inspection.has_data) {
            let text = self.connection.step(&["inspect"], &[])?.into_result();
            self.inspection = Inspection::parse(&text.map_err(|text| self.failure(&last_line(&text)))?);
            self.is_stale = false;
        }
        if self.program_level.is_none() && self.has_program() {
            let level = parse_level(&self.step(&["version"], &[])?);
            self.program_level = Some(level.ok_or_else(|| {
                CliError::general(format!("the program for {} is not Kvorum 0.10.0 or newer", self.name()))
            })?);
        }
        Ok(())
    }

    /// An image on the workstation that was built later under the same name counts as the described one.
    fn has_program(&self) -> bool {
        let is_older = |own: &Image| {
            let local = self.local_image.as_ref();
            local.is_some_and(|local| local.architecture == own.architecture && local.created > own.created)
        };
        self.inspection.has_package || self.inspection.image.as_ref().is_some_and(|own| !is_older(own))
    }

    /// The variables that the member has.
    pub(super) fn installed(&self) -> Option<&Variables> {
        self.inspection.settings.first()
    }

    pub(super) fn state(&self, probe: Option<&Probe>) -> deploy::Machine {
        let inspection = &self.inspection;
        let changes_program =
            self.installed().is_some() && (inspection.has_other_program || !self.has_program());
        let has_same =
            |name: &str| self.installed().and_then(|own| own.get(name)) == self.spec.variables.get(name);
        let owner = inspection.owner.as_ref().filter(|owner| owner.cluster == self.spec.cluster);
        deploy::Machine {
            conflict: self.conflict(),
            program_level: self.program_level,
            has_files: inspection.has_folder && inspection.installed == self.spec.files,
            data: self.data(),
            is_fenced: inspection.is_fenced,
            has_other_history: probe.is_some_and(|probe| probe.has_other_history),
            served_as: owner.map(|owner| owner.host.clone()),
            restored: inspection.restored.clone(),
            process: match probe {
                _ if !inspection.is_running => Process::Stopped,
                Some(probe) => probe.process.clone(),
                None => Process::Starting,
            },
            is_current: has_same(SETTINGS_DIGEST)
                && has_same(INITIAL_CLUSTER)
                && !changes_program
                && !self.must_restart,
            changes_program,
            has_previous: inspection.has_previous,
            needs_monitoring: inspection
                .monitoring
                .as_ref()
                .map_or(self.spec.is_monitor, |files| *files != self.spec.monitoring),
            check: self.check.clone(),
            is_backup_tested: self.is_backup_tested,
            is_started: self.is_started,
            is_put_back: self.is_put_back,
        }
    }

    /// A machine records its member when that has served. Until then, the member's settings tell.
    fn data(&self) -> Data {
        let token = "initial-cluster-token";
        let (name, is_own_cluster) = match (&self.inspection.owner, self.installed()) {
            _ if !self.inspection.has_data => return Data::Empty,
            (Some(owner), _) => (owner.name.as_str(), owner.cluster == self.spec.cluster),
            (None, Some(own)) => (flag_in(own, "name"), flag_in(own, token) == self.spec.flag(token)),
            (None, None) => (self.name(), true),
        };
        if name != self.name() {
            Data::OtherMember(name.to_owned())
        } else if is_own_cluster {
            Data::Own
        } else {
            Data::OtherCluster
        }
    }

    fn conflict(&self) -> Option<String> {
        let (inspection, host) = (&self.inspection, self.host.to_string());
        let mut addresses = inspection.resolved.iter().chain([&host]);
        let is_own_host = inspection.addresses.is_empty()
            || addresses.any(|address| address.starts_with("127.") || inspection.addresses.contains(address))
            || inspection.owner.as_ref().is_some_and(|owner| owner.host == host)
            || self.spec.is_on("peer-skip-client-san-verification");
        if !is_own_host {
            return Some(format!(
                "{host} is not an address of this machine. If the machines reach each other through NAT, set \
                 peer-skip-client-san-verification to true"
            ));
        }
        if let Some(family) = self.uncertified_family() {
            return Some(format!(
                "it reaches some of the others over {family}, and they would refuse it, because none of its {family} addresses is in \
                 the certificates. List that address as extra-hosts in cluster.yaml"
            ));
        }
        let Some(installed) = self.installed() else {
            return inspection.is_running.then(|| {
                "a member runs there that was not started from a folder. If its cluster no longer needs it, stop it".to_owned()
            });
        };
        if Path::new(flag_in(installed, "cert-file")).parent() == Some(Path::new("/certs")) {
            return Some(
                "its member was set up with a .env file. Adopt the cluster with 0.9.0, and apply those folders first".to_owned(),
            );
        }
        let has_served = inspection.owner.is_some();
        let is_moved = |flag: &&str| Path::new(flag_in(installed, flag)) != Path::new(self.spec.flag(flag));
        let moved = ["data-dir", "wal-dir"].into_iter().find(is_moved);
        moved.filter(|_| has_served && (inspection.is_running || !inspection.has_data)).map(|flag| {
            format!(
                "its member would lose its data, because that is not in the {flag} {:?}. Move it on one machine at a time: stop the \
                 member, in Compose with `docker compose down`, move the data, copy the member's folder there, and run `member`",
                self.spec.flag(flag)
            )
        })
    }

    /// A member compares the address from which a peer connects with that peer's certificate. A name there could stand for any.
    fn uncertified_family(&self) -> Option<&'static str> {
        let parse =
            |texts: &[String]| texts.iter().map(|text| text.parse().ok()).collect::<Vec<Option<IpAddr>>>();
        let hosts: Vec<String> = self.spec.members().iter().map(|(_, host, _)| host.to_string()).collect();
        let (hosts, own) = (parse(&hosts), parse(&self.inspection.addresses));
        let certified = [&hosts[..], &parse(&self.spec.extra_hosts)].concat();
        if certified.contains(&None) || own.is_empty() || self.spec.is_on("peer-skip-client-san-verification")
        {
            return None;
        }
        let is_covered = |peer: &IpAddr| {
            own.iter()
                .any(|own| certified.contains(own) && own.is_some_and(|own| own.is_ipv4() == peer.is_ipv4()))
        };
        hosts
            .iter()
            .flatten()
            .find(|peer| !is_covered(peer))
            .map(|peer| if peer.is_ipv4() { "IPv4" } else { "IPv6" })
    }

    /// Whether the machine's record names another member or cluster, whose data may be gone.
    pub(super) fn has_foreign_record(&self) -> bool {
        self.inspection
            .owner
            .as_ref()
            .is_some_and(|owner| owner.name != self.name() || owner.cluster != self.spec.cluster)
    }

    /// The directories in which the member and its previous settings look for the certificates.
    pub(super) fn certificate_dirs(&self) -> Vec<&str> {
        let dir_of = |own| Path::new(flag_in(own, "cert-file")).parent()?.file_name()?.to_str();
        let mut dirs: Vec<&str> =
            self.inspection.settings.iter().filter_map(dir_of).chain([CERTS_DIR]).collect();
        dirs.sort_unstable();
        dirs.dedup();
        dirs
    }

    /// The input of a step that runs the program. Under systemd, it has all variables, so that no file is read as shell.
    pub(super) fn variables(&self, launch: Launch, listed: &[ListedMember]) -> Vec<String> {
        let list = if launch.lists_cluster {
            self.list_of(listed)
        } else {
            self.spec.flag("initial-cluster").to_owned()
        };
        let changes = [
            (INITIAL_CLUSTER, list),
            (INITIAL_CLUSTER_STATE, if launch.bootstraps { "new" } else { "existing" }.to_owned()),
        ];
        let variables: Variables = if self.spec.image.is_some() {
            changes.into_iter().map(|(name, value)| (compose_variable(name), value)).collect()
        } else {
            let files =
                self.inspection.package_settings.clone().into_iter().chain(self.spec.variables.clone());
            files.chain(changes.map(|(name, value)| (name.to_owned(), value))).collect()
        };
        let is_name = |name: &str| {
            !name.starts_with(|first: char| first.is_ascii_digit())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        let valid = variables.iter().filter(|(name, _)| !name.is_empty() && is_name(name));
        valid
            .map(|(name, value)| format!("{name}={}", value.replace('\\', "\\\\").replace('\n', "\\n")))
            .collect()
    }

    /// The cluster's members as `--initial-cluster`. Only the member's own name matters there.
    fn list_of(&self, listed: &[ListedMember]) -> String {
        let described = self.spec.members();
        let entries = listed.iter().flat_map(|member| {
            let hosts = || member.peer_urls.iter().filter_map(|url| host_of_url(url));
            let own = described.iter().find(|(_, host, _)| hosts().any(|other| other == *host));
            let name = own.map_or_else(|| format!("{:x}", member.id), |(name, ..)| (*name).to_owned());
            member.peer_urls.iter().map(move |url| format!("{name}={url}"))
        });
        entries.collect::<Vec<_>>().join(",")
    }
}

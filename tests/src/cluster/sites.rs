//! Sets up a cluster with an active site and a standby site as an operator does, and observes its sites.
//!
//! The members of the site `east` come first, and those of `west` follow them.

use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{Cluster, ClusterConfig, MemberConfig};
use crate::etcdctl::kvorumctl_command;
use crate::http1;
use crate::json::call_v3;
use crate::wait::{TIMEOUT, until};

/// The site that founds the cluster.
pub const EAST: &str = "east";
/// The site that joins as the standby.
pub const WEST: &str = "west";
/// The flags with which members join by themselves.
pub const AUTO_REJOIN: [&str; 2] = ["--auto-rejoin", "--peer-network-trusted"];

/// How long members may take to join, and votes to move.
const SITES_TIMEOUT: Duration = Duration::from_mins(2);

/// The response of `SiteList`.
#[derive(Clone, Debug)]
pub struct SiteList {
    /// The name of the active site; empty if there is none.
    pub active: String,
    /// Whether votes still have to move.
    pub is_switching: bool,
    /// All sites.
    pub sites: Vec<Site>,
}

/// A site in a [`SiteList`].
#[derive(Clone, Debug)]
pub struct Site {
    /// Its name; empty for the members without a site.
    pub name: String,
    /// The lag of its best member; `None` if it is unknown.
    pub lag: Option<Duration>,
    /// Its members.
    pub members: Vec<SiteMember>,
}

/// A member in a [`SiteList`].
#[derive(Clone, Debug)]
pub struct SiteMember {
    /// Its id.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// Its lag; `None` if it is unknown.
    pub lag: Option<Duration>,
    /// Why it is unhealthy; empty if it is healthy.
    pub problem: String,
    /// Whether it would found a cluster if it had no data.
    pub may_bootstrap: bool,
}

impl SiteList {
    /// The site with this name.
    pub fn site(&self, name: &str) -> Option<&Site> {
        self.sites.iter().find(|site| site.name == name)
    }

    /// The members of all sites.
    pub fn members(&self) -> impl Iterator<Item = &SiteMember> {
        self.sites.iter().flat_map(|site| &site.members)
    }

    /// The member with this name.
    pub fn member(&self, name: &str) -> Option<&SiteMember> {
        self.members().find(|member| member.name == name)
    }

    /// The names of the voters, sorted.
    pub fn voters(&self) -> Vec<&str> {
        let voters = self.members().filter(|member| !member.is_learner);
        let mut names: Vec<&str> = voters.map(|member| member.name.as_str()).collect();
        names.sort_unstable();
        names
    }

    /// Whether this site is active, all of its members vote, and nobody else does.
    pub fn has_all_votes(&self, name: &str) -> bool {
        let is_right = |site: &Site| site.members.iter().all(|one| one.is_learner == (site.name != name));
        self.active == name && !self.is_switching && self.sites.iter().all(is_right)
    }
}

/// Starts `config.size` members at `east`, and lets `west` members join as the standby.
pub fn start(config: &ClusterConfig, west: usize) -> anyhow::Result<Cluster> {
    let mut cluster = start_east(config)?;
    let standby = prepare_standby(&mut cluster, WEST, west)?;
    start_standby(&mut cluster, &standby)?;
    Ok(cluster)
}

/// Starts `config.size` members at `east`, with [`AUTO_REJOIN`], and waits until that site is active.
pub fn start_east(config: &ClusterConfig) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(&config.clone().with_flags(&AUTO_REJOIN).with_flags(&["--site=east"]))?;
    wait_active(&cluster, &(0..config.size).collect::<Vec<_>>(), EAST)?;
    Ok(cluster)
}

/// Adds processes at a site without starting them, so that a test can change their flags. Restarts the running members
/// one after the other, with the state `existing` and everybody in their list. Returns the new numbers.
pub fn prepare_standby(cluster: &mut Cluster, site: &str, count: usize) -> anyhow::Result<Vec<usize>> {
    let old_count = cluster.len();
    let added = (0..count).map(|_| add_process(cluster, Some(site))).collect::<anyhow::Result<_>>()?;
    list_everybody(cluster);
    for number in 0..old_count {
        if cluster.member_mut(number).is_running() {
            cluster.member_mut(number).terminate()?;
            cluster.restart(number)?;
        }
    }
    Ok(added)
}

/// Gives all processes the state `existing` and a list of all processes, from their next start.
pub fn list_everybody(cluster: &mut Cluster) {
    let everybody = cluster.initial_cluster();
    for member in &mut cluster.members {
        (member.setup.state, member.setup.initial_cluster) = ("existing", everybody.clone());
    }
}

/// Adds a process with the state `existing` and this site, without starting it. Returns its number.
pub fn add_process(cluster: &mut Cluster, site: Option<&str>) -> anyhow::Result<usize> {
    let number = cluster.add_process("existing")?;
    set_site(&mut cluster.member_mut(number).setup, site);
    Ok(number)
}

/// Sets or removes `--site` for the next start.
pub fn set_site(setup: &mut MemberConfig, site: Option<&str>) {
    setup.flags.retain(|flag| !flag.starts_with("--site="));
    setup.flags.extend(site.map(|site| format!("--site={site}")));
}

/// Starts these members, and waits until they have joined and [`wait_healthy`] holds.
pub fn start_standby(cluster: &mut Cluster, numbers: &[usize]) -> anyhow::Result<()> {
    numbers.iter().try_for_each(|number| cluster.spawn_member(*number))?;
    wait_healthy(cluster, numbers)
}

/// Waits until these members serve, and each of them lists all of them with a site and without a problem.
pub fn wait_healthy(cluster: &Cluster, numbers: &[usize]) -> anyhow::Result<()> {
    let is_healthy = |list: &SiteList, number: usize| {
        let member = cluster.member(number);
        let sites = list.sites.iter().filter(|site| !site.name.is_empty());
        let listed = sites.flat_map(|site| &site.members).find(|one| one.name == member.setup.name);
        listed.is_some_and(|one| one.problem.is_empty() && one.lag.is_some()) && member.is_healthy()
    };
    let all_healthy = |list: &SiteList| numbers.iter().all(|number| is_healthy(list, *number));
    numbers.iter().try_for_each(|at| wait_list(cluster, *at, all_healthy).map(drop))
}

/// Waits until each of these members reports that the site is active and has all votes.
pub fn wait_active(cluster: &Cluster, at: &[usize], site: &str) -> anyhow::Result<()> {
    let wait = |at: &usize| wait_list(cluster, *at, |list| list.has_all_votes(site)).map(drop);
    at.iter().try_for_each(wait).with_context(|| format!("{site} does not get all votes"))
}

/// Waits until the list of this member meets a condition, and returns it.
pub fn wait_list(
    cluster: &Cluster,
    at: usize,
    condition: impl Fn(&SiteList) -> bool,
) -> anyhow::Result<SiteList> {
    let (member, mut last) = (cluster.member(at), String::new());
    let found = until(SITES_TIMEOUT, || {
        let answer = list(member.address());
        last = format!("{answer:?}");
        answer.ok().filter(&condition)
    });
    found.with_context(|| format!("the sites at {} stay {last}", member.setup.name))
}

/// Calls `/v3/site/list`. If that needs a user, it logs in as `root` with the password `secret`.
pub fn list(address: SocketAddr) -> anyhow::Result<SiteList> {
    let send = |headers: &[(String, String)]| {
        let request = http1::encode_request("POST", "/v3/site/list", headers, Some(b"{}"));
        http1::send_on_new_connection(address, &request, TIMEOUT)
    };
    let mut reply = send(&[])?;
    if reply.body_text().contains("user name is empty") {
        let login = call_v3(address, "auth/authenticate", &json!({"name": "root", "password": "secret"}))?;
        reply = send(&[("Authorization".to_owned(), text(&login["token"]))])?;
    }
    ensure!(reply.status == 200, "site/list: {}", reply.body_text());
    Ok(parse_list(&serde_json::from_slice(&reply.body)?))
}

/// The command `kvorumctl site promote`, with this member as its endpoint.
pub fn promote_command(cluster: &Cluster, at: usize, site: &str, flags: &[&str]) -> anyhow::Result<Command> {
    let mut command = kvorumctl_command()?;
    command.args(["--endpoints", &cluster.member(at).setup.client_url(), "--command-timeout=20s"]);
    command.args(["site", "promote", site]).args(flags);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command)
}

/// Runs [`promote_command`], which must succeed. Returns what it printed.
pub fn promote(cluster: &Cluster, at: usize, site: &str, flags: &[&str]) -> anyhow::Result<String> {
    let Output { status, stdout, stderr } = promote_command(cluster, at, site, flags)?.output()?;
    let printed = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
    ensure!(status.success(), "site promote {site} fails with {status}: {printed}");
    Ok(printed)
}

/// The JSON form omits default values, and has 64-bit numbers as strings.
fn parse_list(list: &Value) -> SiteList {
    let lag = |value: &Value| value.as_str().unwrap_or("0").parse().ok().map(Duration::from_micros);
    let member = |member: &Value| SiteMember {
        id: text(&member["ID"]).parse().unwrap_or_default(),
        name: text(&member["name"]),
        is_learner: member["is_learner"] == true,
        lag: lag(&member["lag_micros"]),
        problem: text(&member["problem"]),
        may_bootstrap: member["may_bootstrap"] == true,
    };
    let site = |site: &Value| Site {
        name: text(&site["name"]),
        lag: lag(&site["lag_micros"]),
        members: site["members"].as_array().into_iter().flatten().map(member).collect(),
    };
    SiteList {
        active: text(&list["active"]),
        is_switching: list["is_switching"] == true,
        sites: list["sites"].as_array().into_iter().flatten().map(site).collect(),
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

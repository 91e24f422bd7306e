//! A cluster of servers, or a single server.

use std::io::IsTerminal as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio::time::sleep;

use super::cases::{ClientRouting, LoadCase};
use super::certificates::Certificates;
use super::server::{InitialCluster, MemberConfig, ServerProcess};
use super::systems::ServerProgram;
use crate::call::{self, MemberStatus};
use crate::load::{self, CONNECTIONS, EndCondition, LoadPlan, LoadReport};
use crate::proc::MemoryUsage;

const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running cluster.
pub(super) struct Cluster {
    servers: Vec<ServerProcess>,
}

/// The leader of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    /// Its index among the servers.
    pub(super) index: usize,
    /// Its term.
    pub(super) term: u64,
}

impl Cluster {
    /// Starts `count` members of `system` in `dir`, and waits until all are ready.
    pub(super) async fn start(system: &ServerProgram, dir: &Path, count: usize) -> Result<Self> {
        if count == 1 {
            return Ok(Self { servers: vec![ServerProcess::start(system, dir).await?] });
        }
        Self::start_with_certificates(system, dir, count, None).await
    }

    /// The same, with mutual TLS for clients and peers if there are `certificates`.
    pub(super) async fn start_with_certificates(
        system: &ServerProgram,
        dir: &Path,
        count: usize,
        certificates: Option<&Certificates>,
    ) -> Result<Self> {
        let configs = (1..=count)
            .map(|number| {
                let name = format!("m{number}");
                MemberConfig::new(&name, &dir.join(&name), certificates, system.conditions)
            })
            .collect::<Result<Vec<MemberConfig>>>()?;
        let initial_cluster = InitialCluster::new(&configs);
        let servers = configs
            .iter()
            .map(|config| ServerProcess::launch(system, config, &initial_cluster))
            .collect::<Result<_>>()?;
        let mut cluster = Self { servers };
        cluster.wait_ready(system).await?;
        Ok(cluster)
    }

    async fn wait_ready(&mut self, system: &ServerProgram) -> Result<()> {
        for server in &mut self.servers {
            server.wait_ready(system).await?;
        }
        Ok(())
    }

    /// Stops all members with SIGTERM, and waits until they have exited.
    pub(super) async fn stop(&mut self) -> Result<()> {
        for server in &self.servers {
            server.terminate()?;
        }
        for server in &mut self.servers {
            server.wait_for_exit().await?;
        }
        Ok(())
    }

    /// Restarts all members after `stop`, and waits until they are ready.
    pub(super) async fn restart(&mut self, system: &ServerProgram) -> Result<()> {
        for server in &mut self.servers {
            server.relaunch(system)?;
        }
        self.wait_ready(system).await
    }

    /// The leader, once all members agree on it. A single server is its own leader.
    pub(super) async fn leader(&self) -> Result<Leader> {
        let begin = Instant::now();
        loop {
            let mut statuses = Vec::new();
            for server in &self.servers {
                statuses.push(call::member_status(&server.client_address()).await?);
            }
            if let Some(leader) = agreed_leader(&statuses) {
                return Ok(leader);
            }
            if begin.elapsed() > LEADER_TIMEOUT {
                bail!(
                    "the members do not agree on a leader after {} s: {statuses:?}",
                    LEADER_TIMEOUT.as_secs()
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The addresses for clients. Spread clients start with a follower, so that a single client uses a follower.
    pub(super) fn endpoints(&self, routing: ClientRouting, leader: usize) -> Vec<String> {
        let count = self.servers.len();
        let chosen = match routing {
            ClientRouting::Leader => leader..leader + 1,
            ClientRouting::Spread => leader + 1..leader + 1 + count,
        };
        chosen.map(|at| self.servers[at % count].client_address()).collect()
    }

    /// Runs one measurement. Returns its result, and the number of terms that passed meanwhile.
    pub(super) async fn measure_load_case(
        &self,
        case: &LoadCase,
        seed: u64,
        warm_up: Duration,
        measured: Duration,
    ) -> Result<(LoadReport, u64)> {
        let leader = self.leader().await?;
        let report = load::run(&self.load_plan(case, seed, leader.index, warm_up, measured)).await?;
        Ok((report, self.leader().await?.term.saturating_sub(leader.term)))
    }

    /// The plan of one measurement.
    pub(super) fn load_plan(
        &self,
        case: &LoadCase,
        seed: u64,
        leader: usize,
        warm_up: Duration,
        measured: Duration,
    ) -> LoadPlan {
        let endpoints = self.endpoints(case.routing.unwrap_or(ClientRouting::Leader), leader);
        LoadPlan {
            connections: CONNECTIONS.next_multiple_of(endpoints.len()),
            workload: case.workload(seed, endpoints),
            rate: None,
            until: EndCondition::Elapsed { warm_up, measured },
            show_progress: std::io::stderr().is_terminal(),
            server_pids: self.pids(),
        }
    }

    /// All members, to restart, add or remove one.
    pub(super) fn servers_mut(&mut self) -> &mut Vec<ServerProcess> {
        &mut self.servers
    }

    /// All members.
    pub(super) fn servers(&self) -> &[ServerProcess] {
        &self.servers
    }

    /// The process ids of all members.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(ServerProcess::pid).collect()
    }

    /// The total memory of all members.
    pub(super) fn memory_usage(&self) -> Result<MemoryUsage> {
        self.servers.iter().map(ServerProcess::memory_usage).sum()
    }
}

/// The leader, if all members report the same one in the same term.
fn agreed_leader(statuses: &[MemberStatus]) -> Option<Leader> {
    let first = statuses.first()?;
    let same = statuses.iter().all(|status| (status.leader, status.term) == (first.leader, first.term));
    let index = statuses.iter().position(|status| status.member == first.leader)?;
    same.then_some(Leader { index, term: first.term })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_needs_agreement_of_all_members_in_one_term() {
        let status = |member, leader, term| MemberStatus { member, leader, term };
        let all = [status(7, 8, 2), status(8, 8, 2), status(9, 8, 2)];
        assert_eq!(agreed_leader(&all), Some(Leader { index: 1, term: 2 }));
        assert_eq!(agreed_leader(&[all[0], all[1], status(9, 8, 3)]), None);
        assert_eq!(agreed_leader(&[status(7, 0, 2)]), None);
        assert_eq!(agreed_leader(&[]), None);
    }
}

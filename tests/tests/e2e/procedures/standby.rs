//! The procedures of the guide for a standby site, each twice. The second time, a member of the west is away.

use std::fs;

use ::tests::cluster::{ClusterConfig, LinkState, sites};
use ::tests::revision_clock::{self, ensure_jumped};
use ::tests::{Client, Cluster, ServerBinary, free_port, until};
use anyhow::{Context as _, ensure};

use super::page::{Step, read_steps};
use super::shell::Shell;
use super::{TIMEOUT, services};

const EAST: [usize; 3] = [0, 1, 2];
const WEST: [usize; 3] = [3, 4, 5];
const ALL: [usize; 6] = [0, 1, 2, 3, 4, 5];
const AWAY: usize = 5;
const GIVE_UP: &str = "Give up a failover";

struct Sites {
    cluster: Cluster,
    shells: Vec<Shell>,
    /// The keys that the side which is kept has acknowledged.
    keys: usize,
}

/// The commands of the block below `heading` that contains `text`.
fn block(heading: &str, text: &str) -> anyhow::Result<Vec<Step>> {
    let mut steps = read_steps("operations/standby.md")?;
    let block = steps
        .iter()
        .find(|step| step.heading == heading && step.command.contains(text))
        .context("no such command")?
        .position
        .0;
    steps.retain(|step| step.position.0 == block);
    Ok(steps)
}

impl Sites {
    fn start() -> anyhow::Result<Self> {
        let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3)
            .with_links()
            .with_flags(&["--standby-stale-reads=false"]);
        let (cluster, mut shells) = (sites::start(&config, 3)?, Vec::new());
        for member in ALL.map(|number| cluster.member(number)) {
            fs::write(services::config_path(member), "")?;
            shells.push(Shell::start(
                member.dir(),
                &[(
                    "ETCDCTL_ENDPOINTS".to_owned(),
                    [member.setup.client_url(), member.setup.client_url()].join(","),
                )],
            )?);
        }
        Ok(Self { cluster, shells, keys: 0 })
    }

    fn run(&mut self, machine: usize, steps: &[Step], changes: &[(&str, &str)]) -> anyhow::Result<()> {
        for step in steps {
            let step = step
                .clone()
                .replace("/var/lib/kvorum", &self.cluster.member(machine).dir().to_string_lossy());
            let step = changes.iter().fold(step, |step, (from, to)| step.replace(from, to));
            let outcome = until(TIMEOUT, || {
                let outcome = self.shells[machine]
                    .run(&step.command, |request| services::serve(&mut self.cluster, machine, request));
                (!step.is_repeated || !matches!(outcome, Ok((false, _)))).then_some(outcome)
            });
            ensure!(matches!(outcome, Some(Ok((true, _)))), "`{}`: {outcome:?}", step.command);
        }
        Ok(())
    }

    fn client(&self, number: usize) -> anyhow::Result<Client> {
        Client::with_timeout(self.cluster.member(number).address(), TIMEOUT)
    }

    fn put(&mut self, number: usize) -> anyhow::Result<i64> {
        self.keys += 1;
        self.client(number)?.put(&format!("key{}", self.keys), "")
    }

    fn expect_all_keys(&self, active: &str) -> anyhow::Result<()> {
        sites::wait_healthy(&self.cluster, &ALL)?;
        sites::wait_active(&self.cluster, &ALL, active)?;
        for number in ALL {
            assert_eq!(self.client(number)?.get_prefix("key")?.kvs.len(), self.keys);
        }
        Ok(())
    }

    fn fail_over(&mut self, west: &[usize], lost: &str) -> anyhow::Result<()> {
        west.iter().try_for_each(|number| self.cluster.member(*number).wait_no_leader())?;
        self.run(west[0], &block("Fail over", "--lost")?, &[("--lost=east", lost)])?;
        sites::wait_list(&self.cluster, west[0], |list| list.voters().len() == west.len())?;
        sites::wait_healthy(&self.cluster, west)
    }

    fn wait_fenced(&self, number: usize) -> anyhow::Result<()> {
        until(TIMEOUT, || self.cluster.member(number).is_fenced().then_some(())).context("it is not fenced")
    }
}

#[test]
#[ignore = "make test-full PART=sites: six members"]
fn drill_leaves_production_alone() -> anyhow::Result<()> {
    let mut sites = Sites::start()?;
    for is_away in [false, true] {
        if is_away {
            sites.cluster.kill_members(&[AWAY])?;
        }
        // In hexadecimal, so that no port is replaced twice.
        let ports =
            [free_port()?, free_port()?, free_port()?, free_port()?].map(|port| format!("$(({port:#x}))"));
        let changes: Vec<_> =
            ["12379", "12380", "13379", "13380"].into_iter().zip(ports.iter().map(String::as_str)).collect();
        let before = sites.put(EAST[0])?;
        sites.run(WEST[0], &block("Run a drill", "mktemp")?, &changes)?;
        assert_eq!(sites.put(EAST[0])?, before + 1);
    }
    sites.cluster.spawn_member(AWAY)?;
    sites.expect_all_keys("east")?;
    sites.cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=sites: six members, and two recoveries"]
fn failover_is_given_up_before_and_after_it_has_fenced_the_east() -> anyhow::Result<()> {
    let mut sites = Sites::start()?;
    for is_away in [false, true] {
        let since = revision_clock::now();
        sites.cluster.links().partition(&EAST, &WEST, LinkState::Cut);
        sites.fail_over(&WEST, "--lost=east")?;
        ensure_jumped(sites.client(WEST[0])?.put("key of the west", "")?, since)?;
        sites.put(EAST[0])?;
        if is_away {
            sites.cluster.kill_members(&[AWAY])?;
        } else {
            sites.cluster.links().heal();
            EAST.into_iter().try_for_each(|number| sites.wait_fenced(number))?;
        }
        for number in WEST.into_iter().filter(|number| !is_away || *number != AWAY) {
            sites.run(number, &block(GIVE_UP, "--rejoin")?, &[])?;
        }
        sites.cluster.links().heal();
        sites.run(EAST[1], &block(GIVE_UP, "--keep")?, &[])?;
        if is_away {
            sites::wait_healthy(&sites.cluster, &ALL[..AWAY])?;
            sites.cluster.spawn_member(AWAY)?;
            sites.wait_fenced(AWAY)?;
            sites.put(EAST[0])?;
            sites.run(AWAY, &block(GIVE_UP, "--rejoin")?, &[])?;
        }
        sites.expect_all_keys("east")?;
    }
    sites.cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=sites: six members, and two recoveries"]
fn failover_and_failback_lose_no_write() -> anyhow::Result<()> {
    let mut sites = Sites::start()?;
    for (west, lost, flag) in
        [(&WEST[..], &EAST[..], "--lost=east"), (&WEST[..2], &[0, 1, 2, AWAY], "--lost=east,m6")]
    {
        sites.put(EAST[0])?;
        sites.expect_all_keys("east")?;
        sites.cluster.links().partition(&EAST, &WEST, LinkState::Cut);
        sites.cluster.kill_members(lost)?;
        sites.cluster.links().heal();
        sites.fail_over(west, flag)?;
        sites.put(WEST[0])?;
        for number in lost.iter().copied() {
            sites.cluster.spawn_member(number)?;
            sites.wait_fenced(number)?;
            sites.run(number, &block("Bring the old site back", "--rejoin")?, &[])?;
        }
        sites.expect_all_keys("west")?;
        sites.run(EAST[0], &block("Switch over", "site promote")?, &[("west", "east")])?;
        sites.expect_all_keys("east")?;
        if west == WEST {
            let mistake = sites.cluster.member(EAST[0]).recover(&["--lost=west", "--yes"])?;
            ensure!(format!("{mistake:?}").contains("the recovery is refused"), "{mistake:?}");
        }
    }
    sites.cluster.mark_passed()
}

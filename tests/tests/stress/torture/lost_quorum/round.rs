//! One round: the quorum is lost, an operator recovers it, the old members return, and the cluster grows back.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use ::tests::Cluster;
use ::tests::cluster::{LinkState, Member};
use ::tests::operator_actions::wait_voters;
use ::tests::revision_clock::ensure_jumped;
use anyhow::{Context as _, bail, ensure};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::case::{Case, Interruption, Loss};
use super::clients::{Clients, read, verdict};
use crate::torture::supervisor::Supervisor;

const TIMEOUT: Duration = Duration::from_mins(2);
/// A random pause is shorter than this, which is about the time that the command needs.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The links know every process that is no member by this number. Beside a stopped member, the command asks the others itself.
const COMMAND: usize = usize::MAX;

pub(super) struct Round<'a, 'c> {
    pub(super) supervisor: &'a mut Supervisor<'c>,
    pub(super) clients: &'a Clients,
    pub(super) case: &'a Case,
    pub(super) rng: &'a mut StdRng,
    /// The number of recoveries before this one.
    pub(super) generation: u64,
}

impl Round<'_, '_> {
    /// Returns how many acknowledged writes of all rounds the recovered cluster lacks.
    pub(super) fn run(&mut self) -> anyhow::Result<usize> {
        let moved_before: BTreeSet<_> =
            self.all().iter().flat_map(|number| moved_aside(self.member(*number))).collect();
        self.lose_quorum().context("the loss of the quorum")?;
        let since = self.clients.expect_recovery();
        let recovered = self.recover().context("the recovery")?;
        self.wait_writes(&[recovered], 1)?;
        self.bring_back_lost_members().context("the return of the lost members")?;
        self.grow_back(recovered).context("the growth of the cluster")?;

        let (clients, expected) = (self.clients, self.generation + 1);
        for number in self.all() {
            let address = self.member(number).address();
            let generation = self.wait("a read", |_| clients.check_all_keys(number, address))?;
            ensure!(generation == expected, "m{} has {generation} recoveries, not {expected}", number + 1);
            if number != recovered && self.case.lost.get(&number) != Some(&Loss::Wiped) {
                self.check_old_data_exists(number, &moved_before)?;
            }
        }
        self.supervisor.cluster.wait_equal_hashes(&self.all())?;
        let (acknowledged, address) = (clients.acknowledged(), self.member(recovered).address());
        let keys = self.wait("a read", |_| read(address, false, false).ok())?;
        ensure_jumped(keys.revision, since)?;
        let recoveries = self.wait("a status", |cluster| cluster.member(recovered).recovery_count().ok())?;
        ensure!(recoveries as u64 == expected, "there were {recoveries} recoveries, not {expected}");
        let found = keys.writes();
        Ok(acknowledged.iter().filter(|write| !found.contains(write)).count())
    }

    /// Afterwards only the survivors reach each other, and the clients know what they have.
    pub(super) fn lose_quorum(&mut self) -> anyhow::Result<()> {
        let (case, mut connected) = (self.case, self.all());
        connected.clone().into_iter().try_for_each(|number| self.wait_writes(&[number], 2))?;
        for number in &case.lagging {
            connected.retain(|other| other != number);
            self.set_links(&[*number], &connected, LinkState::Cut);
            // More than the clients can have sent before the cut.
            let count = connected.len() + self.rng.random_range(1..30);
            self.wait_writes(&connected, count)?;
        }
        self.set_links_to_survivors(&case.lost_members(), LinkState::Cut);
        for (number, loss) in case.lost.iter().filter(|(_, loss)| **loss != Loss::Isolated) {
            self.supervisor.stop(*number)?;
            if *loss == Loss::Wiped {
                self.member(*number).wipe()?;
            }
        }
        self.set_links(&case.survivors, &case.survivors, LinkState::Open);
        if case.needs_survivor_for_quorum() {
            // That includes what they have in their logs, and do not know to be committed.
            let (acknowledged, generation) = (self.clients.acknowledged(), self.generation);
            self.clients.require(
                acknowledged.into_iter().filter(|write| self.clients.generation_of(write.0) == generation),
            );
        }
        for number in &case.survivors {
            let address = self.member(*number).address();
            self.clients
                .require(self.wait("a survivor's keys", |_| read(address, true, false).ok())?.writes());
        }
        let old_site = case.old_site();
        self.wait_writes(&old_site, 2 * old_site.len())
    }

    /// Repeats the command, beside the survivor that it names, until it reports success. Returns that survivor.
    fn recover(&mut self) -> anyhow::Result<usize> {
        let (case, began) = (self.case, Instant::now());
        let (mut target, mut interruptions) = (case.survivors[0], case.interruptions.iter().copied());
        loop {
            let interruption = interruptions.next();
            let Output { status, stdout, stderr } = self.run_command(target, interruption)?;
            let (stdout, stderr) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
            let summary = if status.success() { stdout.lines().rfind(|line| is_result(line)) } else { None };
            eprintln!(
                "  m{} with {interruption:?}: {status}: {}",
                target + 1,
                summary.unwrap_or(stderr.trim())
            );
            ensure!(matches!(status.code(), None | Some(0 | 1)), "the command has crashed: {stderr}");
            if summary.is_some_and(|line| line.starts_with("The cluster")) {
                return Ok(target);
            }
            ensure!(began.elapsed() < TIMEOUT, "the command does not succeed: {stdout}{stderr}");
            if let Some(Interruption::Return(number)) = interruption {
                self.set_links_to_survivors(&[number], LinkState::Cut);
            }
            let is_best = |number: &usize| stderr.contains(&format!("m{} is the best survivor", number + 1));
            target = case.survivors.iter().copied().find(is_best).unwrap_or(target);
            self.supervisor.run_for(PAUSE_MAX / 10)?;
        }
    }

    fn run_command(&mut self, target: usize, interruption: Option<Interruption>) -> anyhow::Result<Output> {
        let case = self.case;
        if interruption == Some(Interruption::StopMemberFirst) {
            self.supervisor.stop(target)?;
        }
        let names: Vec<_> = case.lost.keys().map(|number| self.member(*number).name.clone()).collect();
        let lost = format!("--lost={}", names.join(","));
        let mut command = self.member(target).recover_command(&[&lost, "--yes"]).spawn()?;
        if let Some(interruption) = interruption {
            // Few random moments would fall into the short time in which the plan exists.
            let (plan, aims) =
                (self.member(target).data_dir().join("member/recovery-plan"), self.rng.random());
            let pause = if aims { 3 * PAUSE_MAX } else { PAUSE_MAX.mul_f64(self.rng.random()) };
            let has_ended = |_: &Cluster| aims && plan.exists() || !matches!(command.try_wait(), Ok(None));
            self.supervisor.run_until(pause, has_ended)?;
            match interruption {
                Interruption::KillCommand => command.kill()?,
                Interruption::KillMember => self.kill(target)?,
                Interruption::KillCommandAndSurvivors => {
                    command.kill()?;
                    case.survivors.iter().try_for_each(|number| self.kill(*number))?;
                }
                Interruption::StopMemberFirst => {}
                Interruption::Return(number) => {
                    self.set_links_to_survivors(&[number], LinkState::Open);
                    self.supervisor.start(number)?;
                }
            }
        }
        let ended = self.wait("the end of the command", |_| command.try_wait().transpose());
        command.kill()?;
        ended??;
        self.supervisor.start(target)?;
        Ok(command.wait_with_output()?)
    }

    /// Each one that has its data must stop serving by itself, and keep that data in place until `--rejoin`.
    fn bring_back_lost_members(&mut self) -> anyhow::Result<()> {
        let mut returning: Vec<_> = self.case.lost.clone().into_iter().collect();
        returning.shuffle(self.rng);
        let mut waiting = Vec::new();
        for (number, loss) in returning {
            if loss == Loss::Killed && self.member(number).pid().is_none() && self.rng.random_bool(0.25) {
                self.rejoin(number)?;
            } else if loss != Loss::Wiped {
                waiting.push(number);
            }
            self.set_links(&[number], &[self.all(), vec![COMMAND]].concat(), LinkState::Open);
            self.supervisor.start(number)?;
            self.maybe_kill_any()?;
        }
        waiting.iter().try_for_each(|number| self.wait_superseded(*number))?;
        if self.rng.random() {
            // Among themselves, they might have the old quorum again.
            let others: Vec<_> = self.all().into_iter().filter(|number| !waiting.contains(number)).collect();
            self.set_links(&waiting, &others, LinkState::Cut);
            waiting.iter().try_for_each(|number| self.kill(*number))?;
            waiting.iter().try_for_each(|number| self.wait_superseded(*number))?;
            self.supervisor.cluster.links().heal();
        }
        for number in waiting {
            self.wait_superseded(number)?;
            self.rejoin(number)?;
            self.maybe_kill_any()?;
        }
        Ok(())
    }

    fn wait_superseded(&mut self, number: usize) -> anyhow::Result<()> {
        let is_waiting = |cluster: &Cluster| {
            let member = cluster.member(number);
            (is_superseded(member) && member.peer_status().ok()?["phase"] == "fenced").then_some(())
        };
        self.wait(&format!("m{} to wait for --rejoin", number + 1), is_waiting)?;
        ensure!(read(self.member(number).address(), true, true).is_err(), "m{} still serves", number + 1);
        Ok(())
    }

    fn rejoin(&self, number: usize) -> anyhow::Result<()> {
        let output = self.member(number).recover(&["--rejoin", "--yes"])?;
        ensure!(output.status.success(), "--rejoin fails for m{}: {output:?}", number + 1);
        Ok(())
    }

    fn grow_back(&mut self, recovered: usize) -> anyhow::Result<()> {
        let size = self.supervisor.cluster.len();
        let is_manual = self.supervisor.cluster.settings().flags.is_empty();
        for number in self.supervisor.cluster.other_members(recovered) {
            let is_wiped = self.case.lost.get(&number) == Some(&Loss::Wiped);
            let began = Instant::now();
            while !is_serving_voter(self.supervisor.cluster, recovered, number, is_manual) {
                ensure!(began.elapsed() < TIMEOUT, "m{} does not become a voter", number + 1);
                // An empty member may have found the old site first.
                if is_wiped && is_superseded(self.member(number)) {
                    self.rejoin(number)?;
                }
                self.supervisor.run_for(PAUSE_MAX / 5)?;
            }
        }
        wait_voters(self.supervisor.cluster, size).map(drop)
    }

    /// The member has moved data aside in this round, whose log has the last write that it had acknowledged.
    fn check_old_data_exists(&self, number: usize, moved_before: &BTreeSet<PathBuf>) -> anyhow::Result<()> {
        let (member, key) = (self.member(number), self.clients.last_key(number, self.generation));
        let (moved, key) = (moved_aside(member), key.context("a member has acknowledged nothing")?);
        let mut earlier = moved_before.iter().filter(|dir| dir.starts_with(member.data_dir()));
        ensure!(
            earlier.all(|dir| moved.contains(dir)),
            "{} has deleted data of an earlier round",
            member.name
        );
        for dir in moved.difference(moved_before) {
            if Command::new("grep").args(["-rqF", &key]).arg(dir.join("member/wal")).status()?.success() {
                return Ok(());
            }
        }
        bail!("{} has not kept its old data with {key}; it has {moved:?}", member.name)
    }

    fn maybe_kill_any(&mut self) -> anyhow::Result<()> {
        let number = self.rng.random_range(0..self.supervisor.cluster.len());
        let (kills, pause) = (self.rng.random_bool(0.4), PAUSE_MAX.mul_f64(self.rng.random()));
        if kills && self.member(number).pid().is_some() {
            self.supervisor.run_for(pause)?;
            self.kill(number)?;
        }
        Ok(())
    }

    fn kill(&mut self, number: usize) -> anyhow::Result<()> {
        self.supervisor.stop(number)?;
        self.supervisor.start(number)
    }

    /// Waits until these members have acknowledged `count` more writes.
    fn wait_writes(&mut self, members: &[usize], count: usize) -> anyhow::Result<()> {
        let (clients, goal) = (self.clients, self.clients.count_acknowledged(members) + count);
        let what = format!("writes through the members {members:?}");
        self.wait(&what, |_| (clients.count_acknowledged(members) >= goal).then_some(()))
    }

    /// Supervises until `poll` has a result.
    fn wait<T>(&mut self, what: &str, mut poll: impl FnMut(&Cluster) -> Option<T>) -> anyhow::Result<T> {
        let mut result = None;
        self.supervisor.run_until(TIMEOUT, |cluster| {
            result = poll(cluster);
            result.is_some()
        })?;
        result.with_context(|| format!("timeout while waiting for {what}"))
    }

    fn set_links(&self, one: &[usize], other: &[usize], state: LinkState) {
        self.supervisor.cluster.links().partition(one, other, state);
    }

    fn set_links_to_survivors(&self, lost: &[usize], state: LinkState) {
        self.set_links(lost, &self.case.survivors, state);
        self.set_links(lost, &[COMMAND], state);
    }

    fn member(&self, number: usize) -> &Member {
        self.supervisor.cluster.member(number)
    }

    fn all(&self) -> Vec<usize> {
        (0..self.supervisor.cluster.len()).collect()
    }
}

/// Whether this line of the command's output says that the cluster is recovered, or will be.
fn is_result(line: &str) -> bool {
    [
        "The cluster is recovered",
        "The cluster has already been recovered",
        "Start this member",
        "This member has",
    ]
    .iter()
    .any(|start| line.starts_with(start))
}

fn is_superseded(member: &Member) -> bool {
    verdict(&member.data_dir()) == "superseded"
}

fn moved_aside(member: &Member) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(member.data_dir()).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("fenced-"))
        .map(|entry| entry.path())
        .collect()
}

/// Whether the member `number` is a voter of the cluster of `recovered`. If it is not, and `is_manual`, this runs the next of
/// the commands that `kvorum recover` prints.
fn is_serving_voter(cluster: &Cluster, recovered: usize, number: usize, is_manual: bool) -> bool {
    let Ok(members) = cluster.member(recovered).client().and_then(|client| client.members()) else {
        return false;
    };
    let setup = &cluster.member(number).setup;
    let command = match members.iter().find(|member| member.peer_ur_ls.contains(&setup.peer_url())) {
        Some(member) if !member.is_learner => return cluster.member(number).is_healthy(),
        Some(member) => format!("member promote {:x}", member.id),
        None => format!("member add {} --peer-urls={} --learner", setup.name, setup.peer_url()),
    };
    if is_manual {
        // It is refused until the members are ready for it.
        drop(cluster.etcdctl(&[recovered], &command.split(' ').collect::<Vec<_>>()));
    }
    false
}

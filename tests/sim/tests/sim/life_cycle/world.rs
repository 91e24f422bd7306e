//! The hosts of one run, and its rounds.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use types::{MemberCondition, SiteName};

use super::host::{Flags, Host, JoinMode, Process, TOKEN};
use super::invariants::Truth;
use super::member::Member;
use super::{EventCounts, PlantedFault};
use crate::disk::DatabaseRows;
use crate::invariants::CheckResult;
use crate::random::pick_one;

/// A time, in rounds since the start of the run.
pub(super) type Round = u64;
/// Also the election timeout.
pub(super) const SECOND: Round = 5;
pub(super) const NEVER: Round = Round::MAX / 2;
pub(super) const HOSTS_MAX: usize = 6;

pub(super) struct World {
    pub(super) hosts: Vec<Host>,
    /// For each two hosts, the time until which they cannot reach each other.
    pub(super) cut_until: [[Round; HOSTS_MAX]; HOSTS_MAX],
    pub(super) now: Round,
    began: Instant,
    pub(super) rng: StdRng,
    pub(super) planted: Option<PlantedFault>,
    /// Whether messages and answers can be late.
    pub(super) has_delays: bool,
    /// Whether a start can find its key or its pins damaged.
    pub(super) loses_keys: bool,
    pub(super) last_ticket: u64,
    pub(super) backup: Option<DatabaseRows>,
    pub(super) truth: Truth,
    pub(super) counts: EventCounts,
    is_traced: bool,
}

/// The flags of an active site and its standby.
pub(super) fn site_flags(east: usize, west: usize, mode: JoinMode) -> Vec<Flags> {
    let site = |name: &str, count| Flags {
        site: SiteName::try_from(name.to_owned()).ok(),
        listed: (0..count).collect(),
        token: TOKEN,
        mode,
        ..Flags::default()
    };
    [vec![site("east", east); east], vec![Flags { must_exist: true, ..site("west", east + west) }; west]]
        .concat()
}

/// The flags of all hosts, as people set clusters up.
fn choose_flags(rng: &mut StdRng) -> Vec<Flags> {
    let mode =
        pick_one(rng, &[JoinMode::Manual, JoinMode::Manual, JoinMode::AutoReplace, JoinMode::AutoRejoin]);
    let listing = |count| Flags { listed: (0..count).collect(), token: TOKEN, mode, ..Flags::default() };
    match rng.random_range(0..10) {
        0 => vec![listing(5); 5],
        // As kubeadm does, one after the other.
        1 | 2 => (0..3)
            .map(|host| Flags { must_exist: host > 0, mode: JoinMode::Manual, ..listing(host + 1) })
            .collect(),
        3 | 4 => {
            let (east, west) = pick_one(rng, &[(1, 1), (3, 1), (3, 1), (3, 3)]);
            site_flags(east, west, mode)
        }
        _ => vec![listing(3); 3],
    }
}

impl World {
    pub(super) fn new(seed: u64, planted: Option<PlantedFault>, is_traced: bool) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        Self {
            hosts: choose_flags(&mut rng)
                .into_iter()
                .map(|flags| Host { flags, ..Host::default() })
                .collect(),
            cut_until: Default::default(),
            now: 0,
            began: Instant::now(),
            rng,
            planted,
            has_delays: false,
            loses_keys: true,
            last_ticket: 0,
            backup: None,
            truth: Truth::default(),
            counts: EventCounts::new(),
            is_traced,
        }
    }

    pub(super) fn run(&mut self) -> CheckResult {
        if self.rng.random_ratio(1, 8) {
            self.run_disaster()?;
            self.count("healed");
            return self.truth.result();
        }
        if self.hosts.iter().any(|host| host.flags.must_exist) || self.rng.random_bool(0.8) {
            self.set_up()?;
        }
        self.has_delays = self.rng.random();
        for _ in 0..self.rng.random_range(1..=6) {
            self.inject_fault();
            self.wait_a_while();
            self.truth.result()?;
        }
        self.end_faults();
        let intact = self.intact_histories();
        if intact.is_empty() && self.truth.has_histories() {
            self.count("no intact copy");
            return Ok(());
        }
        self.follow_advice()?;
        self.check_continues_one_of(&intact);
        self.count("healed");
        self.truth.result()
    }

    pub(super) fn wait_a_while(&mut self) {
        let longest = pick_one(&mut self.rng, &[2, 2 * SECOND, 7 * SECOND]);
        let rounds = self.rng.random_range(0..=longest);
        self.wait(rounds);
    }

    pub(super) fn wait(&mut self, rounds: Round) {
        for _ in 0..rounds {
            self.now += 1;
            for host in self.shuffled_hosts() {
                match self.hosts[host].process {
                    _ if self.truth.result().is_err() => return,
                    _ if self.now < self.hosts[host].paused_until.max(self.hosts[host].start_at) => {}
                    Process::Down => self.launch(host),
                    Process::Starting(..) => self.step_starting(host),
                    Process::Running(_) => self.step_running(host),
                    Process::Emptied(_) => self.step_emptied(host),
                }
            }
            self.deliver_messages();
            self.check_split_brains();
        }
    }

    pub(super) fn all_hosts(&self) -> std::ops::Range<usize> {
        0..self.hosts.len()
    }

    pub(super) fn shuffled_hosts(&mut self) -> Vec<usize> {
        let mut hosts: Vec<_> = self.all_hosts().collect();
        hosts.shuffle(&mut self.rng);
        hosts
    }

    /// The members that run, and are not paused.
    pub(super) fn members(&self) -> impl Iterator<Item = (usize, &Member)> {
        self.all_hosts()
            .filter(|host| self.reaches(*host, *host))
            .filter_map(|host| Some((host, self.hosts[host].member()?)))
    }

    pub(super) fn instant(&self) -> Instant {
        self.began + Duration::from_millis(self.now * 1000 / SECOND)
    }

    pub(super) fn wall_ms(&self, host: usize) -> u64 {
        ((1 << 40) + self.now * 1000 / SECOND).saturating_add_signed(self.hosts[host].clock_steps_ms)
    }

    /// Ends the process, which starts again after `pause`.
    pub(super) fn end_process(&mut self, host: usize, pause: Round) {
        let machine = &mut self.hosts[host];
        if machine.member().is_some() && self.rng.random() {
            let (member, dir) = machine.parts();
            dir.flush(&member.database);
        }
        machine.process = Process::Down;
        machine.polls.clear();
        machine.start_at = self.now + pause;
        machine.paused_until = machine.paused_until.min(self.now);
    }

    /// The process exits by itself, and the supervisor starts it again.
    pub(super) fn exit(&mut self, host: usize) {
        let pause = self.rng.random_range(1..=2 * SECOND);
        self.end_process(host, pause);
        self.hosts[host].is_restarted_in_place = false;
    }

    /// The process executes itself again, with the same flags.
    pub(super) fn restart_in_place(&mut self, host: usize) {
        self.log(host, format_args!("restarts in place"));
        self.count("restarted in place");
        self.end_process(host, 0);
        self.hosts[host].is_restarted_in_place = true;
    }

    /// Somebody else ends the process.
    pub(super) fn restart(&mut self, host: usize, pause: Round) {
        self.end_process(host, pause);
        self.hosts[host].is_restarted_in_place = false;
        self.truth.forget_process(host);
        self.report(host, MemberCondition::default());
    }

    pub(super) fn report(&mut self, host: usize, condition: MemberCondition) {
        if self.hosts[host].condition != condition {
            self.log(host, format_args!("is {condition}"));
        }
        let machine = &mut self.hosts[host];
        if machine.condition.next_step != condition.next_step {
            machine.advised_at = self.now;
        }
        machine.condition = condition;
    }

    pub(super) fn count(&mut self, event: &'static str) {
        self.counts.insert(event, 1);
    }

    pub(super) fn log(&self, host: usize, text: std::fmt::Arguments<'_>) {
        if self.is_traced {
            eprintln!("{:>6.1} s  m{host} {text}", self.now as f64 / SECOND as f64);
        }
    }
}

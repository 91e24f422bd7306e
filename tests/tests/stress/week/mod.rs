//! A cluster lives through seven days with the default values of all long intervals. `WEEK_SEED` chooses its options.
//!
//! Three members, both proxies and a mirror run. A preloaded library sets the clock of the members and the proxies ahead, so the
//! product has no code for this test. The clock jumps by twelve minutes, and after each jump every client does its work and checks
//! the result. So the clock never runs away from a busy machine. A leader takes a jump for a stall, and extends its leases, so
//! two more hours follow in steps of 0.2 s.
//!
//! The test fails in these cases:
//!
//! - A write, an event or the lock is lost, or a key ends too early or never.
//! - A timed job does not run on the last day, or the last backup does not restore.
//! - Memory, open files, threads, metric series or the data directory keep growing.
//! - A healthy cluster logs a warning that the jumps do not explain.
//!
//! The seed also chooses whether a member is killed each day. With `WEEK_SEED=N`, the part runs the seeds N and N + 1. The default
//! is 1, which turns everything on. The seeds from 1 to 8 have each pair of options in all four combinations. Run them after you
//! add a timed job.

mod clock;
mod jobs;
mod leases;
mod options;
mod resources;
mod site;
mod v2;
mod v3;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ::tests::{http1, until};
use anyhow::{Context as _, anyhow, ensure};
use proto::etcdserverpb::AlarmRequest;

use self::leases::Leases;
use self::options::{Choice, Options};
use self::resources::Observations;
use self::site::{MEMBERS, Site};
use self::v2::V2Clients;
use self::v3::V3Clients;

const DAYS: u32 = 7;
const DAY: Duration = Duration::from_hours(24);
const JUMP: Duration = Duration::from_mins(12);
const JUMPS_PER_HOUR: u32 = 5;
/// The real time in which the jobs that a jump has made due begin.
const JUMP_PAUSE: Duration = Duration::from_millis(100);
const KILL_HOUR: u32 = 6;

const STEP: Duration = Duration::from_millis(200);
const STEP_PAUSE: Duration = Duration::from_millis(4);
const STEPS_SPEED: u64 = 50;
/// After this many steps, the clock waits until every member has heard from the leader.
const STEPS_UNCHECKED: u32 = 4;
const STEPS_DURATION: Duration = Duration::from_hours(2);
const STEPS_ROUND_INTERVAL: Duration = Duration::from_secs(30);

/// These are real times, which only a failing test reaches.
const TIMEOUT: Duration = Duration::from_mins(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the first success, or after [`TIMEOUT`] the last error.
fn repeat<T>(mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let mut last = anyhow!("it was not tried");
    until(TIMEOUT, || attempt().map_err(|error| last = error).ok()).ok_or(last)
}

struct Week {
    site: Site,
    v3: V3Clients,
    v2: V2Clients,
    leases: Leases,
    observations: Observations,
    probes: [http1::Connection; 3],
    rounds: u64,
    /// The faults after which the week can go on.
    findings: BTreeSet<String>,
}

impl Week {
    fn run(&mut self) -> anyhow::Result<()> {
        let (began, mut progress) = (Instant::now(), None);
        self.write_quiet_key(0)?;
        self.run_clients(false)?;
        for day in 1..=DAYS {
            for hour in 0..24 {
                self.run_hour(day, hour).with_context(|| format!("day {day}, hour {hour}"))?;
                if (day, hour) == (DAYS, 12) {
                    progress = Some(jobs::read_progress(&self.site)?);
                }
            }
            eprintln!("day {day} has ended after {:.0?}", began.elapsed());
        }
        for (job, _) in jobs::read_progress(&self.site)?
            .iter()
            .filter(|(job, now)| progress.as_ref().is_some_and(|noon| noon[*job] == **now))
        {
            self.findings.insert(format!("{job} has not changed since noon of the last day"));
        }
        self.run_small_steps().context("the small steps")?;
        eprintln!(
            "after {:.0?}, {} subnets have expired, and these leases: {:?}",
            began.elapsed(),
            self.v2.expired,
            self.leases.expired
        );
        ensure!(self.leases.expired.contains_key(&600), "no leader has lasted long enough to end a lease");
        self.observations.read_logs(&self.site, true)?;
        let alarms = v3::call(&self.v3.direct, &AlarmRequest::default())?.alarms;
        ensure!(alarms.is_empty(), "{alarms:?}");
        repeat(|| jobs::check_logs(&self.site))?;
        if self.site.options.has(Choice::Backups) {
            jobs::check_backups(&self.site, &self.v3)?;
        }
        Ok(())
    }

    fn run_hour(&mut self, day: u32, hour: u32) -> anyhow::Result<()> {
        let is_disturbed = hour == KILL_HOUR && self.site.options.has(Choice::DailyKill);
        if is_disturbed {
            self.observations.read_logs(&self.site, true)?;
            let victim = day as usize % MEMBERS.len();
            self.site.cluster.member_mut(victim).kill()?;
            self.run_clients(false)?;
            self.site.cluster.restart(victim)?;
        }
        if hour == KILL_HOUR {
            self.write_quiet_key(day)?;
        }
        self.leases.grant(&self.v3.direct, &self.site.clock)?;
        self.v3.fill_wal()?;
        for _ in 0..JUMPS_PER_HOUR {
            self.site.clock.advance(JUMP, 1)?;
            // Reason to sleep: the pace of the clock.
            std::thread::sleep(JUMP_PAUSE);
            self.wait_for_members()?;
            self.run_clients(true)?;
        }
        if is_disturbed || (day, hour) == (1, 0) {
            self.observations.read_logs(&self.site, false)?;
        }
        self.observations.measure(&self.site, day)
    }

    fn run_small_steps(&mut self) -> anyhow::Result<()> {
        let (end, mut next_round) = (self.site.clock.now() + STEPS_DURATION, Duration::ZERO);
        while self.site.clock.now() < end {
            if self.site.clock.now() >= next_round {
                next_round = self.site.clock.now() + STEPS_ROUND_INTERVAL;
                self.leases.grant(&self.v3.direct, &self.site.clock)?;
                self.run_clients(false)?;
            }
            for _ in 0..STEPS_UNCHECKED {
                self.site.clock.advance(STEP, STEPS_SPEED)?;
                // Reason to sleep: the pace of the clock.
                std::thread::sleep(STEP_PAUSE);
            }
            self.wait_for_members()?;
        }
        self.site.clock.advance(Duration::ZERO, 1)
    }

    fn wait_for_members(&mut self) -> anyhow::Result<()> {
        let request = http1::encode_request("GET", "/readyz/linearizable_read", &[], None);
        for (number, probe) in self.probes.iter_mut().enumerate() {
            let ask = || {
                let reply = probe.send_request(&request)?;
                (reply.status == 200).then_some(()).with_context(|| reply.body_text())
            };
            repeat(ask).with_context(|| format!("member {number} does not serve"))?;
        }
        Ok(())
    }

    fn run_clients(&mut self, has_jumped: bool) -> anyhow::Result<()> {
        self.rounds += 1;
        self.v3.run_round(self.rounds)?;
        self.leases.check(&self.v3.direct, &self.site.clock, has_jumped)?;
        self.v2.run_round(&self.site.clock)
    }

    fn write_quiet_key(&mut self, day: u32) -> anyhow::Result<()> {
        let (key, destination) = (self.v3.write_quiet_key(day)?, self.site.destination.member(0).client()?);
        repeat(|| {
            if let Err(end) = self.site.mirror.check_running() {
                self.findings.insert(format!("the mirror has ended: {end}"));
                return Ok(());
            }
            destination.get(&key)?.map(drop).with_context(|| format!("{key} is not mirrored"))
        })
    }
}

#[test]
#[ignore = "make test-full PART=week: takes long"]
fn cluster_lives_through_a_week() -> anyhow::Result<()> {
    live_through_a_week(first_seed()?)
}

#[test]
#[ignore = "make test-full PART=week: takes long"]
fn cluster_with_other_options_lives_through_a_week() -> anyhow::Result<()> {
    live_through_a_week(first_seed()? + 1)
}

fn first_seed() -> anyhow::Result<u64> {
    std::env::var("WEEK_SEED").map_or(Ok(1), |seed| seed.parse()).context("WEEK_SEED")
}

fn live_through_a_week(seed: u64) -> anyhow::Result<()> {
    let site = Site::start(Options::of_seed(seed))?;
    eprintln!("WEEK_SEED={seed}: {:?}", site.options);
    let mut week = Week {
        v3: V3Clients::start(&site)?,
        v2: V2Clients::start(site.v2_proxy.address)?,
        leases: Leases::default(),
        observations: Observations::default(),
        probes: MEMBERS
            .map(|number| http1::Connection::new(site.cluster.member(number).address(), REQUEST_TIMEOUT)),
        rounds: 0,
        findings: BTreeSet::new(),
        site,
    };
    let failure = week.run().err().map(|error| format!("{error:#}"));
    let findings: Vec<_> =
        failure.into_iter().chain(week.findings).chain(week.observations.findings(DAYS)).collect();
    ensure!(findings.is_empty(), "{}", findings.join("\n"));
    week.site.destination.mark_passed().and(week.site.cluster.mark_passed())
}

//! Switchovers with kills and link cuts. Each pair of a step and a kind of fault is planned for one switchover after the
//! other, until it has been hit. Later steps get random faults, and some switchovers are reversed on their way.
//!
//! A fault counts for the step that the leader has shown immediately before. Members also crash at failpoints, exactly
//! before or after a step of their own.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use ::tests::cluster::{LinkState, sites};
use ::tests::{http1, json, until};
use anyhow::{Context as _, bail, ensure};
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use serde_json::json;

use super::steps::{Step, VoteObserver, Votes};
use super::{ALTERNATING, SITES, Site};
use crate::torture::cluster::{ROUND_TIMEOUT, TortureRun};

/// A step takes at least a round trip between the sites, in which the leader asks the members how they are.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A planned fault must have hit its step after so many switchovers.
const ATTEMPTS_MAX: usize = 10;
/// The probabilities of a fault at a step after the planned one, of a reversal after a fault, and of a failpoint in a
/// member that is restarted.
const FURTHER_FAULT: f64 = 0.3;
const REVERSAL: f64 = 0.15;
const FAILPOINT: f64 = 0.3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FaultKind {
    Kill,
    Cut,
}

const KINDS: [FaultKind; 2] = [FaultKind::Kill, FaultKind::Cut];

pub(super) struct FaultySwitchovers {
    observer: VoteObserver,
    active: Site,
    /// The faults that are still planned, with the number of switchovers in which their step was missed.
    planned: VecDeque<(Step, FaultKind, usize)>,
    hits: BTreeMap<(Step, FaultKind), usize>,
    reversals: usize,
    crashes: usize,
}

impl FaultySwitchovers {
    pub(super) fn new(torture: &mut TortureRun) -> anyhow::Result<Self> {
        let mut planned: Vec<_> =
            Step::ALL.iter().flat_map(|step| KINDS.map(|kind| (*step, kind, 0))).collect();
        planned.shuffle(&mut torture.rng);
        let (observer, planned) = (VoteObserver::new(torture)?, planned.into());
        Ok(Self { observer, active: SITES[0], planned, hits: BTreeMap::new(), reversals: 0, crashes: 0 })
    }

    pub(super) fn has_hit_every_step(&self) -> bool {
        self.hits.len() == Step::ALL.len() * KINDS.len()
    }

    pub(super) fn summary(&self) -> String {
        format!(
            "{} reversals, {} crashes at failpoints, faults: {:?}",
            self.reversals, self.crashes, self.hits
        )
    }

    /// Promotes the standby, and waits until every member knows that exactly the active site votes.
    pub(super) fn switch_over(&mut self, torture: &mut TortureRun) -> anyhow::Result<()> {
        let mut plan = self.planned.pop_front();
        while !self.move_votes(torture, &mut plan)? {
            self.reversals += 1;
        }
        if let Some((step, kind, missed)) = plan {
            ensure!(missed < ATTEMPTS_MAX, "{step:?} is never seen, so no {kind:?} can hit it");
            writeln!(torture.report, "    {step:?} was missed")?;
            self.planned.push_back((step, kind, missed + 1));
        }
        let (active, mut last) = (self.active.name, String::new());
        let mut is_settled = |address| {
            let list = sites::list(address);
            last = format!("{list:?}");
            list.is_ok_and(|list| {
                let healthy = list.members().filter(|member| member.problem.is_empty());
                list.has_all_votes(active) && healthy.count() == ALTERNATING.len()
            })
        };
        let members = addresses(torture);
        let settled = until(ROUND_TIMEOUT, || {
            let restarted = self.restart_stopped_members(torture);
            (restarted.is_err() || members.iter().copied().all(&mut is_settled)).then_some(restarted)
        });
        settled.with_context(|| format!("a member still reports {last}"))?
    }

    /// Promotes the other site. Returns `true` once it has all votes, and `false` if it is to be reversed before that.
    fn move_votes(
        &mut self,
        torture: &mut TortureRun,
        plan: &mut Option<(Step, FaultKind, usize)>,
    ) -> anyhow::Result<bool> {
        let target = self.active.other();
        self.active = target;
        writeln!(torture.report, "  to {}:", target.name)?;
        // At the leader, the response is not on its way while the first step begins.
        let first = self.observer.observe().map_or(0, |votes| votes.leader);
        let members = addresses(torture);
        let mut request = Some(thread::spawn(move || promote_until_accepted(&members, first, target.name)));
        let (mut deadline, mut last_step, mut reverses) = (Instant::now() + ROUND_TIMEOUT, None, false);
        loop {
            self.restart_stopped_members(torture)?;
            if let Some(request) = request.take_if(|request| request.is_finished()) {
                request.join().expect("no panic")?;
            }
            if reverses && request.is_none() {
                return Ok(false);
            }
            let votes = self.observer.observe();
            ensure!(Instant::now() < deadline, "the switchover to {} is stuck at {votes:?}", target.name);
            if let Some(votes) = votes {
                if request.is_none() && votes.voters == target.members {
                    return Ok(true);
                }
                let step = match votes.next_step(target) {
                    Some(Step::FirstPromotion) if request.is_some() => Some(Step::Activation),
                    step => step,
                };
                if let Some(step) = step.filter(|step| Some(*step) > last_step) {
                    last_step = Some(step);
                    if let Some(kind) = choose_fault(torture, plan, step) {
                        self.inject(torture, (step, kind), &votes)?;
                        deadline = Instant::now() + ROUND_TIMEOUT;
                        reverses = step > Step::Activation && torture.rng.random_bool(REVERSAL);
                    }
                }
            }
            // Reason to sleep: the members are polled, and must not be starved by it.
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Causes a fault for up to two election timeouts. Killed members are restarted later.
    fn inject(
        &mut self,
        torture: &mut TortureRun,
        (step, kind): (Step, FaultKind),
        votes: &Votes,
    ) -> anyhow::Result<()> {
        let (rng, cluster, target) = (&mut torture.rng, &mut torture.cluster, self.active);
        if step == Step::Activation {
            // Reason to sleep: the request takes at least a round trip, and is interrupted at a random moment.
            thread::sleep(super::ROUND_TRIP.mul_f64(rng.random()));
        }
        let voter = *votes.voters.choose(rng).context("no voter")?;
        let (leader, new) = (votes.leader, target.members[rng.random_range(0..target.members.len())]);
        let site = SITES[rng.random_range(0..SITES.len())].members;
        let description = match kind {
            FaultKind::Kill => {
                let groups: [&[usize]; 6] = [&[leader], &[leader], &[voter], &[new], &site, &ALTERNATING];
                let victims = groups[rng.random_range(0..groups.len())];
                cluster.kill_members(victims)?;
                format!("{victims:?}")
            }
            FaultKind::Cut => {
                let groups: [&[usize]; 5] = [&site, &site, &site, &[leader], &[new]];
                let group = groups[rng.random_range(0..groups.len())];
                let (link, is_one_way) =
                    [(LinkState::Cut, false), (LinkState::Silent, false), (LinkState::Silent, true)]
                        [rng.random_range(0..3)];
                for other in ALTERNATING.into_iter().filter(|other| !group.contains(other)) {
                    for member in group {
                        cluster.links().set_link_state(*member, other, link);
                        cluster.links().set_link_state(
                            other,
                            *member,
                            if is_one_way { LinkState::Open } else { link },
                        );
                    }
                }
                format!("{group:?}, {link:?}{}", if is_one_way { " one way" } else { "" })
            }
        };
        let length =
            Duration::from_millis(cluster.settings().election_ms).mul_f64(rng.random_range(0.05..2.0));
        writeln!(torture.report, "    {step:?}, {votes:?}: {kind:?} {description} for {length:.1?}")?;
        *self.hits.entry((step, kind)).or_default() += 1;
        // Reason to sleep: the duration of the fault is random.
        thread::sleep(length);
        cluster.links().heal();
        Ok(())
    }

    /// Fails if a member has exited for another reason than its failpoint.
    fn restart_stopped_members(&mut self, torture: &mut TortureRun) -> anyhow::Result<()> {
        for number in ALTERNATING {
            let (member, rng) = (torture.cluster.member_mut(number), &mut torture.rng);
            if member.is_running() {
                continue;
            }
            if member.pid().is_some() {
                let status = member.wait_exit()?;
                if !member.log_since_start().contains("reached the failpoint") {
                    bail!("{} has exited with {status}:\n{}", member.name, member.log_tail());
                }
                writeln!(torture.report, "    {number} has crashed at {:?}", member.setup.environment)?;
                self.crashes += 1;
            }
            let side = if rng.random() { "before" } else { "after" };
            let failpoint =
                ("KVORUM_FAILPOINT".to_owned(), format!("{side}-site-step:{}", rng.random_range(1..=7)));
            member.setup.environment = rng.random_bool(FAILPOINT).then_some(failpoint).into_iter().collect();
            torture.cluster.spawn_member(number)?;
        }
        Ok(())
    }
}

/// The planned fault at its step. Earlier steps get none, because a fault can change the order of the steps.
fn choose_fault(
    torture: &mut TortureRun,
    plan: &mut Option<(Step, FaultKind, usize)>,
    step: Step,
) -> Option<FaultKind> {
    match *plan {
        Some((planned, ..)) if step < planned => None,
        Some((planned, ..)) if step == planned => plan.take().map(|(_, kind, _)| kind),
        _ => KINDS.choose(&mut torture.rng).copied().filter(|_| torture.rng.random_bool(FURTHER_FAULT)),
    }
}

fn addresses(torture: &TortureRun) -> Vec<SocketAddr> {
    (0..torture.cluster.len()).map(|number| torture.cluster.member(number).address()).collect()
}

/// Asks one member after the other. Once one has accepted, the cluster has to finish the switchover by itself.
fn promote_until_accepted(members: &[SocketAddr], first: usize, site: &str) -> anyhow::Result<()> {
    let promote = |address| {
        let root = json!({"name": "root", "password": "secret"});
        let login = json::call_v3_with_timeout(address, "auth/authenticate", &root, REQUEST_TIMEOUT)?;
        let headers = [("Authorization".to_owned(), login["token"].as_str().context("no token")?.to_owned())];
        let body = json!({"site": site}).to_string();
        let request = http1::encode_request("POST", "/v3/site/promote", &headers, Some(body.as_bytes()));
        let reply = http1::send_on_new_connection(address, &request, REQUEST_TIMEOUT)?;
        ensure!(reply.status == 200, "{}", reply.body_text());
        Ok(())
    };
    let (mut turns, mut last) = (members.iter().cycle().skip(first), String::new());
    let accepted =
        until(ROUND_TIMEOUT, || promote(*turns.next()?).map_err(|error| last = format!("{error:#}")).ok());
    accepted.with_context(|| format!("the promotion of {site} is not accepted: {last}"))
}

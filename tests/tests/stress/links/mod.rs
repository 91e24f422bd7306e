//! A member behind a slow or distant link is restarted, cut off and replaced, beside large and small writes. After each step, all
//! members must catch up in the time that [`Plan::catch_up_time_max`] allows, and in the end have every acknowledged write.
//! That time is three times what the link needs, plus two election timeouts and the reconnection.
//!
//! A seed gives the link: a round trip of up to 600 ms, a rate from 512 kbit/s, TLS, a TCP proxy, and a dead first peer URL.
//! The seeds 0 to 3 are the extremes. The test needs root, and runs eight seeds side by side.
//!
//! `LINKS_SEED` is the first seed, and `LINKS_SEEDS` their number.

mod network;
mod plan;
mod writes;

use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tests::json::base64;
use tests::{Cluster, until};

use crate::soak::number_from_env;
use network::{ALL, FAR, NEAR, Network};
use plan::Plan;
use writes::{Api, LARGE_BYTES, Writes};

/// The number of seeds that run side by side, and by default. They mostly wait for their links.
const SEEDS_AT_ONCE: usize = 8;
/// The time limit for what only prepares a step.
const SET_UP_TIMEOUT: Duration = Duration::from_mins(1);
/// The pause between two checks of a step, which leaves the processor to the other seeds.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[test]
fn distant_member_catches_up_after_restart_outage_and_replacement() -> anyhow::Result<()> {
    check("loopback", &Plan::LOOPBACK)
}

#[test]
#[ignore = "make test-full PART=links: takes long, and needs root"]
fn members_catch_up_over_slow_and_distant_links_needs_root() -> anyhow::Result<()> {
    let first = number_from_env("LINKS_SEED")?.unwrap_or(0);
    let seeds: Vec<u64> =
        (first..first + number_from_env("LINKS_SEEDS")?.unwrap_or(SEEDS_AT_ONCE as u64)).collect();
    let mut failures = Vec::new();
    for seeds in seeds.chunks(SEEDS_AT_ONCE) {
        thread::scope(|scope| {
            let start =
                |seed: u64| (seed, scope.spawn(move || check(&format!("seed {seed}"), &Plan::draw(seed))));
            for (seed, run) in seeds.iter().copied().map(start).collect::<Vec<_>>() {
                let result = run.join().expect("a seed does not panic");
                failures.extend(result.err().map(|error| format!("LINKS_SEED={seed}: {error:#}")));
            }
        });
    }
    ensure!(failures.is_empty(), "these seeds fail:\n{}", failures.join("\n"));
    Ok(())
}

fn check(name: &str, plan: &Plan) -> anyhow::Result<()> {
    eprintln!("{name}: {plan:?}");
    let (network, cluster) = Network::create(plan)?;
    let writes = Writes::new(&network);
    let mut run = Run { name, plan, network: &network, writes: &writes, cluster };
    run.start()?;
    thread::scope(|scope| {
        let writes = &writes;
        let writers = [(NEAR[0], Api::V3), (NEAR[1], Api::V2), (FAR, Api::V3), (FAR, Api::V2)]
            .map(|(member, api)| scope.spawn(move || writes.put_small_values(member, api)));
        let result = run.take_steps();
        writes.is_finished.store(true, Ordering::Relaxed);
        result?;
        writers.into_iter().try_for_each(|writer| writer.join().expect("a writer does not panic"))
    })?;
    run.wait_caught_up("end", Instant::now(), SET_UP_TIMEOUT, || true)?;
    writes.check_none_is_lost()?;
    run.cluster.mark_passed()
}

struct Run<'a> {
    name: &'a str,
    plan: &'a Plan,
    network: &'a Network,
    writes: &'a Writes<'a>,
    cluster: Cluster,
}

impl Run<'_> {
    fn start(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        ALL.into_iter().try_for_each(|member| self.spawn(member))?;
        self.wait_caught_up("start", began, SET_UP_TIMEOUT, || true)?;
        let target = if self.plan.is_leader_far { FAR } else { NEAR[0] };
        let target_id = self.member_id(target)?;
        let is_leader = || {
            self.network
                .v3(target, "maintenance/status", &json!({}))
                .is_ok_and(|status| status["leader"] == target_id)
        };
        let transfer = |member| {
            self.network.v3(member, "maintenance/transfer-leadership", &json!({"targetID": target_id}))
        };
        // Only the leader accepts the call.
        let has_moved = || {
            (is_leader() || ALL.into_iter().any(|member| transfer(member).is_ok()) && is_leader())
                .then_some(())
        };
        until(SET_UP_TIMEOUT, has_moved).context("the leadership does not move")
    }

    fn take_steps(&mut self) -> anyhow::Result<()> {
        self.forward_large_write()?;
        self.restart()?;
        self.cut_off()?;
        self.replace()
    }

    /// The write crosses the link to the leader, and comes back once for each follower. Its client may get a timeout meanwhile.
    fn forward_large_write(&self) -> anyhow::Result<()> {
        let (member, crossings) = if self.plan.is_leader_far { (NEAR[0], 3) } else { (FAR, 2) };
        let (began, writes) = (Instant::now(), self.writes);
        drop(writes.put(member, Api::V3, "/forwarded", LARGE_BYTES));
        let time_max = self.plan.catch_up_time_max(crossings, 0);
        self.wait_caught_up("forwarding", began, time_max, || {
            writes.is_applied(member, Api::V3, "/forwarded")
        })
    }

    fn restart(&mut self) -> anyhow::Result<()> {
        let far = self.cluster.member_mut(FAR);
        if self.plan.is_killed { far.kill() } else { far.terminate().map(drop) }?;
        let elected = until(SET_UP_TIMEOUT, || self.writes.put(NEAR[0], Api::V3, "/elected", 1).ok());
        elected.context("the near members have no leader")?;
        self.writes.put(NEAR[0], Api::V2, "/while-down", LARGE_BYTES)?;
        let began = Instant::now();
        self.spawn(FAR)?;
        // It asks the others before it opens its streams.
        self.wait_caught_up("restart", began, self.plan.catch_up_time_max(1, 2), || true)
    }

    fn cut_off(&self) -> anyhow::Result<()> {
        self.writes.put(NEAR[1], Api::V3, "/interrupted", LARGE_BYTES)?;
        // Reason to sleep: the outage begins during the transfer.
        thread::sleep(self.plan.large_write_time() / 8);
        self.network.set_cut(&self.cluster, true);
        // Reason to sleep: this is the outage.
        thread::sleep(self.plan.outage());
        self.network.set_cut(&self.cluster, false);
        self.wait_caught_up("outage", Instant::now(), self.plan.catch_up_time_max(1, 1), || true)
    }

    fn replace(&mut self) -> anyhow::Result<()> {
        let old = self.member_id(FAR)?;
        let far = self.cluster.member_mut(FAR);
        far.kill()?;
        far.wipe()?;
        far.setup.state = "existing";
        if !self.plan.replaces_itself {
            self.change_members("remove", &json!({"ID": old}))?;
        }
        if self.plan.needs_snapshot {
            self.truncate_logs()?;
        }
        if !self.plan.replaces_itself {
            self.change_members("add", &json!({"peerURLs": self.network.peer_urls[FAR]}))?;
        }
        let began = Instant::now();
        self.spawn(FAR)?;
        self.writes.put(NEAR[1], Api::V2, "/while-joining", LARGE_BYTES)?;
        let mut time_max = self.plan.catch_up_time_max(4, 2);
        if self.plan.replaces_itself {
            // The leader refuses requests until the old member has been silent for three election timeouts. Then it calls back.
            time_max = self.plan.catch_up_time_max(4, 5) + 3 * self.plan.timers().1;
        }
        let is_new_voter = |member: &Value| member["ID"] != old && member["isLearner"] != true;
        self.wait_caught_up("replacement", began, time_max, || {
            let list = self.network.v3(NEAR[0], "cluster/member/list", &json!({})).unwrap_or_default();
            list["members"].as_array().into_iter().flatten().filter(|member| is_new_voter(member)).count()
                == ALL.len()
        })?;
        let has_snapshot = self.cluster.member(FAR).log_since_start().contains("fetched a snapshot");
        ensure!(has_snapshot || !self.plan.needs_snapshot, "the new member has needed no snapshot");
        Ok(())
    }

    /// The cluster refuses a change for some seconds after a member has connected.
    fn change_members(&self, change: &str, body: &Value) -> anyhow::Result<()> {
        let call = || self.network.v3(NEAR[0], &format!("cluster/member/{change}"), body);
        until(SET_UP_TIMEOUT, || call().ok()).map_or_else(call, Ok).map(drop)
    }

    /// Makes the near members discard the beginning of their logs. What it writes for that is not in their snapshots.
    fn truncate_logs(&self) -> anyhow::Result<()> {
        let filler = json!({"key": base64("filler"), "value": base64(&"x".repeat(1 << 20))});
        let is_truncated = || NEAR.into_iter().all(|member| self.cluster.member(member).has_truncated_wal());
        for number in (0..).take_while(|_| !is_truncated()) {
            ensure!(number < 2000, "the logs are never truncated");
            self.network.v3(NEAR[0], "kv/put", &filler)?;
        }
        let deleted = self.network.v3(NEAR[0], "kv/deleterange", &json!({"key": base64("filler")}))?;
        self.network.v3(
            NEAR[0],
            "kv/compaction",
            &json!({"revision": deleted["header"]["revision"], "physical": true}),
        )?;
        NEAR.into_iter()
            .try_for_each(|member| self.network.v3(member, "maintenance/defragment", &json!({})).map(drop))
    }

    fn spawn(&mut self, member: usize) -> anyhow::Result<()> {
        self.network.beside(member, || self.cluster.spawn_member(member))
    }

    fn member_id(&self, member: usize) -> anyhow::Result<Value> {
        Ok(self.network.v3(member, "maintenance/status", &json!({}))?["header"]["member_id"].clone())
    }

    /// Waits until the step `is_done`, and then until every member has a later write, and with it all earlier ones.
    fn wait_caught_up(
        &self,
        step: &str,
        began: Instant,
        time_max: Duration,
        is_done: impl Fn() -> bool,
    ) -> anyhow::Result<()> {
        let wait = |what: &str, condition: &dyn Fn() -> bool| {
            loop {
                let is_met = condition();
                ensure!(began.elapsed() <= time_max, "{step}: {what} within {time_max:.1?}");
                if is_met {
                    return Ok(());
                }
                // Reason to sleep: other processes are polled.
                thread::sleep(POLL_INTERVAL);
            }
        };
        let key = format!("/after-{step}");
        wait("it is not done", &is_done)?;
        wait("no write succeeds", &|| self.writes.put(NEAR[0], Api::V3, &key, 1).is_ok())?;
        for member in ALL {
            wait(&format!("member {member} does not catch up"), &|| {
                self.writes.is_applied(member, Api::V3, &key)
            })?;
        }
        eprintln!("{}: {step} took {:.1?} of {time_max:.1?}", self.name, began.elapsed());
        Ok(())
    }
}

//! Takes one program through the phases of a scenario, and counts each of them.
//!
//! Each phase begins with a new process on fully merged files, so that neither postponed work nor a fault of one phase shows in
//! the next. A refusal, a failed job and an exit are results within a phase. Between the phases, they are errors of the run.

use std::cell::RefCell;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use proto::etcdserverpb::PutRequest;
use tempfile::TempDir;
use tokio::time::sleep;

use super::jobs;
use super::member::{Member, used_bytes};
use super::scenario::{Feature, Phase, Scenario};
use super::verdict::{Count, Counts};
use super::writer::Writer;
use crate::compare::suite::client::Client;
use crate::compare::systems::ServerProgram;

const SPACE_INTERVAL: Duration = Duration::from_millis(20);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// A member that has failed closes its port at once, but may take 20 s to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the counts of each phase. The values are cut from `pool`.
pub(super) async fn measure(
    system: &ServerProgram,
    scenario: &Scenario,
    pool: &str,
    dir: TempDir,
) -> Result<[Counts; Phase::ALL.len()]> {
    let member = Member::start(system, scenario, dir).await?;
    let writer = Writer::new(scenario, member.process.client_address(), pool);
    let (mut driver, mut counts) =
        (Driver { scenario, member, writer }, <[Counts; Phase::ALL.len()]>::default());
    for phase in Phase::ALL {
        driver.prepare(phase).await.with_context(|| format!("before the phase {}", phase.name()))?;
        let counted = driver.count(phase).await;
        counts[phase as usize] = counted.with_context(|| format!("in the phase {}", phase.name()))?;
    }
    Ok(counts)
}

/// The counts of the running phase, which its concurrent jobs share.
#[derive(Default)]
struct Tally(RefCell<Counts>);

impl Tally {
    /// Counts an error as this kind of `fault`, and returns whether there was none.
    fn check(&self, fault: Count, result: Result<()>) -> bool {
        let Err(error) = result else { return true };
        let reason = error.downcast_ref::<tonic::Status>().map(|status| match error.to_string() {
            text if text == status.to_string() => anyhow!("{}", status.message()),
            context => anyhow!("{context}: {}", status.message()),
        });
        self.0.borrow_mut().add_fault(fault, &reason.unwrap_or(error));
        false
    }

    async fn record_peak_space(&self, volumes: &[PathBuf]) -> Result<Infallible> {
        let mut peak = 0;
        loop {
            peak = peak.max(volumes.iter().map(|dir| used_bytes(dir)).sum::<Result<u64>>()?);
            self.0.borrow_mut().set(Count::PeakSpace, peak);
            sleep(SPACE_INTERVAL).await;
        }
    }

    /// Sends small puts, which show the refusals while no other client writes.
    async fn probe(&self, client: &Client) -> Infallible {
        loop {
            self.check(Count::Refusals, small_put(client).await);
            sleep(PROBE_INTERVAL).await;
        }
    }
}

struct Driver<'a> {
    scenario: &'a Scenario,
    member: Member<'a>,
    writer: Writer<'a>,
}

impl Driver<'_> {
    /// Brings the member into the state in which the `phase` begins.
    async fn prepare(&mut self, phase: Phase) -> Result<()> {
        if phase == Phase::Load {
            return Ok(());
        }
        if phase == Phase::Jobs {
            // The limits of the phase before may have stopped the writes.
            self.member.resize_volumes(Phase::Load)?;
            self.member.stop(false).await?;
            self.member.start_for(Phase::Load).await?;
            let client = self.member.connect().await?;
            jobs::disarm_alarms(&client).await?;
            // A revision can be compacted only once.
            small_put(&client).await?;
            jobs::compact(&client, true).await?;
            self.writer.write_rounds(&client, self.scenario.rounds_before_jobs).await?;
            jobs::defragment(&client).await?;
            self.member.wait_until_idle().await?;
        }
        self.member.stop(false).await?;
        self.member.reset_io();
        self.member.resize_volumes(phase)?;
        self.member.start_for(phase).await
    }

    async fn count(&mut self, phase: Phase) -> Result<Counts> {
        let (tally, volumes) = (Tally::default(), self.member.volume_dirs());
        let work = async {
            match phase {
                Phase::Load => self.load().await?,
                Phase::Churn => self.churn(&tally).await?,
                Phase::Jobs => Box::pin(self.run_jobs(&tally)).await?,
            }
            let io = self.member.io_bytes()?;
            tally.0.borrow_mut().set(Count::Read, io.read);
            tally.0.borrow_mut().set(Count::Written, io.written);
            let [size] = self.member.metrics(["kvorum_database_physical_bytes"]).await?;
            tally.0.borrow_mut().set(Count::FinalSize, size);
            anyhow::Ok(())
        };
        let result = tokio::select! {
            result = work => result,
            Err(error) = tally.record_peak_space(&volumes) => Err(error),
        };
        if result.is_err() {
            let is_alive = self.member.process.check_alive_for(EXIT_TIMEOUT).await;
            if phase == Phase::Load || tally.check(Count::Exits, is_alive) {
                result?;
            }
        }
        Ok(tally.0.into_inner())
    }

    async fn load(&mut self) -> Result<()> {
        let client = self.member.connect().await?;
        self.writer.load(&client).await?;
        jobs::defragment(&client).await?;
        self.member.wait_until_idle().await
    }

    /// The member gets the time for its background work after each compaction, so the counts do not depend on its speed.
    async fn churn(&mut self, tally: &Tally) -> Result<()> {
        let client = self.member.connect().await?;
        let Scenario { compactions, rounds_per_compaction, retained_rounds, .. } = *self.scenario;
        for _ in 0..compactions {
            let mut revision = 0;
            let writes = async {
                self.writer.write_rounds(&client, rounds_per_compaction - retained_rounds).await?;
                revision = client.current_revision().await?;
                self.writer.write_rounds(&client, retained_rounds).await
            };
            let is_compacted = tally.check(Count::Refusals, writes.await)
                && tally.check(Count::FailedJobs, client.compact(revision, true).await);
            if !(tally.check(Count::FailedJobs, self.member.wait_until_idle().await) && is_compacted) {
                break;
            }
        }
        Ok(())
    }

    /// The backup and a compaction begin right after the start, and a restart interrupts them. Then all other jobs run at once.
    async fn run_jobs(&mut self, tally: &Tally) -> Result<()> {
        let Self { scenario, member, writer } = self;
        tally.check(Count::FailedJobs, jobs::compact(&member.connect().await?, false).await);
        if scenario.has(Feature::Restart) {
            member.stop(scenario.is_killed).await?;
            member.start_for(Phase::Jobs).await?;
        }
        let (member, client) = (&*member, &member.connect().await?);
        let writes = async {
            if tally.check(Count::Refusals, writer.write_rounds(client, 1).await)
                && scenario.has(Feature::Import)
            {
                tally.check(Count::FailedJobs, jobs::wait_for_merge_or_idle(member).await);
                tally.check(Count::Refusals, writer.import(client).await);
            }
        };
        let beside_slow_merges = async {
            tokio::join!(
                writes,
                run_if(scenario.has(Feature::Snapshot), tally, jobs::download_snapshot(client)),
                run_if(scenario.has(Feature::CatchUp), tally, jobs::catch_up(member, client))
            );
            member.release_merges()
        };
        let all = async {
            let (released, (), ()) = tokio::join!(
                beside_slow_merges,
                run_if(scenario.has(Feature::Defragmentation), tally, jobs::defragment(client)),
                run_if(scenario.has(Feature::Backup), tally, jobs::wait_for_backup(member)),
            );
            tally.check(Count::FailedJobs, member.wait_until_idle().await);
            released
        };
        tokio::select! {
            result = all => result,
            never = tally.probe(client) => match never {},
        }
    }
}

async fn small_put(client: &Client) -> Result<()> {
    let put = PutRequest { key: "probe".into(), value: "probe".into(), ..PutRequest::default() };
    client.kv_client().put(put).await?;
    Ok(())
}

async fn run_if(is_drawn: bool, tally: &Tally, job: impl Future<Output = Result<()>>) {
    if is_drawn {
        tally.check(Count::FailedJobs, job.await);
    }
}

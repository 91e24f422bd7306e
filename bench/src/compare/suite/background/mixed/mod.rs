//! Mixed seeds, which combine data, limits and jobs at random. This takes one program through their phases.
//!
//! Each phase begins with a new process on fully merged files, so that neither postponed work nor a fault of one phase shows in
//! the next.

mod limits;
mod scenario;
mod writer;

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::sleep;

use self::limits::Limits;
pub(super) use self::limits::check_machine;
pub(super) use self::scenario::Mixed;
pub(crate) use self::scenario::feature_names;
use self::scenario::{Feature, Phase};
use self::writer::Writer;
use super::jobs;
use super::member::{Machine, Member, Subject};
use super::tally::{Tally, count_bytes};
use super::verdict::{Count, Counts};
use crate::compare::suite::client::Client;

const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the counts of each phase.
pub(super) async fn measure(scenario: &Mixed, subject: Subject<'_>) -> Result<Vec<Counts>> {
    let limits = &Limits::create(scenario)?;
    let machine = Machine {
        has_log_volume: scenario.has(Feature::LogVolume),
        ..Machine::on_tmpfs(scenario.memory_mib)
    };
    let mut member = Member::start(subject, machine).await?;
    let writer = Writer::new(scenario, member.process.client_address(), subject.pool);
    let (mut driver, mut phases) = (Driver { scenario, limits, writer }, Vec::new());
    for phase in Phase::ALL {
        driver
            .prepare(&mut member, phase)
            .await
            .with_context(|| format!("before the phase {}", phase.name()))?;
        let counts = count_bytes(phase.name(), &mut member, async |member, tally| match phase {
            Phase::Load => driver.load(member).await,
            Phase::Churn => driver.churn(member, tally).await,
            Phase::Jobs => Box::pin(driver.run_jobs(member, tally)).await,
        });
        let counts = counts.await?;
        ensure!(
            phase != Phase::Load || counts.reasons.is_empty(),
            "in the phase load: {}",
            counts.reasons.concat()
        );
        phases.push(counts);
    }
    Ok(phases)
}

struct Driver<'a> {
    scenario: &'a Mixed,
    limits: &'a Limits<'a>,
    writer: Writer<'a>,
}

impl Driver<'_> {
    /// Brings the member into the state in which the `phase` begins.
    async fn prepare(&mut self, member: &mut Member, phase: Phase) -> Result<()> {
        if phase == Phase::Load {
            return Ok(());
        }
        if phase == Phase::Jobs {
            // The limits of the phase before may have stopped the writes.
            self.limits.resize_volumes(member, Phase::Load)?;
            self.limits.stop(member, false).await?;
            self.limits.start_for(member, Phase::Load).await?;
            let client = member.connect().await?;
            jobs::disarm_alarms(&client).await?;
            // A revision can be compacted only once.
            jobs::small_put(&client).await?;
            jobs::compact(&client, true).await?;
            self.writer.write_rounds(&client, self.scenario.rounds_before_jobs).await?;
            jobs::defragment(&client).await?;
            member.wait_until_idle().await?;
        }
        self.limits.stop(member, false).await?;
        member.reset_io()?;
        self.limits.resize_volumes(member, phase)?;
        self.limits.start_for(member, phase).await
    }

    async fn load(&mut self, member: &Member) -> Result<()> {
        let client = member.connect().await?;
        self.writer.load(&client).await?;
        jobs::defragment(&client).await?;
        member.wait_until_idle().await
    }

    /// The member gets the time for its background work after each compaction, so the counts do not depend on its speed.
    async fn churn(&mut self, member: &Member, tally: &Tally) -> Result<()> {
        let client = member.connect().await?;
        let Mixed { compactions, rounds_per_compaction, retained_rounds, .. } = *self.scenario;
        for _ in 0..compactions {
            let mut revision = 0;
            let writes = async {
                self.writer.write_rounds(&client, rounds_per_compaction - retained_rounds).await?;
                revision = client.current_revision().await?;
                self.writer.write_rounds(&client, retained_rounds).await
            };
            let is_compacted = tally.check(Count::Refusals, writes.await)
                && tally.check(Count::FailedJobs, client.compact(revision, true).await);
            if !(tally.check(Count::FailedJobs, member.wait_until_idle().await) && is_compacted) {
                break;
            }
        }
        Ok(())
    }

    /// The backup and a compaction begin right after the start, and a restart interrupts them. Then all other jobs run at once.
    async fn run_jobs(&mut self, member: &mut Member, tally: &Tally) -> Result<()> {
        let Self { scenario, limits, writer } = self;
        tally.check(Count::FailedJobs, jobs::compact(&member.connect().await?, false).await);
        if scenario.has(Feature::Restart) {
            limits.stop(member, scenario.is_killed).await?;
            limits.start_for(member, Phase::Jobs).await?;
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
            limits.release_merges()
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
            never = probe(client, tally) => match never {},
        }
    }
}

/// Sends small puts, which show the refusals while no other client writes.
async fn probe(client: &Client, tally: &Tally) -> Infallible {
    loop {
        tally.check(Count::Refusals, jobs::small_put(client).await);
        sleep(PROBE_INTERVAL).await;
    }
}

async fn run_if(is_drawn: bool, tally: &Tally, job: impl Future<Output = Result<()>>) {
    if is_drawn {
        tally.check(Count::FailedJobs, job.await);
    }
}

//! Counts one phase of a run.
//!
//! A refusal, a failed job and an exit are results within a phase. Between the phases, they are errors of the run.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use tokio::time::{Instant, sleep, timeout};

use super::member::Member;
use super::space::SpaceGauge;
use super::verdict::{Count, Counts};

const SPACE_INTERVAL: Duration = Duration::from_millis(20);
/// A member that has failed closes its port at once, but may take 20 s to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The counts of the running phase, which its concurrent jobs share.
pub(super) struct Tally(RefCell<Counts>);

impl Tally {
    pub(super) fn set(&self, count: Count, value: u64) {
        self.0.borrow_mut().set(count, value);
    }

    /// Counts an error as this kind of `fault`, and returns whether there was none.
    pub(super) fn check(&self, fault: Count, result: Result<()>) -> bool {
        let Err(error) = result else { return true };
        let reason = error.downcast_ref::<tonic::Status>().map(|status| match error.to_string() {
            text if text == status.to_string() => anyhow!("{}", status.message()),
            context => anyhow!("{context}: {}", status.message()),
        });
        self.0.borrow_mut().add_fault(fault, &reason.unwrap_or(error));
        false
    }

    /// Counts how long a client waits for the `job`, which `what` names. The job has failed when the `limit` is reached.
    pub(super) async fn time(&self, what: &str, limit: Duration, job: impl Future<Output = Result<()>>) {
        let began = Instant::now();
        let ended = timeout(limit, job).await.map_err(|_| anyhow!("waited {} s for {what}", limit.as_secs()));
        self.set(Count::Wait, began.elapsed().as_millis() as u64);
        self.check(Count::FailedJobs, ended.flatten());
    }

    async fn record_peak_space(&self, gauge: &SpaceGauge) -> Result<Infallible> {
        let mut peak = 0;
        loop {
            peak = peak.max(gauge.used_bytes()?);
            self.set(Count::PeakSpace, peak);
            sleep(SPACE_INTERVAL).await;
        }
    }
}

/// Runs the `work` of a `phase`, and returns what it has counted. Its error counts as an exit if the member has exited.
pub(super) async fn count_faults(
    phase: &'static str,
    member: &mut Member,
    work: impl AsyncFnOnce(&mut Member, &Tally) -> Result<()>,
) -> Result<Counts> {
    let tally = Tally(RefCell::new(Counts::new(phase)));
    let result = work(member, &tally).await;
    if result.is_err() && tally.check(Count::Exits, member.process.check_alive_for(EXIT_TIMEOUT).await) {
        result.with_context(|| format!("in the phase {phase}"))?;
    }
    Ok(tally.0.into_inner())
}

/// The same, and it adds the member's space, and what it has read and written since [`Member::reset_io`].
pub(super) async fn count_bytes(
    phase: &'static str,
    member: &mut Member,
    work: impl AsyncFnOnce(&mut Member, &Tally) -> Result<()>,
) -> Result<Counts> {
    count_faults(phase, member, async |member, tally| {
        let gauge = member.space_gauge();
        let counted = async {
            work(member, tally).await?;
            let io = member.io_bytes()?;
            tally.set(Count::Read, io.read);
            tally.set(Count::Written, io.written);
            let [size] = member.metrics(["kvorum_database_physical_bytes"]).await?;
            tally.set(Count::FinalSize, size);
            anyhow::Ok(())
        };
        tokio::select! {
            result = counted => result,
            Err(error) = tally.record_peak_space(&gauge) => Err(error),
        }
    })
    .await
}

//! The order of the checks, and what is left when they end.

use std::io;
use std::process::ExitCode;

use restore::{RehearsalError, RehearsalReport};
use stdx::error_chain;

use super::cluster::EtcdCluster;
use super::error::Error;
use super::plan::Plan;
use super::report::{CheckOutcome, CheckReport, format_size};
use super::scratch::ScratchDir;
use super::trial::TrialCluster;
use super::{estimate, hashes, host};

/// Adds all checks to `report`, prints the verdict, and returns its exit status. It blocks, and has its own runtime.
///
/// If `interrupt` ends first, its value is the error, and no file is left. It is polled before any work begins.
pub fn run<T>(
    plan: &Plan,
    mut report: CheckReport,
    interrupt: impl Future<Output = io::Result<T>>,
) -> Result<ExitCode, T> {
    let mut scratch = None;
    let result = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            let result = runtime.block_on(async {
                tokio::select! {
                    biased;
                    cause = interrupt => cause.map_or_else(|error| Ok(Err(error.into())), Err),
                    result = boxed_checks(plan, &mut report, &mut scratch) => Ok(result),
                }
            });
            if let Some(scratch) = &scratch {
                scratch.cancel_handle().stop();
            }
            // Waits for the blocking tasks, so that none writes to the scratch directory while it is removed.
            drop(runtime);
            result?
        }
        Err(error) => Err(error.into()),
    };
    match (result, scratch) {
        (Ok(Some(details)), Some(scratch)) => {
            scratch.keep();
            return Ok(report.finish(Some(&details)));
        }
        (Ok(_), _) => {}
        (Err(Error::Data(error)), _) if !matches!(error, RehearsalError::NotEtcd) => {
            report.add(CheckOutcome::Failed, "conversion", &error_chain(&error));
        }
        (Err(error @ Error::Version(..)), _) => {
            report.add(CheckOutcome::Failed, "version", &error.to_string());
        }
        (Err(error), _) => report.add(CheckOutcome::Unchecked, "data", &error_chain(&error)),
    }
    Ok(report.finish(None))
}

/// [`run`] is generic, so its caller's crate would otherwise compile all checks.
fn boxed_checks<'a>(
    plan: &'a Plan,
    report: &'a mut CheckReport,
    scratch: &'a mut Option<ScratchDir>,
) -> std::pin::Pin<Box<dyn Future<Output = Result<Option<String>, Error>> + 'a>> {
    Box::pin(run_checks(plan, report, scratch))
}

/// If the copy is correct, returns the estimate, and how to try the copy.
async fn run_checks(
    plan: &Plan,
    report: &mut CheckReport,
    scratch: &mut Option<ScratchDir>,
) -> Result<Option<String>, Error> {
    let wal_bytes = host::check_directories(plan, report);
    let cluster = EtcdCluster::connect(plan).await?;
    cluster.check_flags_and_alarms(plan, report);
    if wal_bytes.is_some_and(|bytes| bytes > 0) {
        cluster.check_wal(&plan.etcd_wal_dir(), plan.endpoint.is_none(), report).await;
    }
    let scratch = &*scratch.insert(ScratchDir::create(plan, cluster.database_bytes())?);
    if wal_bytes.is_some() {
        cluster.check_peers(plan, scratch.path(), report).await;
    }
    let (snapshot, source_hash) = hashes::compare_snapshot_with_members(&cluster, scratch, report).await?;

    let trial = TrialCluster::new(scratch.path(), &cluster, plan)?;
    let (expected, target) = (snapshot.history_hash(), trial.restore_plan());
    let converted = scratch
        .run_blocking_step("converting and verifying the copy", move || snapshot.convert_to_data_dir(&target))
        .await?;
    let (found, revision) = (converted.hash.etcd, expected.etcd.last);
    let wanted = (expected.without_empty_rows, revision, expected.etcd.compacted);
    if (found.hash, found.last, found.compacted) != wanted || converted.revision != revision {
        let text = format!(
            "the converted data has the hash {} at revision {}, but etcd's has {} at revision {}. Do not swap: this \
             is a bug in Kvorum",
            found.hash, converted.revision.0, wanted.0, revision.0
        );
        report.add(CheckOutcome::Failed, "conversion", &text);
        return Ok(None);
    }
    let reference = if source_hash == Some(found.hash) { "etcd's HashKV" } else { "the snapshot" };
    let text = format!(
        "{} keys; the converted history has the hash {} at revision {}, like {reference}",
        converted.keys, found.hash, revision.0
    );
    report.add(CheckOutcome::Passed, "conversion", &text);
    check_quota(plan, &converted, report);
    cluster.check_users(plan, &converted, report).await;
    if scratch.is_in_memory() {
        let text = "it is in memory, so the estimate leaves out the time of the disk";
        report.add(CheckOutcome::Warning, "scratch", text);
    }
    let pause = estimate::downtime_text(&converted, wal_bytes, &cluster, plan);
    Ok(Some(format!("{pause}\n{}", trial.start_instructions(&cluster))))
}

fn check_quota(plan: &Plan, converted: &RehearsalReport, report: &mut CheckReport) {
    const WARNING_PERCENT: u64 = 80;
    let bytes = converted.counted_bytes;
    let Some(quota) = plan.quota_bytes else {
        return report.add(
            CheckOutcome::Passed,
            "quota",
            &format!("{}, without a limit", format_size(bytes)),
        );
    };
    let percent = bytes.saturating_mul(100) / quota;
    let advice = ": raise --quota-backend-bytes, or compact etcd";
    let (outcome, advice) = match percent {
        100.. => (CheckOutcome::Failed, advice),
        WARNING_PERCENT.. => (CheckOutcome::Warning, advice),
        _ => (CheckOutcome::Passed, ""),
    };
    report.add(
        outcome,
        "quota",
        &format!("{} is {percent} % of {}{advice}", format_size(bytes), format_size(quota)),
    );
}

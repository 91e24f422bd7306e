//! `kvorum rehearse`: finds out beside a running etcd whether it can be swapped, and how long its clients would wait.
//!
//! INVARIANT: etcd gets only `Status`, `MemberList`, `Snapshot`, `HashKV` and `/version`, none of which enters its log,
//! and `Authenticate` if a user is given. Of its files, only the newest of the WAL is read.
//! INVARIANT: nothing is written outside the scratch directory, and that is left only with a verified copy in it.

mod cluster;
mod connect;
mod error;
mod estimate;
mod hashes;
mod host;
mod options;
mod report;
mod scratch;
mod trial;

use std::io;
use std::process::ExitCode;

use restore::{RehearsalError, RehearsalReport};
use stdx::error_chain;
use tokio::signal::unix::{SignalKind, signal};

use self::cluster::EtcdCluster;
use self::error::Error;
use self::options::Options;
use self::report::{CheckOutcome, CheckReport, format_size};
use self::scratch::ScratchDir;
use self::trial::TrialCluster;
use crate::commands::process::{Invocation, exit_by_signal, print_stdout, write_ignoring_errors};
use crate::flags::parse::{CommandLineError, ParsedArgs, parse};
use crate::flags::settings::Settings;

/// Runs the subcommand. `invocation` has the arguments after `rehearse`.
pub(super) fn run(mut invocation: Invocation) -> ExitCode {
    let options = match Options::extract_from_arguments(&mut invocation.arguments, &invocation.environment) {
        Ok(options) => options,
        Err(error) => {
            write_ignoring_errors(&mut io::stderr(), &format!("kvorum: {error}\n{}", options::usage()));
            return ExitCode::from(report::INCOMPLETE);
        }
    };
    // etcd's whole command line can be pasted.
    invocation.take_program_name();
    let mut report = CheckReport::default();
    let settings = match parse(invocation.arguments.iter().cloned(), invocation.environment.iter().cloned()) {
        Ok(ParsedArgs::Help | ParsedArgs::Version) => return print_stdout(&options::usage()),
        Ok(ParsedArgs::Run(mut settings)) => {
            settings.read_file().map(|()| settings).map_err(|error| error.to_string())
        }
        Err(CommandLineError::Usage { text, advice: Some(advice) }) => Err(format!("{text}. {advice}")),
        Err(error) => Err(error.to_string()),
    };
    let settings = match settings {
        Ok(settings) => settings,
        Err(reason) => {
            report.add(CheckOutcome::Failed, "flags", &format!("Kvorum would not start: {reason}"));
            return report.finish(None);
        }
    };
    crate::runtime::failpoint::enable_from_env(&invocation.environment);
    crate::runtime::rlimit::raise_open_files_limit();
    let mut rehearsal = Rehearsal { options, settings, report, scratch: None };
    let ending = rehearsal.run_until_signal(&invocation.environment);
    let Rehearsal { mut report, scratch, .. } = rehearsal;
    match (ending, scratch) {
        (Ok(RehearsalResult::Verified(text)), Some(scratch)) => {
            scratch.keep();
            return report.finish(Some(&text));
        }
        (Ok(RehearsalResult::Signal(signal)), scratch) => {
            drop(scratch);
            write_ignoring_errors(
                &mut io::stderr(),
                "kvorum: the rehearsal was interrupted; nothing is left\n",
            );
            // As process 1 of a container, it returns from this call.
            let _: ExitCode = exit_by_signal(signal);
            return ExitCode::from(report::INCOMPLETE);
        }
        (Ok(_), _) => {}
        (Err(Error::Data(error)), _) if !matches!(error, RehearsalError::NotEtcd) => {
            report.add(CheckOutcome::Failed, "conversion", &error_chain(&error));
        }
        (Err(error), _) => report.add(CheckOutcome::Unchecked, "data", &error_chain(&error)),
    }
    report.finish(None)
}

enum RehearsalResult {
    /// The copy is correct. With the estimate, and how to try the copy.
    Verified(String),
    /// The copy is wrong.
    Failed,
    Signal(i32),
}

struct Rehearsal {
    options: Options,
    settings: Settings,
    report: CheckReport,
    scratch: Option<ScratchDir>,
}

impl Rehearsal {
    /// When this returns, no thread writes to the scratch directory any more.
    fn run_until_signal(&mut self, environment: &[(String, String)]) -> Result<RehearsalResult, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ending = runtime.block_on(async {
            let listen = |kind: SignalKind| {
                let mut signal = signal(kind)?;
                Ok::<_, io::Error>(async move { signal.recv().await.map(|()| kind.as_raw_value()) })
            };
            let (interrupt, terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
            let hangup = listen(SignalKind::hangup())?;
            tokio::select! {
                ending = Box::pin(self.run(environment)) => ending,
                Some(signal) = interrupt => Ok(RehearsalResult::Signal(signal)),
                Some(signal) = terminate => Ok(RehearsalResult::Signal(signal)),
                Some(signal) = hangup => Ok(RehearsalResult::Signal(signal)),
            }
        });
        self.scratch.iter().for_each(|scratch| scratch.cancel_handle().stop());
        // Waits for the blocking tasks.
        drop(runtime);
        ending
    }

    async fn run(&mut self, environment: &[(String, String)]) -> Result<RehearsalResult, Error> {
        let Self { options, settings, report, scratch } = self;
        let config = host::check_flags(settings, environment, report);
        let wal_bytes = host::check_directories(settings, report);
        let cluster = EtcdCluster::connect(options, settings).await?;
        cluster.check_flags_and_alarms(settings, report);
        if wal_bytes.is_some_and(|bytes| bytes > 0) {
            cluster.check_wal(&host::etcd_wal_dir(settings), options.endpoint.is_none(), report).await;
        }
        let scratch = &*scratch.insert(ScratchDir::create(options, settings, cluster.database_bytes())?);
        if let Some(config) = config.filter(|_| wal_bytes.is_some()) {
            cluster.check_peers(&config, scratch.path(), report).await;
        }
        let (snapshot, source_hash) =
            hashes::compare_snapshot_with_members(&cluster, scratch, report).await?;

        let trial = TrialCluster::new(scratch.path(), &cluster, settings)?;
        let (expected, plan) = (snapshot.history_hash(), trial.restore_plan());
        let converted = scratch
            .run_blocking_step("converting and verifying the copy", move || {
                snapshot.convert_to_data_dir(&plan)
            })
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
            return Ok(RehearsalResult::Failed);
        }
        let reference = if source_hash == Some(found.hash) { "etcd's HashKV" } else { "the snapshot" };
        let text = format!(
            "{} keys; the converted history has the hash {} at revision {}, like {reference}",
            converted.keys, found.hash, revision.0
        );
        report.add(CheckOutcome::Passed, "conversion", &text);
        check_quota(settings, &converted, report);
        if scratch.is_in_memory() {
            let text = "it is in memory, so the estimate leaves out the time of the disk";
            report.add(CheckOutcome::Warning, "scratch", text);
        }
        let pause = estimate::downtime_text(&converted, wal_bytes, &cluster, settings);
        Ok(RehearsalResult::Verified(format!("{pause}\n{}", trial.start_instructions(&cluster))))
    }
}

fn check_quota(settings: &Settings, converted: &RehearsalReport, report: &mut CheckReport) {
    const WARNING_PERCENT: u64 = 80;
    let bytes = converted.counted_bytes;
    let Some(quota) = crate::config::storage::backend_quota_bytes(settings) else {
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

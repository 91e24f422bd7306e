//! The command line of `kvorum rehearse`: options, etcd's flags and signals. [`migration::rehearsal`] does the work.

mod options;
mod plan;

use std::io;
use std::process::ExitCode;

use flags::parse::{CommandLineError, ParsedArgs, parse};
use migration::rehearsal::{self, CheckOutcome, CheckReport};
use tokio::signal::unix::{SignalKind, signal};

use self::options::Options;
use crate::commands::process::{Invocation, exit_by_signal, print_stdout, write_ignoring_errors};

/// Runs the subcommand. `invocation` has the arguments after `rehearse`.
pub(super) fn run(mut invocation: Invocation) -> ExitCode {
    let options = match Options::extract_from_arguments(&mut invocation.arguments, &invocation.environment) {
        Ok(options) => options,
        Err(error) => {
            write_ignoring_errors(&mut io::stderr(), &format!("kvorum: {error}\n{}", options::usage()));
            return ExitCode::from(rehearsal::INCOMPLETE);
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
    let mut settings = match settings {
        Ok(settings) => settings,
        Err(reason) => {
            report.add(CheckOutcome::Failed, "flags", &format!("Kvorum would not start: {reason}"));
            return report.finish(None);
        }
    };
    crate::runtime::failpoint::enable_from_env(&invocation.environment);
    crate::runtime::rlimit::raise_open_files_limit();
    let config = plan::check_flags(&mut settings, &invocation.environment, &mut report);
    rehearsal::run(&plan::read_plan(options, &settings, config), report, next_signal()).unwrap_or_else(
        |signal| {
            write_ignoring_errors(
                &mut io::stderr(),
                "kvorum: the rehearsal was interrupted; nothing is left\n",
            );
            // As process 1 of a container, it returns from this call.
            let _: ExitCode = exit_by_signal(signal);
            ExitCode::from(rehearsal::INCOMPLETE)
        },
    )
}

/// Waits for a signal that ends the rehearsal, and returns its number.
async fn next_signal() -> io::Result<i32> {
    let wait = async |kind: SignalKind| {
        signal(kind)?.recv().await;
        Ok(kind.as_raw_value())
    };
    tokio::select! {
        number = wait(SignalKind::interrupt()) => number,
        number = wait(SignalKind::terminate()) => number,
        number = wait(SignalKind::hangup()) => number,
    }
}

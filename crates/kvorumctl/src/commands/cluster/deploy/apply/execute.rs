//! Carries out the steps that run on one machine.

use std::path::Path;

use deploy::{Check, Data, Launch, Process, Step};

use super::super::spec::flag_in;
use super::machine::Machine;
use super::relay::say;
use super::report::NOT_STARTED;
use super::run::Run;
use crate::error::{CliError, CliResult};

impl Run<'_> {
    pub(super) fn execute(&mut self, step: &Step, at: usize) -> CliResult {
        let state =
            self.state.machines[at].as_ref().expect("the planner names only machines that were reached");
        let machine = self.machines[at].as_mut().expect("the planner names only machines that were reached");
        let launch = match step {
            Step::Check(_, launch)
            | Step::Start(_, launch)
            | Step::Restart(_, launch)
            | Step::TestBackup(_, launch)
            | Step::Restore(_, launch) => *launch,
            _ => Launch::default(),
        };
        let variables = machine.variables(launch, &self.listed);
        let restore = self.restore_words.get(&at).map_or(&[][..], Vec::as_slice);
        machine.is_stale |= !matches!(step, Step::Check(..) | Step::TestBackup(..));
        let lock_seconds = self.target.start_timeout.as_secs().to_string();
        // After a wait, the planner must look at the quorum again before the member stops.
        if matches!(step, Step::Restart(..))
            && state.changes_program
            && self.package.is_some()
            && wait_for_package_lock(machine, &lock_seconds)?
        {
            return Ok(());
        }
        match step {
            Step::CopyProgram(_) => copy_program(machine, self.package.as_deref(), &lock_seconds)?,
            Step::InstallFiles(_) => {
                machine.step(
                    &[vec!["install_files", &machine.spec.files], machine.certificate_dirs()].concat(),
                    &[],
                )?;
            }
            Step::Check(..) => {
                machine.check = machine.check_settings(&variables)?;
                if let Check::Failed(report) = &machine.check
                    && state.is_current
                {
                    say(report)?;
                }
            }
            Step::Start(..) | Step::Restart(..) => {
                if let Some(last) = state.restored.as_ref().filter(|last| !last.is_started) {
                    machine.step(&["record", "restored", &last.identity], &[])?;
                }
                if state.data == Data::Empty && machine.has_foreign_record() {
                    machine.step(&["record", "member", ""], &[])?;
                }
                // The machine allows a bootstrap only for one process, so the installed settings never do.
                let variables = machine.variables(Launch { bootstraps: false, ..launch }, &self.listed);
                machine.step(&[if launch.bootstraps { "bootstrap" } else { "start" }], &variables)?;
                (machine.is_started, machine.must_restart) = (true, false);
            }
            Step::Confirm(_) => {
                let client_urls = machine.installed().map_or("", |own| flag_in(own, "listen-client-urls"));
                machine.step(&["confirm", client_urls], &[])?;
                if std::mem::take(&mut machine.is_started) && self.workstation.is_some() {
                    say(&format!("{} serves", machine.name()))?;
                }
            }
            Step::PutBack(_) => {
                show_failure(machine, &state.process)?;
                machine.step(&["put_back"], &[])?;
                machine.is_put_back = true;
            }
            Step::Discard(_) => {
                report_restore(machine, &machine.report_of_step(&["discard"], &variables)?)?;
                (machine.check, machine.is_started) = (Check::Pending, false);
            }
            Step::TestBackup(..) => {
                machine.test_backup(restore, &variables)?;
                machine.is_backup_tested = true;
            }
            Step::Stop(_) => drop(machine.step(&["stop"], &[])?),
            Step::Restore(..) => {
                let record = format!("{}{NOT_STARTED}", self.target.restore.as_deref().unwrap_or_default());
                let words = ["restore", &record].into_iter().chain(restore.iter().map(String::as_str));
                let report = machine.report_of_step(&words.collect::<Vec<_>>(), &variables)?;
                report_restore(machine, &report)?;
            }
            Step::Monitor(_) => say(&machine.report_of_step(&["monitor"], &[])?)?,
            _ => unreachable!("the caller passes only steps on a machine"),
        }
        Ok(())
    }
}

/// Shows what `kvorum restore` has printed, without its advice on how to start the member, which the run does itself.
fn report_restore(machine: &Machine, report: &str) -> CliResult {
    let is_kept = |line: &&str| {
        !["Start the members", "So start the members", "To let it join"]
            .iter()
            .any(|advice| line.contains(advice))
    };
    let report = report.lines().filter(is_kept).collect::<Vec<_>>().join("\n");
    say(&report.replace("kvorum restore", &format!("{}/member restore", machine.name())))
}

pub(super) fn show_failure(machine: &Machine, process: &Process) -> CliResult {
    if let Process::Waiting(reason) = process {
        say(&format!("{} does not serve: {reason}", machine.name()))?;
    }
    say(&format!(
        "The log of {} ends with:\n{}",
        machine.name(),
        machine.connection.step(&["show_log"], &[])?.report()
    ))
}

/// Makes sure, while the member still runs, that its package can be installed. Returns whether it had to wait for that.
fn wait_for_package_lock(machine: &Machine, seconds: &str) -> Result<bool, CliError> {
    if machine.connection.step(&["install_dependencies", "0"], &[])?.status == 0 {
        return Ok(false);
    }
    say(&format!(
        "The package cannot be installed on the machine of {} yet. Waiting up to {seconds} seconds for the lock of dpkg.",
        machine.name()
    ))?;
    machine.step(&["install_dependencies", seconds], &[]).map(|_| true)
}

fn copy_program(machine: &mut Machine, package: Option<&Path>, lock_seconds: &str) -> CliResult {
    let local = machine.local_image.take();
    let name = machine.name();
    match (&machine.spec.image, package) {
        // `docker load` does not restore a digest.
        (Some(image), _)
            if local.is_some_and(|local| local.architecture == machine.inspection.architecture) && !image.contains('@') =>
        {
            machine.connection.send_image(image)?.into_result().map(drop).map_err(|text| machine.failure(&text))
        }
        (Some(image), _) => machine.connection.step(&["pull"], &[])?.into_result().map(drop).map_err(|text| {
            CliError::general(format!(
                "the machine of {name} lacks the image {image}, and cannot pull it. Build or load it here, for the architecture {}, \
                 or correct cluster.yaml: {text}",
                machine.inspection.architecture
            ))
        }),
        (None, Some(package)) => {
            let copy = machine.connection.send(package, "package")?.map_err(|text| machine.failure(&text))?;
            let copy = format!("{}/{copy}", machine.connection.work);
            machine.step(&["unpack_package", &copy, lock_seconds], &[]).map(drop)
        }
        (None, None) => Err(CliError::general(format!(
            "the package kvorum is not installed on the machine of {name}, or systemd does not run there. Install it, or name its \
             file as package in cluster.yaml"
        ))),
    }
}

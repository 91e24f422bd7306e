//! Runs the code blocks of a page on the machines, and records which commands have run.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use tests::until;

use super::apply::{APPLY, AS_DESCRIBED};
use super::network::Network;
use crate::docker::TIMEOUT;
use crate::docker::page::{Step, read_steps};

/// What the operator types when a command asks for a password.
pub(super) const PASSWORD: &str = "typed-password";
/// How often the operator answers one command, with the password or with `y`.
const QUESTIONS_MAX: usize = 4;

pub(super) struct Operator<'a> {
    pub(super) network: &'a Network,
    steps: Vec<Step>,
    /// The positions of the steps that have run.
    done: BTreeSet<(usize, usize)>,
}

impl<'a> Operator<'a> {
    pub(super) fn new(network: &'a Network, page: &str) -> anyhow::Result<Self> {
        Ok(Self { network, steps: read_steps(page)?, done: BTreeSet::new() })
    }

    /// Writes `machineN` wherever the page has 10.0.0.N.
    pub(super) fn with_host_names(mut self) -> Self {
        self.steps = self.steps.into_iter().map(|step| step.replace("10.0.0.", "machine")).collect();
        self
    }

    /// Runs the blocks with these numbers below `heading` on one machine after the other. Returns what they have printed.
    pub(super) fn run(&mut self, machines: &[u8], heading: &str, blocks: &[usize]) -> anyhow::Result<String> {
        self.run_replacing(machines, heading, blocks, &[])
    }

    /// The same, with changes that the page's text asks for.
    pub(super) fn run_replacing(
        &mut self,
        machines: &[u8],
        heading: &str,
        blocks: &[usize],
        changes: &[(&str, &str)],
    ) -> anyhow::Result<String> {
        let section: Vec<Step> = self.steps.iter().filter(|step| step.heading == heading).cloned().collect();
        let mut printed = String::new();
        for machine in machines {
            for number in blocks {
                let block = section.chunk_by(|one, next| one.position.0 == next.position.0).nth(number - 1);
                let block = block.with_context(|| format!("{heading:?} has no block {number}"))?;
                printed += &self.run_block(*machine, block, changes)?;
            }
        }
        Ok(printed)
    }

    /// Runs only the first command below `heading` that contains `text`.
    pub(super) fn run_matching(&mut self, machine: u8, heading: &str, text: &str) -> anyhow::Result<String> {
        let step = self.steps.iter().find(|step| step.heading == heading && step.command.contains(text));
        let step = step.with_context(|| format!("{heading:?} has no command with {text:?}"))?.clone();
        self.run_block(machine, &[step], &[])
    }

    fn run_block(&mut self, machine: u8, block: &[Step], changes: &[(&str, &str)]) -> anyhow::Result<String> {
        let mut all_printed = String::new();
        for step in block {
            let step = changes.iter().fold(step.clone(), |step, (from, to)| step.replace(from, to));
            eprintln!("machine{machine}$ {}", step.command);
            // Its exit status also depends on the speed of the machine.
            let is_doctor = step.command.ends_with(" doctor");
            let ending = if is_doctor { " || true" } else { "" };
            let is_apply = step.command.starts_with(APPLY);
            let answers = format!("{}\n", if is_apply { "y" } else { PASSWORD }).repeat(QUESTIONS_MAX);
            let script = format!("exec <<< '{answers}'\n{}{ending}", step.command);
            let run = || self.network.shell(machine, &script);
            let printed =
                step.is_repeated.then(|| until(TIMEOUT, || run().ok())).flatten().map_or_else(run, Ok)?;
            eprint!("{printed}");
            ensure!(step.accepts(true, &printed), "`{}` prints something else", step.command);
            ensure!(!printed.contains("member: warning"), "`{}` warns", step.command);
            if is_doctor {
                ensure_no_finding(&printed, "bad")?;
            }
            ensure!(!is_apply || printed.trim_end().ends_with(AS_DESCRIBED), "the run has another last line");
            self.done.insert(step.position);
            all_printed += &printed;
        }
        Ok(all_printed)
    }

    /// Fails if a command of the page has not run.
    pub(super) fn ensure_all_run(&self) -> anyhow::Result<()> {
        let left: Vec<_> = self.steps.iter().filter(|step| !self.done.contains(&step.position)).collect();
        ensure!(left.is_empty(), "these commands were not run: {left:?}");
        Ok(())
    }
}

/// `doctor` must have seen all members, and have no finding of this level, except those that depend on the speed of the machine.
pub(super) fn ensure_no_finding(printed: &str, level: &str) -> anyhow::Result<()> {
    ensure!(printed.contains("3 voters, 0 learners; 0 down"), "doctor does not see three members");
    let is_about_speed = |line: &&str| line.contains("round trip") || line.contains("log syncs");
    let found: Vec<_> =
        printed.lines().filter(|line| line.starts_with(level) && !is_about_speed(line)).collect();
    ensure!(found.is_empty(), "doctor finds {found:?}");
    Ok(())
}

/// The script must fail with `text`, and leave all containers of the machine as they are.
pub(super) fn expect_refusal(network: &Network, machine: u8, script: &str, text: &str) -> anyhow::Result<()> {
    let containers = || network.shell(machine, "docker ps --quiet");
    let before = containers()?;
    let Ok(printed) = network.shell(machine, &format!("! {{ {script}\n}}")) else {
        bail!("`{script}` is not refused")
    };
    ensure!(printed.contains(text), "`{script}` does not print {text:?}, but\n{printed}");
    ensure!(containers()? == before, "`{script}` has changed a container");
    Ok(())
}

/// Repeats a script until it succeeds.
pub(super) fn wait_for(network: &Network, machine: u8, script: &str) -> anyhow::Result<()> {
    let run = || network.shell(machine, script);
    until(TIMEOUT, || run().ok()).map_or_else(run, Ok).map(drop)
}

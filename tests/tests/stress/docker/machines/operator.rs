//! Runs the code blocks of a page on the machines, and records which commands have run.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use tests::until;

use super::network::Network;
use crate::docker::TIMEOUT;
use crate::docker::page::{Step, read_steps};

/// What the operator types when a command asks for root's password.
pub(super) const PASSWORD: &str = "typed-password";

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

    /// Runs the blocks with these numbers below `heading` on one machine after the other.
    pub(super) fn run(&mut self, machines: &[u8], heading: &str, blocks: &[usize]) -> anyhow::Result<()> {
        self.run_replacing(machines, heading, blocks, &[])
    }

    /// The same, with changes that the page's text asks for.
    pub(super) fn run_replacing(
        &mut self,
        machines: &[u8],
        heading: &str,
        blocks: &[usize],
        changes: &[(&str, &str)],
    ) -> anyhow::Result<()> {
        let section: Vec<Step> = self.steps.iter().filter(|step| step.heading == heading).cloned().collect();
        for machine in machines {
            for number in blocks {
                let block = section.chunk_by(|one, next| one.position.0 == next.position.0).nth(number - 1);
                self.run_block(
                    *machine,
                    block.with_context(|| format!("{heading:?} has no block {number}"))?,
                    changes,
                )?;
            }
        }
        Ok(())
    }

    fn run_block(&mut self, machine: u8, block: &[Step], changes: &[(&str, &str)]) -> anyhow::Result<()> {
        let mut functions = String::new();
        for step in block {
            let step = changes.iter().fold(step.clone(), |step, (from, to)| step.replace(from, to));
            eprintln!("machine{machine}$ {}", step.command);
            let script = format!("exec <<< '{PASSWORD}\n{PASSWORD}'\n{functions}{}", step.command);
            let run = || self.network.shell(machine, &script);
            let printed =
                step.is_repeated.then(|| until(TIMEOUT, || run().ok())).flatten().map_or_else(run, Ok)?;
            ensure!(step.accepts(true, &printed), "`{}` prints\n{printed}", step.command);
            ensure!(!printed.contains("restart-member: warning"), "{printed}");
            if step.command.contains("() {") {
                functions.extend([step.command.as_str(), "\n"]);
            }
            self.done.insert(step.position);
        }
        Ok(())
    }

    /// Fails if a command below one of the selected headings has not run.
    pub(super) fn ensure_all_run(&self, is_selected: impl Fn(&str) -> bool) -> anyhow::Result<()> {
        let is_left = |step: &&Step| is_selected(&step.heading) && !self.done.contains(&step.position);
        let left: Vec<_> = self.steps.iter().filter(is_left).collect();
        ensure!(left.is_empty(), "these commands were not run: {left:?}");
        Ok(())
    }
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

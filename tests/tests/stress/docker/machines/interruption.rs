//! `apply` is killed at each step of a planned change, or loses a machine there. The next run continues the change.
//!
//! Each step is interrupted the first time that a run begins it. So every run gets further than the one before.

use std::collections::BTreeSet;
use std::process::Child;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tempfile::NamedTempFile;
use tests::until;

use super::apply::{
    APPLY, AS_DESCRIBED, RUN_SECONDS, ensure_members, ensure_nothing_to_do, set_members, set_setting, steps,
};
use super::clients::{Application, Progress};
use super::network::{Network, WORKSTATION};
use super::{MACHINES, ensure_variable, member_logs, start_cluster};

const FOUR_MACHINES: [u8; 4] = [1, 2, 3, 4];
const RUN_TIMEOUT: Duration = Duration::from_secs(RUN_SECONDS);
/// Long enough for an election, but ssh keeps its connection.
const SHORT_CUT: Duration = Duration::from_secs(5);
/// Long enough for `apply` to give up the machine, but the application keeps its lock and its lease.
const LONG_CUT: Duration = Duration::from_secs(45);
/// One of this many cuts is long. The number is odd, so that long cuts hit both the step's machine and other ones.
const LONG_CUT_INTERVAL: usize = 5;

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn clients_notice_nothing_when_apply_is_killed_at_each_step_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&FOUR_MACHINES)?;
    grow_and_shrink(network, |flags, _| kill_at_each_step(network, flags))?.ensure_undisturbed()
}

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn no_write_is_lost_when_a_machine_is_cut_off_at_each_step_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&FOUR_MACHINES)?;
    grow_and_shrink(network, |flags, progress| cut_off_at_each_step(network, flags, progress)).map(drop)
}

/// `carry_out` runs `apply` with the given flags until it succeeds, and returns the steps that it has interrupted.
fn grow_and_shrink(
    network: &Network,
    carry_out: impl Fn(&str, &Progress) -> anyhow::Result<BTreeSet<String>>,
) -> anyhow::Result<Application<'_>> {
    start_cluster(network)?;
    let mut application = Application::acquire(network, &MACHINES)?;
    let operate = |progress: &Progress| {
        let change = |machines: &[u8], flags: &str, expected: &[&str]| {
            set_members(network, machines)?;
            let interrupted = carry_out(flags, progress)?;
            for step in expected {
                ensure!(interrupted.contains(*step), "{step:?} is not among the steps {interrupted:?}");
            }
            ensure_members(network, machines)?;
            ensure_variable(network, machines, "ETCD_QUOTA_BACKEND_BYTES=4GiB")?;
            ensure_nothing_to_do(network)
        };
        set_setting(network, "quota-backend-bytes", "4GiB")?;
        let growth = [
            "add node4 as a learner",
            "start node4",
            "promote node4",
            "restart node1",
            "restart node2",
            "restart node3",
        ];
        change(&FOUR_MACHINES, "", &growth)?;
        network.show(WORKSTATION, "prod/admin/kvorumctl move-leader node4")?;
        change(
            &MACHINES,
            "--allow-remove=node4",
            &["remove node4 from the cluster", "stop node4 at 10.0.0.4"],
        )?;
        ensure!(network.shell(4, "docker ps --quiet")?.is_empty(), "machine 4 still runs a container");
        Ok(())
    };
    application.run_during(operate).with_context(|| member_logs(network))?;
    application.check_writes(&MACHINES)?;
    Ok(application)
}

fn kill_at_each_step(network: &Network, flags: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut interrupted = BTreeSet::new();
    loop {
        let mut run = Run::start(network, flags)?;
        match run.next_event(&mut interrupted, RUN_TIMEOUT)?.context("the run makes no progress")? {
            Event::Step(_) => {
                run.kill()?;
                // It may have begun a further step before the signal.
                interrupted.extend(steps(&run.read_output()?).map(str::to_owned));
            }
            Event::Succeeded => return Ok(interrupted),
            Event::Failed => bail!("a run has failed, although it was not killed"),
        }
    }
}

/// A machine stays cut off until the run begins another step or ends, or until the time of the cut is over.
fn cut_off_at_each_step(
    network: &Network,
    flags: &str,
    progress: &Progress,
) -> anyhow::Result<BTreeSet<String>> {
    let (mut interrupted, mut cuts) = (BTreeSet::new(), 0);
    loop {
        let (mut run, cuts_before) = (Run::start(network, flags)?, cuts);
        let mut event = None;
        let has_succeeded = loop {
            match event {
                None => {
                    let next = run.next_event(&mut interrupted, RUN_TIMEOUT)?;
                    event = Some(next.context("the run makes no progress")?);
                }
                Some(Event::Step(step)) => {
                    cuts += 1;
                    let machine = choose_machine(&step, cuts);
                    let duration = if cuts % LONG_CUT_INTERVAL == 0 { LONG_CUT } else { SHORT_CUT };
                    eprintln!("machine {machine} is cut off for at most {duration:?}");
                    network.control("link", machine, &["down"])?;
                    event = run.next_event(&mut interrupted, duration)?;
                    network.control("link", machine, &["up"])?;
                    eprintln!("machine {machine} is connected");
                }
                Some(Event::Succeeded) => break true,
                Some(Event::Failed) => break false,
            }
        };
        progress.wait()?;
        if has_succeeded {
            return Ok(interrupted);
        }
        ensure!(cuts > cuts_before, "a run has failed, although it could reach all machines");
    }
}

/// Takes turns between the machine that the step names and another one.
fn choose_machine(step: &str, cut: usize) -> u8 {
    let named = FOUR_MACHINES.into_iter().find(|machine| step.contains(&format!("node{machine}")));
    let others: Vec<u8> = MACHINES.into_iter().filter(|machine| Some(*machine) != named).collect();
    named.filter(|_| cut % 2 == 1).unwrap_or(others[cut / 2 % others.len()])
}

enum Event {
    /// The run has begun this step, which no run has begun before.
    Step(String),
    Succeeded,
    Failed,
}

/// `apply` in the background, in a process group of its own. It ends with the machines at the latest.
struct Run<'a> {
    network: &'a Network,
    shell: Child,
    output: NamedTempFile,
    /// How many bytes of the output the test has printed.
    shown: usize,
}

impl<'a> Run<'a> {
    fn start(network: &'a Network, flags: &str) -> anyhow::Result<Self> {
        eprintln!("machine{WORKSTATION}$ {APPLY} --yes {flags}");
        let output = NamedTempFile::new()?;
        let script = format!("set -m; {APPLY} --yes {flags} & echo $! > apply.pid; set +m; wait $!");
        let shell = network.spawn(WORKSTATION, &script, output.reopen()?)?;
        Ok(Self { network, shell, output, shown: 0 })
    }

    /// Waits for a step that is not in `known`, or for the end. Adds all steps so far to `known`.
    fn next_event(
        &mut self,
        known: &mut BTreeSet<String>,
        timeout: Duration,
    ) -> anyhow::Result<Option<Event>> {
        until(timeout, || self.poll(known).transpose()).transpose()
    }

    fn poll(&mut self, known: &mut BTreeSet<String>) -> anyhow::Result<Option<Event>> {
        let status = self.shell.try_wait()?;
        let printed = self.read_output()?;
        let mut newest = None;
        for step in steps(&printed) {
            if known.insert(step.to_owned()) {
                newest = Some(Event::Step(step.to_owned()));
            }
        }
        let Some(status) = status else { return Ok(newest) };
        ensure!(!status.success() || printed.contains(AS_DESCRIBED), "the run has another last line");
        Ok(Some(if status.success() { Event::Succeeded } else { Event::Failed }))
    }

    /// Returns all complete lines, and prints the new ones.
    fn read_output(&mut self) -> anyhow::Result<String> {
        let mut bytes = std::fs::read(self.output.path())?;
        bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1));
        eprint!("{}", String::from_utf8_lossy(&bytes[self.shown..]));
        self.shown = bytes.len();
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn kill(&mut self) -> anyhow::Result<()> {
        // After its last step, the run may have ended by itself.
        self.network.show(WORKSTATION, r#"kill -KILL -- "-$(cat apply.pid)" || true"#)?;
        self.shell.wait()?;
        Ok(())
    }
}

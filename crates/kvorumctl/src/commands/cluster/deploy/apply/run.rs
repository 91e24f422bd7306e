//! The loop of a run: observe, ask the planner, get the operator's agreement, and carry out one step.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use deploy::{Consent, Data, DescribedMember, ELECTION_TIMEOUT, Problem, Site, State, Step, Target};

use super::super::description::Description;
use super::super::directory::ClusterDir;
use super::super::host::Host;
use super::super::spec::{Spec, flag_in};
use super::execute::show_failure;
use super::machine::Machine;
use super::observe::Probes;
use super::relay::{confirm, say};
use super::report::ListedMember;
use super::restore::RestoreWords;
use crate::error::{CliError, CliResult, exit};
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(400);
const START_TIMEOUT: Duration = Duration::from_mins(5);
/// The cluster refuses a change of its members until all have been connected for some seconds.
const MEMBER_CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// A member can need two starts. A step that comes up more often than this has no effect.
const REPEATS_MAX: usize = 3;
/// The meaning of `--quota-backend-bytes=0`.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// The run cannot wait for the locks. The TTLs of those that were taken after the backup are lost with the old cluster, and nothing
/// tells a lock from a lease that lasts a day, such as Flannel's.
const LOCK_ADVICE: &str = "A restore ends all locks, and a holder finds that out only at its next keep-alive. If two holders would do \
                           harm, stop those clients first.";

/// What `apply` has, and `member` lacks.
pub(super) struct Workstation<'a> {
    pub(super) session: &'a Session,
    pub(super) dir: &'a ClusterDir,
    pub(super) description: &'a Description,
}

pub(super) struct Run<'a> {
    pub(super) workstation: Option<&'a Workstation<'a>>,
    pub(super) target: Target,
    pub(super) state: State,
    /// Whether the operator is asked. Otherwise the plan counts as agreed, and a missing consent is an error.
    pub(super) asks: bool,
    /// The described hosts, and their machines.
    pub(super) hosts: Vec<Host>,
    pub(super) machines: Vec<Result<Machine, String>>,
    pub(super) package: Option<PathBuf>,
    /// The words of the restore, by machine.
    pub(super) restore_words: BTreeMap<usize, Vec<String>>,
    pub(super) probes: Probes,
    pub(super) listed: Vec<ListedMember>,
    /// The sites of the members that are not described.
    pub(super) sites: BTreeMap<u64, Site>,
    /// By a member's id and the start time of its process.
    pub(super) serving_since: BTreeMap<(u64, u64), Instant>,
    pub(super) last_step: Instant,
    /// When the run has begun, or has last seen a member serve.
    pub(super) last_served: Instant,
    /// The machines whose member the run has tried to stop for good.
    pub(super) retired: Vec<Host>,
    /// The steps that were carried out.
    pub(super) done: Vec<Step>,
}

impl Run<'_> {
    /// `spec` is that of any machine.
    pub(super) fn new(
        session: &Session,
        spec: &Spec,
        machines: Vec<Result<Machine, String>>,
    ) -> Result<Self, CliError> {
        let variable = |name: &str| session.environment.get(name).filter(|value| !value.is_empty());
        let start_timeout = variable("KVORUM_START_TIMEOUT").map_or(Ok(START_TIMEOUT), |seconds| {
            let seconds = seconds.parse::<std::num::NonZeroU32>();
            seconds.map(|seconds| Duration::from_secs(seconds.get().into())).map_err(|_| {
                CliError::bad_arguments("KVORUM_START_TIMEOUT must be a number of seconds, such as 300")
            })
        })?;
        let members = spec.members();
        let target = Target {
            members: members
                .iter()
                .map(|(name, host, _)| DescribedMember { name: (*name).to_owned(), host: host.to_string() })
                .collect(),
            is_protected: spec.is_protected(),
            replaces_itself: spec.is_on("auto-replace") || spec.is_on("auto-rejoin"),
            quota_bytes: machines.iter().flatten().next().and_then(quota_bytes),
            start_timeout,
            ..Target::default()
        };
        Ok(Self {
            workstation: None,
            target,
            state: State::default(),
            asks: false,
            hosts: members.into_iter().map(|(_, host, _)| host).collect(),
            machines,
            package: None,
            restore_words: BTreeMap::new(),
            probes: Probes::new(),
            listed: Vec::new(),
            sites: BTreeMap::new(),
            serving_since: BTreeMap::new(),
            last_step: Instant::now(),
            last_served: Instant::now(),
            retired: Vec::new(),
            done: Vec::new(),
        })
    }

    pub(super) fn machine_at(&self, host: &Host) -> Option<&Machine> {
        self.machines.iter().flatten().find(|machine| machine.host == *host)
    }

    /// Copies the backup to all machines, and makes it the target.
    pub(super) fn prepare_restore(&mut self, words: &RestoreWords) -> CliResult {
        let has_all = self.machines.iter().all(Result::is_ok);
        for (at, machine) in self.machines.iter().enumerate() {
            let Ok(machine) = machine else { continue };
            let (own, identity) = words.send(machine)?;
            let last = machine.inspection.restored.as_ref().filter(|_| machine.inspection.has_data);
            let last = last.filter(|last| last.identity == identity);
            if *self.target.restore.get_or_insert(identity.clone()) != identity {
                return Err(CliError::general(
                    "the backup has changed while it was copied to the machines. Restore a copy of it",
                ));
            }
            match last {
                Some(last) if last.is_started => say(&format!(
                    "{} has restored this backup before, and keeps its data, with the writes since then. To go back to the backup once \
                     more, add an option with a token that you have not used yet, such as --initial-cluster-token=again-1.",
                    machine.name()
                ))?,
                None if !has_all => words.require_idle_bucket(machine)?,
                _ => {}
            }
            self.restore_words.insert(at, own);
        }
        Ok(())
    }

    /// Shows the plan, and changes nothing.
    pub(super) async fn dry_run(&mut self) -> CliResult {
        self.observe_and_record().await?;
        let plan = deploy::plan(&self.target, &self.state);
        let has_steps = self.show(&plan)?;
        for step in &plan {
            match step {
                Step::Ask(consent) => {
                    say(&format!("This needs {}, because {}.", consent.flag(), consent.risk()))?;
                }
                Step::Fail(problem) => return Err(CliError::general(problem.to_string())),
                _ => {}
            }
        }
        if has_steps { say("This was a dry run, so no machine was changed.") } else { self.report_success() }
    }

    /// Takes steps until the planner has none, or `stops_before` accepts one.
    pub(super) async fn converge(&mut self, stops_before: impl Fn(&Step) -> bool) -> CliResult {
        let (mut agreed, mut shown_reason, mut refused) = (Vec::new(), (String::new(), Instant::now()), None);
        self.last_step = Instant::now();
        loop {
            self.observe_and_record().await?;
            let step = deploy::next_step(&self.target, &self.state);
            if stops_before(&step) {
                return Ok(());
            }
            if self.workstation.is_some() && !step.is_covered_by(&agreed) {
                agreed = self.agree()?;
                // What was observed before a question may be long out of date.
                if self.asks {
                    self.last_step = Instant::now();
                    continue;
                }
            }
            match &step {
                Step::Done => return Ok(()),
                Step::Fail(problem) => return self.fail(problem),
                Step::Wait(reason) => {
                    let is_due = self.state.waited.min(shown_reason.1.elapsed()) >= ELECTION_TIMEOUT;
                    if is_due && !reason.is_empty() && *reason != shown_reason.0 {
                        say(reason)?;
                        shown_reason = (reason.clone(), Instant::now());
                    }
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
                Step::Ask(consent) => self.ask(consent)?,
                _ => {
                    let since = refused.take().filter(|(last, _)| *last == step).map(|(_, since)| since);
                    if let Err(refusal) = self.carry_out(&step, since.is_none()).await? {
                        let since = since.unwrap_or_else(Instant::now);
                        let is_promotion = matches!(step, Step::Promote(..));
                        let timeout =
                            MEMBER_CHANGE_TIMEOUT.max(self.target.start_timeout * u32::from(is_promotion));
                        if refusal.status == exit::BAD_CONNECTION || since.elapsed() >= timeout {
                            return Err(refusal.wrap_message("the cluster has not changed its members: {}"));
                        }
                        refused = Some((step, since));
                        tokio::time::sleep(POLL_INTERVAL).await;
                        continue;
                    }
                }
            }
            self.last_step = Instant::now();
        }
    }

    async fn observe_and_record(&mut self) -> CliResult {
        self.observe().await?;
        let has_data = self.state.machines.iter().flatten().any(|machine| machine.data == Data::Own);
        match self.workstation {
            Some(workstation) if has_data && std::mem::take(&mut self.target.is_new) => {
                workstation.dir.mark_started()
            }
            _ => Ok(()),
        }
    }

    /// The inner error is the cluster's refusal to change its members, which may pass.
    async fn carry_out(&mut self, step: &Step, is_first_attempt: bool) -> Result<CliResult, CliError> {
        let line = step.describe(&self.target);
        if self.done.iter().filter(|done| *done == step).count() >= REPEATS_MAX {
            let line = line.unwrap_or_else(|| "confirm the settings".to_owned());
            return Err(CliError::general(format!(
                "this step has had no effect, although it has not failed: {line}"
            )));
        }
        if let Some(line) = line.filter(|_| is_first_attempt) {
            say(&format!("==> {line}"))?;
        }
        let result = match step.machine() {
            Some(at) => Ok(self.execute(step, at)?),
            None if *step == Step::RaiseLevel => Ok(self.raise_level().await?),
            None => self.change_members(step).await?,
        };
        self.done.extend(result.is_ok().then(|| step.clone()));
        Ok(result)
    }

    /// Returns whether the plan has a step to show.
    fn show(&self, plan: &[Step]) -> Result<bool, CliError> {
        let lines: Vec<String> = plan.iter().filter_map(|step| self.plan_line(step)).collect();
        if !lines.is_empty() {
            say(&format!("Plan:\n  {}", lines.join("\n  ")))?;
        }
        if plan.iter().any(|step| matches!(step, Step::Restore(..))) {
            say(LOCK_ADVICE)?;
        }
        Ok(!lines.is_empty())
    }

    /// A restart names what it changes, but no value, which could be a secret.
    fn plan_line(&self, step: &Step) -> Option<String> {
        let line = step.describe(&self.target)?;
        if matches!(step, Step::Remove { .. }) {
            return Some(format!("{line}, and stop it. Its data and certificates stay on its machine"));
        }
        let (Step::Start(at, _) | Step::Restart(at, _)) = step else { return Some(line) };
        let (machine, state) =
            self.machines[*at].as_ref().ok().zip(self.state.machines[*at].as_ref().ok())?;
        let Some(installed) = machine.installed() else {
            // A new member joins with the cluster's list of that moment.
            return Some(if matches!(step, Step::Restart(..)) {
                line + " (changes initial-cluster)"
            } else {
                line
            });
        };
        let is_changed = |name: &&str| {
            let is_in_package_file = !flag_in(&machine.inspection.package_settings, name).is_empty();
            let (old, new) = (flag_in(installed, name), machine.spec.flag(name));
            old != new
                && !(new.is_empty() && is_in_package_file)
                && !["config-file", "initial-cluster-state"].contains(name)
        };
        let flags = super::super::settings::names().filter(is_changed);
        let changes: Vec<&str> =
            state.changes_program.then_some("the program").into_iter().chain(flags).collect();
        Some(if changes.is_empty() { line } else { format!("{line} (changes {})", changes.join(", ")) })
    }

    /// Shows the plan, and gets the agreement and the consents for it.
    fn agree(&mut self) -> Result<Vec<Step>, CliError> {
        let plan = deploy::plan(&self.target, &self.state);
        let has_steps = self.show(&plan)?;
        if let Some(Step::Fail(problem)) = plan.last().filter(|_| has_steps) {
            say(&format!("The run will probably end there, because {problem}"))?;
        }
        if has_steps && self.asks && !confirm("Carry out this plan?")? {
            return Err(CliError::general("the plan was not confirmed. Answer yes, or add --yes"));
        }
        for step in &plan {
            match step {
                // Whether a machine is empty is certain only when it has the program.
                Step::Ask(consent) if *consent != Consent::Bootstrap => self.ask(consent)?,
                _ => {}
            }
        }
        Ok(plan)
    }

    fn ask(&mut self, consent: &Consent) -> CliResult {
        let risk = consent.risk();
        if !(self.asks && confirm(&format!("Warning: {risk}. Do you agree?"))?) {
            return Err(CliError::general(format!(
                "this needs a consent of its own, because {risk}. To agree, add {}",
                consent.flag()
            )));
        }
        self.state.consents.insert(consent.clone());
        Ok(())
    }

    fn fail(&self, problem: &Problem) -> CliResult {
        if let Problem::DoesNotServe(name, _) = problem
            && let Some(machine) = self.machines.iter().flatten().find(|machine| machine.name() == name)
            && machine.installed().is_some()
        {
            show_failure(machine, &deploy::Process::Stopped)?;
        }
        if let Problem::Unreachable(name, _) = problem
            && self.done.iter().any(|step| matches!(step, Step::Restore(..)))
        {
            say(&format!(
                "The other members serve the restored data. When {name} is back, repeat this command with the same backup."
            ))?;
        }
        Err(CliError::general(problem.to_string()))
    }

    /// Says what is left for the operator to do.
    pub(super) fn advise(&self) -> CliResult {
        let level = self.state.cluster.as_ref().and_then(|cluster| cluster.level);
        if level.is_some()
            && self.state.machines.iter().flatten().any(|machine| machine.program_level > level)
        {
            say(
                "The cluster keeps its level, so you can go back to the previous release. When you trust the new one, run \
                 `admin/apply --raise-level`.",
            )?;
        }
        if self.done.iter().any(|step| matches!(step, Step::Restore(..))) {
            say(
                "When all members serve, you can compare their data with `admin/kvorumctl endpoint hashkv --compare`.",
            )?;
        }
        Ok(())
    }

    pub(super) fn report_success(&self) -> CliResult {
        self.advise()?;
        say("The cluster is as described.")
    }
}

/// The quota that the machine's member will have. `None` if it has none.
fn quota_bytes(machine: &Machine) -> Option<u64> {
    let sources = [&machine.spec.variables, &machine.inspection.package_settings];
    let text =
        sources.map(|own| flag_in(own, "quota-backend-bytes")).into_iter().find(|text| !text.is_empty());
    match text.map_or(Some(0), flags::values::parse_signed_bytes)? {
        0 => Some(DEFAULT_QUOTA_BYTES),
        bytes => bytes.try_into().ok(),
    }
}

//! `admin/apply` and `member`: carry out the steps that the crate `deploy` decides.
//!
//! Both scripts start this program, and serve its requests ([`relay`]). `apply` reaches every machine over ssh. `member` reaches
//! only its own, and sees the other members by their probes.

mod check;
mod connection;
mod execute;
mod machine;
mod members;
mod observe;
mod relay;
mod report;
mod restore;
mod run;

use std::fs;
use std::path::PathBuf;

use clap::Args;
use deploy::{Consent, Launch, Scope, Step};

use self::connection::{Connection, LOCK_TIMEOUT, LockError, QUIET_LOCK_TIME};
use self::machine::Machine;
use self::relay::say;
use self::report::{IMAGE_FORMAT, Image};
use self::restore::RestoreWords;
use self::run::{Run, Workstation};
use super::credentials::{Credentials, Renewal};
use super::description::Member;
use super::directory::{ClusterDir, failed};
use super::spec::{SPEC_FILE, Spec};
use super::{folders, login};
use crate::error::{CliError, CliResult};
use crate::session::Session;

#[derive(Debug, Args)]
#[command(
    after_help = "It reaches the machines with your ssh, shows a plan, and asks before it carries that out. If it is interrupted, run it \
                  again. It waits 300 seconds for a member, or as many as KVORUM_START_TIMEOUT says."
)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct ApplyArgs {
    #[arg(long, hide = true)]
    dir: Option<PathBuf>,
    #[arg(long, hide = true)]
    relayed: bool,
    /// Show the plan, and change no machine.
    #[arg(long)]
    dry_run: bool,
    /// Agree to the plan, and ask nothing. This gives none of the consents below.
    #[arg(long)]
    yes: bool,
    /// Also restart the members that are as described.
    #[arg(long)]
    restart: bool,
    /// Raise the level after an upgrade, which restarts no member. A rollback then needs a snapshot.
    #[arg(long)]
    raise_level: bool,
    /// Replace the data of all members by a snapshot, a folder of backups or s3://bucket/prefix.
    #[arg(long, value_name = "SOURCE")]
    restore: Option<String>,
    /// Consent to removing these members from the cluster.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    allow_remove: Vec<String>,
    /// Consent to moving aside the data of a removed member, or of another cluster, on the machines of these members.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    allow_discard: Vec<String>,
    /// Consent to a new, empty cluster on machines that have lost their data.
    #[arg(long)]
    allow_bootstrap: bool,
    /// Consent to a restart during which a cluster of one or two does not serve.
    #[arg(long)]
    allow_pause: bool,
    /// Options of `kvorum restore`.
    #[arg(last = true, requires = "restore", value_name = "RESTORE-OPTIONS")]
    restore_options: Vec<String>,
}

impl ApplyArgs {
    pub(super) async fn run(self, session: &Session) -> CliResult {
        let Some(path) = self.dir.clone().filter(|_| self.relayed) else {
            return Err(CliError::bad_arguments(
                "run this command as admin/apply in the cluster's directory, which has your ssh",
            ));
        };
        let result = self.apply(session, path).await;
        relay::flush().and(result)
    }

    async fn apply(mut self, session: &Session, path: PathBuf) -> CliResult {
        let options = std::mem::take(&mut self.restore_options);
        let mut restore = self
            .restore
            .take()
            .map(|source| RestoreWords::parse([source].into_iter().chain(options)))
            .transpose()?;
        if let Some(words) = &mut restore {
            self.dry_run |= words.take("--dry-run");
            self.yes |= words.take("--yes");
            words.require_one_source()?;
        }
        let dir = match ClusterDir::open_waiting(&path, QUIET_LOCK_TIME) {
            Err(_) if path.join(super::directory::DESCRIPTION).exists() => {
                say(&format!("Waiting for another run in {}.", path.display()))?;
                ClusterDir::open_waiting(&path, LOCK_TIMEOUT)?
            }
            opened => opened?,
        };
        let description = dir.read_description()?;
        let package = description.package.as_ref().map(|file| dir.path().join(file));
        let package_digest = package.as_ref().map(|file| fs::read(file).map_err(failed("read", file)));
        let package_digest = package_digest.transpose()?.map_or_default(folders::digest);
        let specs =
            folders::write(&dir, &description, &Credentials::load(&dir, &description, Renewal::IfNeeded)?)?;
        let local_image = match &specs[0].image {
            Some(image) => Image::parse(&relay::request(&["inspect-image", IMAGE_FORMAT, image])?.output),
            None => None,
        };

        let workstation = Workstation { session, dir: &dir, description: &description };
        let mut machines = Vec::new();
        for (member, spec) in description.members.iter().zip(&specs) {
            let mut machine = open_machine(&workstation, member, spec, &package_digest).await?;
            if let Ok(machine) = &mut machine {
                (machine.local_image, machine.must_restart) = (local_image.clone(), self.restart);
            }
            machines.push(machine);
        }
        let mut run = Run::new(session, &specs[0], machines)?;
        (run.workstation, run.package, run.asks) = (Some(&workstation), package, !self.yes);
        (run.target.is_new, run.target.raises_level) = (dir.is_new(), self.raise_level);
        let flags = [(self.allow_bootstrap, Consent::Bootstrap), (self.allow_pause, Consent::Pause)];
        run.state
            .consents
            .extend(flags.into_iter().filter_map(|(is_given, consent)| is_given.then_some(consent)));
        run.state.consents.extend(self.allow_remove.into_iter().map(Consent::Remove));
        run.state.consents.extend(self.allow_discard.into_iter().map(Consent::Discard));
        if let Some(words) = &restore {
            run.prepare_restore(words)?;
        }
        if self.dry_run {
            return run.dry_run().await;
        }
        run.converge(|_| false).await?;
        run.report_success()
    }
}

fn busy(name: &str) -> CliError {
    CliError::general(format!(
        "another run of apply or member has locked the machine of {name}. Wait until it has ended"
    ))
}

/// Locks a machine, and gives it a copy of its folder that is not installed yet. The inner error says why it was not reached.
async fn open_machine(
    workstation: &Workstation<'_>,
    member: &Member,
    spec: &Spec,
    package: &str,
) -> Result<Result<Machine, String>, CliError> {
    let login = login(workstation.description, &member.host.to_string());
    let mut connection =
        match Connection::open(&login, workstation.description.uses_sudo, LOCK_TIMEOUT).await? {
            Ok(connection) => connection,
            Err(LockError::Busy) => return Err(busy(&member.name)),
            Err(LockError::Unreachable(reason)) => return Ok(Err(reason)),
        };
    match connection.send(&workstation.dir.path().join(&member.name), "folder")? {
        Ok(copy) => connection.folder = format!("{}/{copy}", connection.work),
        Err(reason) => return Ok(Err(reason)),
    }
    connection.home = format!("{}/{}", connection.home, member.name);
    package.clone_into(&mut connection.package);
    Machine::inspect(connection, spec.clone(), member.host.clone())
}

#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    /// The machine's folder.
    #[arg(long)]
    folder: String,
    /// The arguments of the script.
    #[arg(last = true)]
    words: Vec<String>,
}

impl MemberArgs {
    pub(super) async fn run(self, session: &Session) -> CliResult {
        let result = self.converge(session).await;
        relay::flush().and(result)
    }

    async fn converge(self, session: &Session) -> CliResult {
        let mut words = RestoreWords::parse(self.words)?;
        let (allows_pause, is_confirmed) = (words.take(&Consent::Pause.flag()), words.take("--yes"));
        let command = if words.0.is_empty() { String::new() } else { words.0.remove(0) };
        let is_restore = command == "restore";
        if !(is_restore || ["", "restart", "bootstrap"].contains(&command.as_str()) && words.0.is_empty()) {
            return Err(CliError {
                details: vec!["hint: see `member --help`".to_owned()],
                ..CliError::bad_arguments(format!(
                    "unknown argument {:?}",
                    words.0.first().unwrap_or(&command)
                ))
            });
        }
        let mut machine = open_own_machine(self.folder).await?;
        machine.must_restart = ["restart", "bootstrap"].contains(&command.as_str());
        let (spec, name, has_data) =
            (machine.spec.clone(), machine.name().to_owned(), machine.inspection.has_data);
        let mut machines: Vec<_> =
            spec.members().iter().map(|_| Err("it is another machine".to_owned())).collect();
        let at =
            spec.members().iter().position(|(own, ..)| *own == name).expect("a folder lists its own member");
        machines[at] = Ok(machine);
        let mut run = Run::new(session, &spec, machines)?;
        run.target.scope = if command == "bootstrap" { Scope::Bootstrap(at) } else { Scope::Machine(at) };
        run.state.consents.extend(allows_pause.then_some(Consent::Pause));
        let confirm = |question: &str| {
            if is_confirmed || relay::confirm(question)? {
                return Ok(());
            }
            Err(CliError::general("not confirmed, so nothing was changed. Answer yes, or add --yes"))
        };
        if is_restore {
            let (is_dry_run, removes_old) = (words.take("--dry-run"), words.has("--remove-old"));
            if removes_old {
                run.target.restore = Some(String::new());
            } else {
                if !words.has("--put-back=") {
                    words.require_one_source()?;
                }
                run.prepare_restore(&words)?;
            }
            if is_dry_run || removes_old {
                run.converge(|step| !matches!(step, Step::CopyProgram(_) | Step::InstallFiles(_))).await?;
                let machine = run.machines[at].as_ref().expect("its own machine was reached");
                let variables = machine.variables(Launch::default(), &[]);
                if is_dry_run {
                    return say(
                        &machine.test_backup(run.restore_words.get(&at).unwrap_or(&words.0), &variables)?
                    );
                }
                confirm("Delete the data that restores have moved aside?")?;
                return say(&machine.report_of_step(&["run_restore", "--remove-old", "--yes"], &variables)?);
            }
            run.machines[at]
                .iter_mut()
                .for_each(|machine| machine.is_backup_tested = words.has("--put-back="));
            run.converge(|step| matches!(step, Step::Restore(..) | Step::Done)).await?;
            if has_data && matches!(deploy::next_step(&run.target, &run.state), Step::Restore(..)) {
                confirm(&format!(
                    "Stop {name}, and replace its data? The cluster will lack all later writes."
                ))?;
            }
        }
        run.converge(|_| false).await?;
        run.advise()?;
        say(&match run.state.machines[at].as_ref().map(|machine| &machine.process) {
            Ok(deploy::Process::Waiting(reason)) => {
                format!(
                    "{reason}\n{name} waits for the other members. Run the same command on their machines."
                )
            }
            _ if run.probes[at].1.as_ref().is_some_and(|probe| probe.is_learner) => {
                format!(
                    "{name} serves as a learner. To give it a vote, run `admin/kvorumctl member promote {name}`."
                )
            }
            _ => format!("{name} serves"),
        })
    }
}

async fn open_own_machine(folder: String) -> Result<Machine, CliError> {
    let unusable =
        |reason: String| CliError::general(format!("this machine cannot run its member: {reason}"));
    let mut connection = match Connection::open("this machine", false, LOCK_TIMEOUT).await? {
        Ok(connection) => connection,
        Err(LockError::Busy) => return Err(busy("this member")),
        Err(LockError::Unreachable(reason)) => return Err(unusable(reason)),
    };
    let text = connection.run(&["cat", &format!("{folder}/{SPEC_FILE}")])?.into_result().map_err(unusable)?;
    let spec: Spec =
        serde_json::from_str(&text).map_err(|error| unusable(format!("{SPEC_FILE}: {error}")))?;
    let own =
        spec.members().into_iter().find(|(name, ..)| *name == spec.flag("name")).map(|(_, host, _)| host);
    let host = own.ok_or_else(|| unusable(format!("{SPEC_FILE} does not list the member")))?;
    (connection.folder, connection.home) = (folder.clone(), folder);
    Machine::inspect(connection, spec, host)?.map_err(unusable)
}

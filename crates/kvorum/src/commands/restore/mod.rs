//! `kvorum restore`: replaces the data of a stopped member by a backup, or only moves it aside.
//!
//! The crate `restore` stages and checks the new data, and `datadir::Replacement` exchanges it for the old. This module finds the
//! member's settings, and talks to the operator.

mod auth_report;
mod interrupt;
mod member;
mod options;
mod source;
mod unit;

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use datadir::{DataDirError, ReplaceError, Replacement};
use flags::settings::Origin;
use restore::{AuthState, LocateError, OldData, StageError, StagedRestore};
use stdx::{error_chain, shell_quote};

use self::interrupt::Interrupt;
use self::member::ConfiguredMember;
use self::options::RestoreOptions;
use crate::commands::process::{ask, print_stdout, write_ignoring_errors};

#[derive(Debug, thiserror::Error)]
enum CommandError {
    #[error("cannot read the member's settings: {0}")]
    Settings(String),
    #[error("cannot read {}, which kvorum.service uses: {}; run this command as root", .0.display(), .1)]
    Unit(PathBuf, io::Error),
    #[error(
        "no setting names a data directory: give this command the member's variables, its --config-file, or its flags"
    )]
    NoDataDir,
    #[error(
        "this command sees neither the member's name nor a member list: give it the member's variables, its --config-file, or its \
         flags, with the same --initial-cluster on every member. `docker compose run` drops the flags under `command:`. Only for \
         a cluster of one member that starts without a name, set --name to default"
    )]
    NoSettings,
    #[error(
        "force-new-cluster is set ({0}), so this member would leave the restored cluster at its first start: remove that setting \
         from the configuration of every member, and repeat the command"
    )]
    Forced(Origin),
    #[error("the configured --wal-dir {} has a log, which may belong to another data directory than the one on the command line: \
        add --wal-dir too", .0.display())]
    OtherLog(PathBuf),
    #[error(
        "the member has no --archive-dir or --snapshot-dir: name a snapshot, an archive or a bucket as SOURCE"
    )]
    NoSource,
    #[error("{} is a data directory, and not a backup: on every member, move its own data directory aside, and restore a copy of \
        this one with `kvorumctl snapshot restore --from-data-dir`. Add the member's --name, --data-dir, \
        --initial-advertise-peer-urls and --initial-cluster", .0.display())]
    DataDirAsSource(PathBuf),
    #[error("cannot copy the snapshot from standard input: {0}")]
    Input(io::Error),
    #[error(
        "standard input has no snapshot: add `< FILE`, and also -T to `docker compose run`, or -i to `docker run`"
    )]
    EmptyInput,
    #[error("cannot create a temporary directory; set TMPDIR to another place: {0}")]
    Scratch(io::Error),
    #[error("{0}; run this command as the member's user")]
    Owner(DataDirError),
    #[error("{0}")]
    Identity(io::Error),
    #[error("{0}")]
    Replace(ReplaceError),
    #[error(transparent)]
    Locate(#[from] LocateError),
    /// The cause, and the commands that are possible instead.
    #[error("{}", .0.join("\n"))]
    Stage(Vec<String>),
    #[error("not confirmed: answer yes, or add --yes")]
    NotConfirmed,
    #[error("stopped")]
    Stopped,
}

impl From<ReplaceError> for CommandError {
    fn from(error: ReplaceError) -> Self {
        Self::Replace(error)
    }
}

struct RestoreCommand {
    options: RestoreOptions,
    member: ConfiguredMember,
    interrupt: Interrupt,
}

/// Runs the subcommand with the arguments after `restore`.
pub(super) fn run(words: &[String], environment: &[(String, String)]) -> ExitCode {
    let options = match RestoreOptions::parse(words) {
        Ok(Some(options)) => options,
        Ok(None) => return print_stdout(&options::usage()),
        Err(error) => {
            warn(&format!("kvorum: {error}; `kvorum restore --help` lists the options"));
            return ExitCode::from(2);
        }
    };
    crate::runtime::failpoint::enable_from_env(environment);
    crate::runtime::rlimit::raise_open_files_limit();
    let (is_dry_run, removes_old) = (options.is_dry_run, options.removes_old);
    let remove_old = options.command_with("--remove-old");
    let done = ConfiguredMember::find(&options, environment)
        .and_then(|member| RestoreCommand { options, member, interrupt: Interrupt::listen() }.run());
    let Err(error) = done else { return ExitCode::SUCCESS };
    let text = error_chain(&error);
    warn(&format!("kvorum: {text}"));
    if ["No space left", "quota exceeded"].iter().any(|cause| text.contains(cause)) {
        if is_dry_run {
            warn("Set TMPDIR to a place that has room for the snapshot and the database.");
        } else {
            warn(&format!(
                "The disk needs room for the new data beside the old. Free some space or enlarge the disk, and repeat the command. \
                 To delete what earlier restores have moved aside, run: {remove_old}"
            ));
        }
    }
    if !removes_old && !matches!(error, CommandError::Replace(ReplaceError::Unfinished(_))) {
        warn("Nothing was restored, and no data was deleted.");
    }
    ExitCode::FAILURE
}

impl RestoreCommand {
    fn run(&self) -> Result<(), CommandError> {
        for warning in &self.member.quoted {
            warn(&format!("kvorum: {warning}"));
        }
        say(&format!("{}\n", self.member));
        let (data_dir, wal_dir) = (&self.member.data_dir, self.member.wal_dir.as_deref());
        if self.options.is_dry_run {
            return self.dry_run();
        }
        let old = datadir::member_dir(data_dir);
        let existing = [old.as_path(), data_dir].into_iter().chain(wal_dir).find(|dir| dir.exists());
        if self.options.moves_aside && existing.is_none() {
            // Directories that root creates here could lock the member's user out.
            self.report_moved_aside(&[]);
            return Ok(());
        }
        datadir::create_data_dir_as_owner(existing.unwrap_or(data_dir)).map_err(CommandError::Owner)?;
        if self.options.removes_old {
            return self.remove_old();
        }
        let was_interrupted = datadir::is_being_replaced(data_dir);
        let is_given = |flag| self.options.path_flags.iter().any(|word| word.starts_with(flag));
        if let Some(log) =
            wal_dir.filter(|log| log.join("meta").exists() && !old.exists() && !was_interrupted)
            && is_given("--data-dir=")
            && !is_given("--wal-dir=")
        {
            return Err(CommandError::OtherLog(log.to_owned()));
        }
        let replacement = Replacement::lock(data_dir, wal_dir)?;
        if was_interrupted {
            say(
                "An earlier command was killed while it exchanged the member's data. That exchange is now complete.",
            );
        }
        match &self.options.put_back {
            Some(name) => self.put_back(replacement, name),
            None if self.options.moves_aside => self.move_aside(replacement),
            None => self.restore(replacement),
        }
    }

    fn dry_run(&self) -> Result<(), CommandError> {
        // Only for its owner, because it gets the decrypted data.
        let scratch = tempfile::Builder::new()
            .prefix("kvorum-dry-run-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir();
        let scratch = scratch.map_err(CommandError::Scratch)?;
        let is_running =
            matches!(datadir::open_read_only(&self.member.data_dir), Err(DataDirError::InUse { .. }));
        let old = self.read_old_data((!is_running).then(|| scratch.path()));
        let staged = self.stage(&old, (scratch.path(), None))?;
        say(&format!("dry run: {} would be {}", self.member.spec.name, describe(&staged)));
        self.report_auth(&staged);
        Ok(())
    }

    fn restore(&self, mut replacement: Replacement) -> Result<(), CommandError> {
        let name = &self.member.spec.name;
        let mut prepare = || {
            let (data_dir, wal_dir) = replacement.create_staging()?;
            let old = self.read_old_data(Some(&data_dir));
            let staged = self.stage(&old, (&data_dir, wal_dir.as_deref()))?;
            self.confirm(format!(
                "Move the data of {name} aside, and use this backup? The cluster will lack all later writes."
            ))?;
            Ok((staged, old))
        };
        let (staged, old) = match prepare() {
            Ok(prepared) => prepared,
            Err(error) => {
                match replacement.discard(matches!(error, CommandError::NotConfirmed)) {
                    Ok(true) => say(&format!(
                        "This member has no data, and waits until a restore succeeds. Only to start it without the backup, run: {}",
                        self.options.command_with("--remove-old")
                    )),
                    Ok(false) => {}
                    Err(left) => warn(&format!("kvorum: {left}")),
                }
                return Err(error);
            }
        };
        let kept = replacement.install()?;
        say(&format!("restored {name} as {}", describe(&staged)));
        say(
            "Start the members when each has printed this cluster and revision. Then run `kvorumctl endpoint hashkv --compare`.",
        );
        if old.last_served.is_none() && rustix::process::geteuid().is_root() {
            say(
                "The new files belong to root. If the member runs as another user, give it both directories with `chown -R`.",
            );
        }
        staged.plan.bump.describe().iter().for_each(|line| say(line));
        if staged.report.alarms > 0 {
            say(
                "The backup has active alarms. Run `kvorumctl alarm disarm` when all members run, as the user root if there are users.",
            );
        }
        self.report_auth(&staged);
        // After a repeated restore, the data to go back to is that before the first one.
        self.report_old_data(&kept, old.last_served.filter(|dir| *dir != self.member.data_dir).as_ref());
        Ok(())
    }

    fn read_old_data(&self, scratch: Option<&Path>) -> OldData {
        OldData::read(&self.member.data_dir, self.member.wal_dir.as_deref(), scratch)
    }

    fn stage(&self, old: &OldData, dirs: (&Path, Option<&Path>)) -> Result<StagedRestore, CommandError> {
        let (spec, input_copy) = (&self.member.spec, dirs.0.join(source::INPUT_COPY));
        let name_input = |text: String| text.replace(&*input_copy.to_string_lossy(), "standard input");
        self.member.check_settings(old)?;
        spec.check(old).map_err(|error| CommandError::Stage(vec![error.to_string()]))?;
        let mut source = source::find(&self.options, &self.member, dirs.0, &self.interrupt)?;
        let staged =
            self.interrupt.with_progress_bar(|progress| spec.stage(&mut source, old, dirs, progress))?;
        // It exists only for a pipe.
        drop(fs::remove_file(&input_copy));
        let staged = staged.map_err(|error| {
            let mut lines = vec![name_input(error_chain(&error))];
            if let StageError::Recovery(error) = &error {
                let commands = source.alternatives(error, "kvorum restore", &self.options.repeated);
                lines.extend(commands.iter().map(|line| line.replace(&shell_quote(&input_copy), "-")));
            }
            CommandError::Stage(lines)
        })?;
        let backup = staged.report;
        say(&name_input(format!("The backup has {}", backup.summary(source.snapshot()))));
        if let Some(warning) = backup.snapshot_warning() {
            warn(warning);
        }
        let ConfiguredMember { v2_bridge_prefix, root_password, .. } = &self.member;
        for note in backup.v2_notes(spec.bump, v2_bridge_prefix.as_deref(), root_password.is_some()) {
            say(&note);
        }
        for what in &staged.unchecked {
            say(&format!("Could not check {what}."));
        }
        if !staged.unchecked.is_empty() {
            say("So make sure that the member list is complete.");
        }
        Ok(staged)
    }

    fn move_aside(&self, replacement: Replacement) -> Result<(), CommandError> {
        let name = &self.member.spec.name;
        let kept = replacement.move_aside(|has_data| {
            self.confirm(if has_data {
                format!("Move the data of {name} aside, and leave the member without data?")
            } else {
                format!("Give up the unfinished restore of {name}, and leave the member without data?")
            })
        })?;
        self.report_moved_aside(&kept);
        Ok(())
    }

    fn report_moved_aside(&self, kept: &[PathBuf]) {
        let name = &self.member.spec.name;
        if kept.is_empty() {
            say(&format!("{name} has no data, so nothing was moved."));
        } else {
            say(&format!("moved the data of {name} aside"));
            say(
                "To let it join, run `kvorumctl member add`, and start it with --initial-cluster-state=existing.",
            );
            self.report_old_data(kept, None);
        }
    }

    fn put_back(&self, replacement: Replacement, name: &str) -> Result<(), CommandError> {
        let kept = if let Some(kept) = replacement.completed_put_back(name) {
            kept
        } else {
            self.confirm(format!("Move the current data aside, and go back to {name}? The cluster will lack all writes since the restore."))?;
            replacement.put_back(name)?
        };
        say(&format!("put back the data of {} from {name}", self.member.spec.name));
        say(
            "Do the same on every restored member. If the restored cluster has served, restart its clients, because revisions go back.",
        );
        self.report_old_data(&kept, None);
        Ok(())
    }

    fn remove_old(&self) -> Result<(), CommandError> {
        let mut had_old_data = false;
        datadir::remove_replaced(&self.member.data_dir, self.member.wal_dir.as_deref(), |dirs| {
            had_old_data = !dirs.is_empty();
            for dir in dirs {
                say(&format!("old data: {}", dir.display()));
            }
            if dirs.is_empty() {
                Ok(())
            } else {
                self.confirm("Delete these directories for good?".to_owned())
            }
        })?;
        say(if had_old_data { "The old data is deleted." } else { "No old data is left from restores." });
        Ok(())
    }

    fn report_auth(&self, staged: &StagedRestore) {
        if staged.report.auth == AuthState::On {
            // `kvorumctl cluster` looks for exactly this line.
            say("The backup has authentication.");
        }
        if let Some(warning) = staged.report.auth.warning().filter(|_| self.member.root_password.is_none()) {
            say(warning);
        }
        for line in auth_report::lines(&staged.auth, self.member.root_password.as_ref()) {
            say(&line);
        }
    }

    fn report_old_data(&self, kept: &[PathBuf], earlier: Option<&PathBuf>) {
        for dir in kept {
            say(&format!("The old data is kept in {}", dir.display()));
        }
        if let Some(name) =
            earlier.or(kept.first()).filter(|dir| dir.join("member").exists()).and_then(|dir| dir.file_name())
        {
            let command = self.options.command_with(&format!("--put-back={}", name.display()));
            say(&format!("  To go back, stop the member, and run: {command}"));
        }
        if let Some(log) =
            kept.first().filter(|dir| !dir.join("member").exists()).and_then(|dir| dir.parent())
        {
            say(&format!(
                "  That is only a log. If its data directory returns, it needs these files back in {}",
                log.display()
            ));
        }
        if !kept.is_empty() {
            say(&format!(
                "  To delete it when the cluster works, run: {}",
                self.options.command_with("--remove-old")
            ));
        }
    }

    fn confirm(&self, question: String) -> Result<(), CommandError> {
        if self.options.is_confirmed || self.interrupt.wait_for(move || ask(&question))? {
            self.interrupt.check()
        } else {
            Err(CommandError::NotConfirmed)
        }
    }
}

fn describe(StagedRestore { plan, report, .. }: &StagedRestore) -> String {
    format!("member {} of the new cluster {}, revision {}", plan.member, plan.cluster, report.revision)
}

fn say(line: &str) {
    write_ignoring_errors(&mut io::stdout(), &format!("{line}\n"));
}

fn warn(line: &str) {
    write_ignoring_errors(&mut io::stderr(), &format!("{line}\n"));
}

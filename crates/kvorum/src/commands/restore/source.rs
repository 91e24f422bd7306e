//! Which files SOURCE stands for, given the member's backup settings.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use backup_store::Access;
use restore::BackupSource;
use wal_archive::Target;

use super::interrupt::Interrupt;
use super::member::{ConfiguredMember, is_same_place};
use super::options::{RestoreOptions, is_standard_input};
use super::{CommandError, warn};

/// The copy of a snapshot that comes through a pipe, because a restore reads its snapshot several times.
pub(super) const INPUT_COPY: &str = "standard-input";

/// Finds the files. A pipe is first copied into `staging`.
pub(super) fn find(
    options: &RestoreOptions,
    member: &ConfiguredMember,
    staging: &Path,
    interrupt: &Interrupt,
) -> Result<BackupSource, CommandError> {
    let (mut name, archive) = choose(options, member)?;
    let is_pipe = |path: &mut PathBuf| {
        is_standard_input(path) || path.metadata().is_ok_and(|about| !about.is_file() && !about.is_dir())
    };
    if let Some(pipe) = name.take_if(is_pipe) {
        let copy = name.insert(staging.join(INPUT_COPY)).clone();
        if interrupt.wait_for(move || copy_pipe(&pipe, &copy))?.map_err(CommandError::Input)? == 0 {
            return Err(CommandError::EmptyInput);
        }
    }
    let (access, identities, target) =
        (Access::from_environment(&member.environment), options.identities.clone(), options.target);
    interrupt.wait_for(move || {
        let access = identities.iter().try_fold(access, |access, path| {
            access.with_identity_file(if is_standard_input(path) { Path::new("/dev/stdin") } else { path })
        });
        let access = access.map_err(CommandError::Identity)?;
        Ok(BackupSource::find(name, archive.as_deref(), target.unwrap_or(Target::End), access, warn)?)
    })?
}

/// The snapshot or the place of the snapshots, and the archive.
fn choose(
    options: &RestoreOptions,
    member: &ConfiguredMember,
) -> Result<(Option<PathBuf>, Option<PathBuf>), CommandError> {
    let is_own = |path: &PathBuf| member.spec.backup_locations.iter().any(|own| is_same_place(own, path));
    let archive = options.archive.clone().or_else(|| member.archive_dir.clone());
    Ok(match options.source.clone() {
        Some(source) if source.join("member").is_dir() && !is_own(&source) => {
            return Err(CommandError::DataDirAsSource(source));
        }
        None if options.archive.as_ref().is_some_and(|archive| !is_own(archive))
            && member.archive_dir.is_some() =>
        {
            (None, archive)
        }
        Some(source) if options.archive.is_some() => (Some(source), archive),
        Some(source) if !is_own(&source) && source.is_dir() => (None, Some(source)),
        // A single snapshot is continued only if a target asks for that.
        Some(source) if !is_own(&source) => {
            let continues = options.target.is_some() && !backup_store::is_url(&source);
            (Some(source), archive.filter(|_| continues))
        }
        _ => match (member.snapshot_dir.clone(), archive) {
            (None, None) => return Err(CommandError::NoSource),
            (Some(snapshots), Some(archive)) if snapshots != archive => (Some(snapshots), Some(archive)),
            (snapshots, archive) => (None, archive.or(snapshots)),
        },
    })
}

fn copy_pipe(pipe: &Path, copy: &Path) -> io::Result<u64> {
    let file = File::create(copy)?;
    let mut copy = stdx::Appender(&file);
    if !is_standard_input(pipe) {
        io::copy(&mut File::open(pipe)?, &mut copy)
    } else if io::IsTerminal::is_terminal(&io::stdin()) {
        Ok(0)
    } else {
        io::copy(&mut io::stdin(), &mut copy)
    }
}

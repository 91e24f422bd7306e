//! Copies and compares directories.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;

/// Copies a directory with its links and modes.
pub fn copy_dir(source: &Path, target: &Path) -> anyhow::Result<()> {
    ensure!(Command::new("cp").arg("-a").args([source, target]).status()?.success(), "cp failed");
    Ok(())
}

/// Runs `action`, and fails if it changes anything below `dir` but a member's `lock`, which has a process id.
pub fn ensure_unchanged<T>(dir: &Path, action: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let parent = tempfile::tempdir()?;
    let before = parent.path().join("before");
    copy_dir(dir, &before)?;
    let result = action()?;
    let diff = Command::new("diff")
        .args(["--recursive", "--brief", "--exclude=lock"])
        .args([&before, dir])
        .output()?;
    ensure!(diff.status.success(), "files have changed: {}", String::from_utf8_lossy(&diff.stdout));
    Ok(result)
}

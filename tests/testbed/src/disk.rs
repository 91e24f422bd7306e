//! A small tmpfs that can be filled, to test full disks. Mounting needs root, so the name of a test that uses it
//! ends in `_needs_root`.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

/// A mounted file system.
pub struct TmpfsDisk {
    dir: PathBuf,
}

impl TmpfsDisk {
    /// Mounts a file system of this size.
    pub fn mount(dir: &Path, bytes: u64) -> anyhow::Result<Self> {
        Self::run_mount(
            Command::new("mount").args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"]),
            dir,
        )
    }

    /// Mounts another kind of file system, from a file beside `dir`.
    pub fn mount_image(dir: &Path, kind: &str, bytes: u64) -> anyhow::Result<Self> {
        let image = dir.with_extension("image");
        fs::File::create(&image)?.set_len(bytes)?;
        let made = Command::new(format!("mkfs.{kind}")).arg(&image).output().context("run mkfs")?;
        ensure!(made.status.success(), "{made:?}");
        Self::run_mount(Command::new("mount").args(["-o", "loop"]).arg(image), dir)
    }

    fn run_mount(mount: &mut Command, dir: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(dir)?;
        mount.arg(dir);
        let output = mount.output().context("run mount")?;
        ensure!(output.status.success(), "mounting needs root: {}", String::from_utf8_lossy(&output.stderr));
        Ok(Self { dir: dir.to_owned() })
    }

    /// The directory where it is mounted.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Changes the size of a tmpfs.
    pub fn resize(&self, bytes: u64) -> anyhow::Result<()> {
        let output =
            Command::new("mount").args(["-o", &format!("remount,size={bytes}")]).arg(&self.dir).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    }

    /// Fills the disk completely.
    pub fn fill(&self) -> anyhow::Result<()> {
        let mut ballast = fs::File::create(self.filler_path())?;
        for chunk in [1 << 20, 4096, 1] {
            let bytes = vec![1; chunk];
            while ballast.write_all(&bytes).is_ok() {}
            // Some file systems find more space when they have written the data.
            drop(rustix::fs::syncfs(&ballast).map_err(std::io::Error::from));
        }
        Ok(())
    }

    /// Fills the disk at once, except for this many bytes.
    pub fn fill_except(&self, bytes: u64) -> anyhow::Result<()> {
        let (ballast, space) = (fs::File::create(self.filler_path())?, rustix::fs::statvfs(&self.dir)?);
        let size = (space.f_bavail * space.f_frsize).checked_sub(bytes).context("the disk is too full")?;
        Ok(rustix::fs::fallocate(ballast, rustix::fs::FallocateFlags::empty(), 0, size)?)
    }

    /// Frees the space again.
    pub fn remove_filler(&self) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.filler_path())?)
    }

    fn filler_path(&self) -> PathBuf {
        self.dir.join("ballast")
    }
}

impl Drop for TmpfsDisk {
    fn drop(&mut self) {
        let mut umount = Command::new("umount");
        // If the test failed, the process may still use it: a lazy unmount removes it when the process exits.
        if !umount.arg("-l").arg(&self.dir).status().is_ok_and(|status| status.success()) {
            eprintln!("{} could not be unmounted", self.dir.display());
        }
    }
}

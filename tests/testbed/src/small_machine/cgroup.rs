//! Creates and removes the directory of a cgroup.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

const MOUNT_POINT: &str = "/sys/fs/cgroup";

/// A cgroup for one controller. With v2, all controllers of one name share a directory, as a process has only one cgroup.
#[derive(Debug)]
pub(super) struct Cgroup {
    dir: PathBuf,
    pub(super) is_v1: bool,
}

impl Cgroup {
    /// With v1, it is a child of this process's cgroup. With v2, it is a child of the root, because no other cgroup that has
    /// processes can give controllers to its children.
    pub(super) fn create(v1_controller: &str, name: &str) -> anyhow::Result<Self> {
        let own_cgroups = fs::read_to_string("/proc/self/cgroup").context("cannot read /proc/self/cgroup")?;
        let v1_parent = own_cgroups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_wanted = controllers.split(',').any(|controller| controller == v1_controller);
            is_wanted.then(|| format!("{MOUNT_POINT}/{v1_controller}{path}"))
        });
        let parent = Path::new(v1_parent.as_deref().unwrap_or(MOUNT_POINT));
        ensure!(
            parent.join("cgroup.procs").exists(),
            "the cgroup controller {v1_controller} is missing: {} is not a cgroup",
            parent.display()
        );
        let dir = parent.join(name);
        fs::create_dir_all(&dir).with_context(|| {
            format!("cannot create {}: this needs root, and a writable {MOUNT_POINT}", dir.display())
        })?;
        Ok(Self { dir, is_v1: v1_parent.is_some() })
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub(super) fn write(&self, name: &str, value: &str) -> anyhow::Result<()> {
        let path = self.file(name);
        ensure!(
            path.exists(),
            "{} is missing: the kernel needs its controller, and with cgroup v2, so does {MOUNT_POINT}/cgroup.subtree_control",
            path.display()
        );
        fs::write(&path, value).with_context(|| format!("cannot write {value} to {}", path.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.dir)
            && error.kind() != ErrorKind::NotFound
        {
            eprintln!("{} could not be removed: {error}", self.dir.display());
        }
    }
}

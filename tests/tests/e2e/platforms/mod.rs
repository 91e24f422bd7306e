//! What real machines do to a member: deleted directories, commands of root, other file systems, and preloaded libraries.

mod compose_variables;
mod deleted_directory;
mod ownership;
mod rolling_restart;
mod xfs;

use std::fs;
use std::process::Command;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::metrics::metric_sum;
use ::tests::{Cluster, ServerBinary};
use anyhow::{Context as _, ensure};
use testbed::disk::TmpfsDisk;

const TIMEOUT: Duration = Duration::from_mins(1);

fn config(size: usize) -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, size))
}

/// Preloads a library with this C source into the first member.
fn preload(cluster: &mut Cluster, source: &str) -> anyhow::Result<()> {
    let (file, library) = (cluster.dir().join("preload.c"), cluster.dir().join("preload.so"));
    fs::write(&file, source)?;
    ensure!(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &file]).status()?.success());
    cluster.member_mut(0).setup.environment.push(("LD_PRELOAD".to_owned(), library.display().to_string()));
    Ok(())
}

#[test]
fn member_has_no_huge_pages_and_accepts_writes_after_the_line_for_testcontainers() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(1)?)?;
    cluster.spawn_member(0)?;
    let member = cluster.member(0);
    member.wait_log_line(&[r#""msg":"grpc service status changed""#, r#""status":"SERVING""#])?;
    member.client()?.put("key", "value")?;
    let status = fs::read_to_string(format!("/proc/{}/status", member.pid().context("it runs")?))?;
    ensure!(status.contains("THP_enabled:\t0"), "{status}");
    cluster.mark_passed()
}

/// faketime does this, and so does glibc 2.44.
#[test]
fn member_starts_after_a_library_has_freed_a_null_pointer_needs_cc() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(1)?)?;
    let source = "#include <stdlib.h>\n__attribute__((constructor)) static void early(void) { void *volatile null = 0; free(null); }";
    preload(&mut cluster, source)?;
    cluster.start_all()?;
    cluster.mark_passed()
}

#[test]
fn threads_follow_the_memory_limit_and_not_the_cores_needs_cc() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(1)?.with_flags(&["--memory-limit=128MiB"]))?;
    let source = "#include <string.h>\nint sched_getaffinity(int p, size_t n, void *set) { memset(set, 0, n); memset(set, 255, 8); return 0; }";
    preload(&mut cluster, source)?;
    cluster.start_all()?;
    let member = cluster.member(0);
    assert_eq!(metric_sum(member.address(), "kvorum_queue_capacity", "scans")? as u32, 4);
    let threads = fs::read_dir(format!("/proc/{}/task", member.pid().context("it runs")?))?.flatten();
    let names: String =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok()).collect();
    ensure!(names.contains("worker-0") && !names.contains("worker-2"), "{names}");
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=storage: needs root, a loop device and btrfs"]
fn deletes_succeed_on_a_full_btrfs_needs_root() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(1)?.on_disk())?;
    let disk = TmpfsDisk::mount_image(&cluster.member(0).dir().join("disk"), "btrfs", 320 << 20)?;
    cluster.member_mut(0).setup.flags.push("--data-dir=disk/data".to_owned());
    cluster.start_all()?;
    let client = cluster.member(0).client()?;
    (0..60).try_for_each(|number| client.put(&format!("k/{number}"), "value").map(drop))?;
    disk.fill()?;
    cluster.member(0).wait_log_text(&["the disk is full"])?;
    (0..60).try_for_each(|number| client.delete(&format!("k/{number}")).map(drop))?;
    cluster.member_mut(0).kill()?;
    disk.remove_filler()?;
    cluster.restart(0)?;
    assert_eq!(cluster.member(0).client()?.get_prefix("k/")?.count, 0);
    drop(disk);
    cluster.mark_passed()
}

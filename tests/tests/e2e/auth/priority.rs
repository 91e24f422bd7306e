//! The priority of the threads that hash passwords.

use std::fs;

use ::tests::{ServerBinary, StandaloneServer, etcdctl};
use anyhow::{Context as _, ensure};
use rustix::process::{Pid, getpriority_process, setpriority_process};

#[test]
fn password_threads_stay_three_steps_behind_the_process() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let id = server.pid().context("it has exited")?;
    let process = Pid::from_raw(id.try_into()?);
    // Only root could lower it.
    setpriority_process(process, getpriority_process(process)? + 5)?;
    etcdctl::kvorumctl(&[
        "--endpoints",
        &server.url(),
        "--command-timeout=60s",
        "user",
        "add",
        "alice:secret",
    ])?;

    let mut threads = fs::read_dir(format!("/proc/{id}/task"))?.flatten();
    let thread =
        threads.find(|thread| fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"passwords\n"));
    let thread = Pid::from_raw(thread.context("no such thread")?.file_name().to_string_lossy().parse()?);
    let (found, expected) = (getpriority_process(thread)?, (getpriority_process(process)? + 3).min(19));
    ensure!(found == expected, "its niceness is {found} instead of {expected}");
    Ok(())
}

//! Signals all processes below this one.
//!
//! A process group would not do: the command would lose the terminal, and its children can leave the group. Instead this
//! process adopts their orphans, so that whatever the command starts stays below it.

use std::collections::HashMap;
use std::fs;
use std::io;

use rustix::process::{Pid, Signal, getpid, kill_process, set_child_subreaper};

/// Makes this process the parent of every orphan below it.
pub(super) fn adopt_orphans() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// The running processes below this one, except `spared` and those below them. Parents come first, so that a shell which
/// gets a signal does not go on to its next command.
pub(super) fn descendants(spared: &[Pid]) -> Vec<Pid> {
    let own = getpid();
    // The numbers in the /proc of another PID namespace would name other processes here.
    if !fs::read_link("/proc/self")
        .is_ok_and(|link| link.as_os_str() == own.as_raw_pid().to_string().as_str())
    {
        return Vec::new();
    }
    let mut children: HashMap<Pid, Vec<Pid>> = HashMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = entry.file_name().to_str().and_then(parse_pid).filter(|pid| !spared.contains(pid));
        let Some(pid) = pid else { continue };
        if let Some(parent) = fs::read(entry.path().join("stat")).ok().as_deref().and_then(parent_if_running)
        {
            children.entry(parent).or_default().push(pid);
        }
    }
    let mut found = children.remove(&own).unwrap_or_default();
    let mut next = 0;
    while let Some(pid) = found.get(next) {
        found.extend(children.remove(pid).unwrap_or_default());
        next += 1;
    }
    found
}

/// Ignores a process that has just ended, or that this user may not signal.
pub(super) fn signal_all(processes: &[Pid], signal: Signal) {
    for pid in processes {
        let _refused = kill_process(*pid, signal);
    }
}

fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok().filter(|number| *number > 0)?)
}

/// Parses `PID (NAME) STATE PARENT …`, where the name can be any bytes.
fn parent_if_running(stat: &[u8]) -> Option<Pid> {
    let after_name = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    // A process whose first thread has ended looks like a zombie, but has further threads.
    let (state, parent, threads) = (*fields.first()?, *fields.get(1)?, *fields.get(17)?);
    parse_pid(parent).filter(|_| state != "Z" || !matches!(threads, "0" | "1"))
}

//! `snapshot save` from a member that fails meanwhile.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl_path;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::ensure;

const TIMEOUT: Duration = Duration::from_mins(1);

#[test]
fn save_fails_if_the_member_dies_before_the_first_byte() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let member = cluster.member_mut(0);
    member.terminate()?;
    member.setup.environment = vec![("KVORUM_FAILPOINT".to_owned(), "before-snapshot-measured:1".to_owned())];
    member.start()?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("backup.db");
    fs::write(&file, "the earlier backup")?;

    let mut save = Command::new(kvorumctl_path()?);
    save.env_clear().args(["--endpoints", &member.setup.client_url(), "snapshot", "save"]).arg(&file);
    let mut save = save.stderr(Stdio::piped()).spawn()?;
    if until(TIMEOUT, || save.try_wait().ok().flatten()).is_none() {
        save.kill()?;
    }
    let output = save.wait_with_output()?;
    ensure!(member.wait_exit()?.code().is_none(), "the failpoint is not reached:\n{}", member.log_tail());
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(5) && errors.contains("nothing was saved"), "{output:?}");
    ensure!(fs::read(&file)? == b"the earlier backup" && fs::read_dir(dir.path())?.count() == 1);
    cluster.mark_passed()
}

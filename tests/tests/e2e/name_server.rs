//! A fake DNS server for programs. It uses port 53 of a loopback address, and each program gets its own
//! `/etc/resolv.conf` in a mount namespace. Both need root.

#[path = "../../../crates/client/src/fake_dns.rs"]
mod fake_dns;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use tempfile::NamedTempFile;

pub(crate) struct NameServer {
    resolv_conf: NamedTempFile,
}

impl NameServer {
    /// See [`fake_dns::start`] for the format of `zone`.
    pub(crate) fn start(zone: &str) -> anyhow::Result<Self> {
        // An address that parallel tests do not use.
        let [.., high, low] = std::process::id().to_be_bytes();
        let address = format!("127.53.{high}.{low}");
        fake_dns::start((address.as_str(), 53), zone).context("this test needs root, for port 53")?;
        let server = Self { resolv_conf: NamedTempFile::new()? };
        fs::write(&server.resolv_conf, format!("nameserver {address}\noptions timeout:10 attempts:6\n"))?;
        let mounted = server.command_using_server(Path::new("true")).output().context("run unshare")?;
        ensure!(mounted.status.success(), "this test needs root, for a mount namespace: {mounted:?}");
        Ok(server)
    }

    /// A command whose program uses this server.
    pub(crate) fn command_using_server(&self, program: &Path) -> Command {
        let mut command = Command::new("unshare");
        let script = "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
        command.args(["--mount", "sh", "-c", script]).arg(self.resolv_conf.path()).arg(program);
        command
    }
}

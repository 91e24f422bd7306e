//! kvorumctl and both versions of etcdctl find a member through DNS SRV records.

use std::process::Stdio;

use ::tests::EtcdRelease;
use ::tests::etcdctl::kvorumctl_path;
use anyhow::{Context, ensure};

use crate::kvorumctl::{TestMember, stderr_text, stdout_text};
use crate::name_server::NameServer;

#[test]
#[ignore = "make test-interop: needs etcd and root"]
fn discovery_srv_finds_the_member_needs_root() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let port: u16 = member.url().rsplit(':').next().context("a port")?.parse()?;
    let dns = NameServer::start(&format!(
        "_etcd-client._tcp.srv.test SRV 0 {port} member.srv.test
        _etcd-client-old._tcp.srv.test SRV 0 {port} member.srv.test
        member.srv.test A 127.0.0.1"
    ))?;
    member.client()?.put("found", "by srv")?;
    for tool in
        [kvorumctl_path()?, EtcdRelease::V3_4.program("etcdctl")?, EtcdRelease::V3_5.program("etcdctl")?]
    {
        let name = tool.display();
        let run = |args: &[&str]| {
            dns.command_using_server(&tool).args(args).env("ETCDCTL_API", "3").stdin(Stdio::null()).output()
        };
        for flags in [&["--discovery-srv", "srv.test"][..], &["-d", "srv.test", "--discovery-srv-name=old"]] {
            let found =
                run(&[&["--command-timeout=60s", "get", "found", "--print-value-only"], flags].concat())?;
            ensure!(
                found.status.success() && stdout_text(&found) == "by srv\n",
                "{name} {flags:?}: {found:?}"
            );
        }
        let missing = run(&["-d", "missing.test", "get", "found"])?;
        ensure!(!missing.status.success() && missing.stdout.is_empty(), "{name}: {missing:?}");
        ensure!(stderr_text(&missing).contains("_etcd-client"), "{missing:?}");
    }
    member.mark_passed()
}

//! The output of kvorumctl under the names `etcdctl` and `etcdutl`.

use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use ::tests::etcdctl::kvorumctl_path;
use ::tests::{Client, ServerBinary, StandaloneServer};
use anyhow::{Context, ensure};
use serde_json::Value;
use tempfile::TempDir;

/// A member, and a directory in which kvorumctl has all its names.
struct CliFixture {
    node: StandaloneServer,
    dir: TempDir,
}

impl CliFixture {
    fn start() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        for name in ["kvorumctl", "etcdctl", "etcdutl"] {
            symlink(kvorumctl_path()?, dir.path().join(name))?;
        }
        Ok(Self { node: StandaloneServer::start(&ServerBinary::kvorum()?, &["--enable-v2=true"])?, dir })
    }

    /// Returns stdout and stderr.
    fn run_program(&self, program: &str, arguments: &[&str]) -> anyhow::Result<(String, String)> {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", format!("{}:/usr/bin:/bin", self.dir.path().display()));
        command.env("ETCDCTL_ENDPOINTS", self.node.url()).current_dir(self.dir.path()).stdin(Stdio::null());
        let output = command.args(arguments).output().with_context(|| format!("run {program}"))?;
        Ok((String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?))
    }

    fn run_shell_line(&self, line: &str) -> anyhow::Result<(String, String)> {
        self.run_program("sh", &["-c", line])
    }

    /// What a narrow terminal shows.
    fn run_on_terminal(&self, line: &str) -> anyhow::Result<String> {
        Ok(self
            .run_program(
                "script",
                &["--quiet", "--command", &format!("TERM=xterm COLUMNS=40 {line}"), "/dev/null"],
            )?
            .0)
    }
}

#[test]
#[ignore = "make test-interop: needs script"]
fn etcdctl_output_on_a_terminal_has_no_colors() -> anyhow::Result<()> {
    let tools = CliFixture::start()?;
    let colored = tools.run_on_terminal("kvorumctl get a --rev=99")?;
    ensure!(colored.contains('\x1b'), "this is no terminal: {colored:?}");
    for (line, start) in [
        ("ETCDCTL_API=2 etcdctl get absent", "Error:  100: Key not found"),
        ("etcdctl endpoint status -w table", "+---"),
        ("etcdctl snapshot save file", "{"),
        ("etcdutl snapshot status absent", "Error: "),
    ] {
        let shown = tools.run_on_terminal(line)?;
        ensure!(shown.starts_with(start) && !shown.contains('\x1b'), "{line}: {shown:?}");
    }
    Ok(())
}

#[test]
fn etcdctl_error_is_the_last_stderr_line() -> anyhow::Result<()> {
    let (_, stderr) = CliFixture::start()?.run_shell_line("etcdctl get a --rev=99")?;
    ensure!(
        stderr.ends_with("\nError: etcdserver: mvcc: required revision is a future revision\n"),
        "{stderr}"
    );
    Ok(())
}

#[test]
fn snapshot_commands_print_log_lines_and_storage_version() -> anyhow::Result<()> {
    let tools = CliFixture::start()?;
    let (stdout, stderr) = tools.run_shell_line("etcdctl snapshot save file")?;
    ensure!(stdout == "Snapshot saved at file\nServer version 3.6.0\n", "{stdout}");
    let lines: Vec<Value> = stderr.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let messages: Vec<&str> = lines.iter().filter_map(|line| line["msg"].as_str()).collect();
    ensure!(
        messages == ["created temporary db file", "fetching snapshot", "fetched snapshot", "saved"],
        "{stderr}"
    );
    let quiet = tools.run_shell_line("kvorumctl snapshot save file")?;
    ensure!(quiet == ("Snapshot saved at file\n".to_owned(), String::new()), "{quiet:?}");
    for (form, part) in [
        ("simple", ", 3.6.0\n"),
        ("json", ",\"version\":\"3.6.0\"}\n"),
        ("fields", "\n\"Version\" : 3.6.0\n"),
        ("table", " | VERSION |\n"),
    ] {
        let (stdout, _) = tools.run_shell_line(&format!("etcdutl snapshot status file -w {form}"))?;
        ensure!(stdout.contains(part), "{form}: {stdout}");
    }
    let (_, stderr) = tools.run_shell_line("etcdutl snapshot restore file --data-dir new")?;
    let messages: Vec<&str> = stderr.lines().filter_map(|line| line.split('\t').nth(3)).collect();
    ensure!(messages == ["restoring snapshot", "restored snapshot"], "{stderr}");
    Ok(())
}

#[test]
fn status_fields_have_the_raft_term_only_in_the_header() -> anyhow::Result<()> {
    let (stdout, _) = CliFixture::start()?.run_shell_line("etcdctl endpoint status -w fields")?;
    let (header, status) = stdout.split_once("\"Version\" : ").unwrap_or_default();
    ensure!(header.contains("\"RaftTerm\" : ") && !status.contains("\"RaftTerm\""), "{stdout}");
    Ok(())
}

#[test]
fn kvorumctl_prints_the_fields_added_by_etcdctl_3_7() -> anyhow::Result<()> {
    let tools = CliFixture::start()?;
    let client = Client::new(tools.node.address())?;
    let (member, lease) = (client.member_id()?, client.grant_lease(600)?);
    client.put_with_lease("a", lease)?;
    let add = format!("member add new --learner --peer-urls=http://127.0.0.1:{}", ::tests::free_port()?);
    for (line, part) in [
        ("defrag", "]. took "),
        ("endpoint status -w fields", "\n\"StorageVersion\" : \"3.7.0\"\n\"DBSize\" : "),
        ("endpoint status -w fields", "\n\"DowngradeEnabled\" : false\n"),
        ("endpoint hashkv -w fields", "\n\"HashRevision\" : 2\n"),
        ("get a -w fields --hex", &format!("\n\"MemberID\" : {member:x}\n")),
        ("get a -w fields --hex", &format!("\n\"Lease\" : {lease:016x}\n")),
        ("get a --min-mod-rev=3 --max-mod-rev=2 2>&1", "Error: getMinModRev(=3) > getMaxModRev(=2)\n"),
        (&add, " added as learner to cluster "),
    ] {
        let output = tools.run_shell_line(&format!("etcdctl {line}"))?;
        ensure!(output.0.contains(part), "{line}: {output:?}");
    }
    Ok(())
}

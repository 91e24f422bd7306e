//! Tests of the program as a process: exit status, output, and how it handles its data directory, ports and signals.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) fn kvorum_command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvorum"));
    command.env_clear().stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs the program to its end, for starts that fail.
fn run_to_exit(flags: &[&str]) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } =
        kvorum_command().args(flags).output().expect("the program starts");
    (status.code(), String::from_utf8_lossy(&stdout).into(), String::from_utf8_lossy(&stderr).into())
}

/// A loopback address that no other test uses: the IP address is made from the id of this process, and the port is below
/// those that the kernel hands out.
fn free_address() -> SocketAddr {
    static PORT: AtomicU16 = AtomicU16::new(9000);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    (Ipv4Addr::new(127, 64 + high, middle, low), PORT.fetch_add(1, Ordering::Relaxed)).into()
}

/// The flags of a member with its own data and ports.
fn member_flags(folder: &Path, client: SocketAddr, peer: SocketAddr) -> Vec<String> {
    vec![
        format!("--data-dir={}", folder.display()),
        format!("--listen-client-urls=http://{client}"),
        format!("--advertise-client-urls=http://{client}"),
        format!("--listen-peer-urls=http://{peer}"),
        format!("--initial-advertise-peer-urls=http://{peer}"),
    ]
}

/// A process that is killed when the test ends, also if it fails.
struct ChildProcess {
    child: Child,
    log: BufReader<ChildStderr>,
}

impl ChildProcess {
    fn start(command: &mut Command) -> Self {
        let mut child = command.spawn().expect("the program starts");
        let log = BufReader::new(child.stderr.take().expect("stderr is piped"));
        Self { child, log }
    }

    /// Reads the log up to a line that contains `words`.
    fn wait_for_log(&mut self, words: &str) {
        let mut before = String::new();
        loop {
            let mut line = String::new();
            let length = self.log.read_line(&mut line).expect("the log is text");
            assert!(length > 0, "it ended without saying {words:?}:\n{before}");
            if line.contains(words) {
                return;
            }
            before.push_str(&line);
        }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn http_get(address: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("the server listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a valid timeout");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("the server reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("a text response");
    answer
}

#[test]
fn help_and_version_print_to_stdout() {
    let (code, stdout, stderr) = run_to_exit(&["--version"]);
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    let lines: Vec<&str> = stdout.lines().collect();
    assert_eq!((lines.len(), lines[0]), (5, "etcd Version: 3.7.1"));
    assert_eq!(lines[1], concat!("Kvorum Version: ", env!("CARGO_PKG_VERSION")));
    assert_eq!(lines[4], format!("Level: {}", types::LEVEL));

    let (code, stdout, stderr) = run_to_exit(&["-h"]);
    assert_eq!(code, Some(0));
    assert!(stderr.starts_with("Usage:\n") && stdout.contains("\nCommon:\n  --name 'default'\n"));
}

#[test]
fn help_of_subcommands_exits_with_0() {
    for line in ["config", "health", "verify", "rehearse --user=root", "gateway start", "grpc-proxy", "demo"]
    {
        for help in ["--help", "-h"] {
            let words: Vec<&str> = line.split(' ').chain([help]).collect();
            let (code, stdout, stderr) = run_to_exit(&words);
            assert_eq!((code, stderr.as_str()), (Some(0), ""), "{words:?}");
            assert!(stdout.contains(&format!("kvorum {} ", words[0])), "{stdout}");
        }
    }
}

#[test]
fn unknown_flag_exits_with_2_and_prints_usage() {
    let (code, stdout, stderr) = run_to_exit(&["--nosuch"]);
    assert_eq!((code, stdout.as_str()), (Some(2), ""));
    assert!(stderr.starts_with("flag provided but not defined: -nosuch\nUsage:\n"), "{stderr}");
}

#[test]
fn invalid_settings_exit_with_1_and_one_log_line() {
    for (flags, text) in [
        (vec!["word"], r#""msg":"failed to verify flags","error":"\"word\" is not a valid flag"}"#),
        (
            vec!["--listen-client-urls=http://127.0.0.1:1"],
            r#""error":"--advertise-client-urls is required when --listen-client-urls is set explicitly"}"#,
        ),
        (vec!["--log-outputs=/nowhere/at/all"], r#""error":"cannot write the log to /nowhere/at/all: "#),
    ] {
        let (code, _, stderr) = run_to_exit(&flags);
        assert_eq!((code, stderr.lines().count()), (Some(1), 1), "{stderr}");
        assert!(stderr.starts_with(r#"{"level":"fatal","ts":""#) && stderr.contains(text), "{stderr}");
    }
}

#[test]
fn member_serves_notifies_systemd_and_exits_by_sigterm() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (client, peer) = (free_address(), free_address());
    let notify = folder.path().join("notify");
    let manager = UnixDatagram::bind(&notify).expect("bound");
    manager.set_read_timeout(Some(TIMEOUT)).expect("a valid timeout");
    for round in ["first", "again"] {
        let mut command = kvorum_command();
        command
            .args(member_flags(&folder.path().join("data"), client, peer))
            .env("NOTIFY_SOCKET", &notify)
            .env("WATCHDOG_USEC", "3600000000");
        let mut running = ChildProcess::start(&mut command);
        for words in [
            "now serving peer/client/metrics",
            "serving peer traffic",
            "enabled capabilities for version",
            "published local member to cluster through raft",
            "ready to serve client requests",
        ] {
            running.wait_for_log(&format!("\"msg\":\"{words}\""));
        }
        running.wait_for_log("serving client traffic insecurely; this is strongly discouraged!");
        let hears = || {
            let mut heard = [0; 256];
            let length = manager.recv(&mut heard).expect("a message for the manager");
            String::from_utf8_lossy(&heard[..length]).into_owned()
        };
        // The status texts come first, and READY only when the member serves.
        let ready = format!("READY=1\nSTATUS=serving clients at http://{client}");
        let before: Vec<_> = std::iter::repeat_with(hears).take_while(|message| *message != ready).collect();
        assert!(
            before.iter().any(|message| message.starts_with("STATUS=") && message.contains("ing: it ")),
            "{round}: {before:?}"
        );
        assert!(before.contains(&"WATCHDOG=1".to_owned()), "{round}: {before:?}");
        assert!(http_get(client, "/health").starts_with("HTTP/1.1 200 OK\r\n"), "{round}");
        assert!(http_get(peer, "/version").contains("\"etcdserver\":\"3.7.1\""), "{round}");
        assert!(!http_get(peer, "/v2/keys").starts_with("HTTP/1.1 200 "), "{round}");

        let endpoint = format!("http://{client}");
        let (code, stdout, stderr) = run_to_exit(&["health", "--endpoint", &endpoint]);
        assert_eq!(
            (code, stdout, stderr),
            (Some(0), format!("{endpoint} is healthy\n"), String::new()),
            "{round}"
        );

        // A second process with the same data directory is rejected, and does not affect the first.
        let others = member_flags(&folder.path().join("data"), free_address(), free_address());
        let (code, _, stderr) = run_to_exit(&others.iter().map(String::as_str).collect::<Vec<_>>());
        let sentence = format!(" is in use by another Kvorum process (pid {}): ", running.child.id());
        assert_eq!(code, Some(1));
        assert!(stderr.contains(&sentence), "{stderr}");

        send_sigterm(running.child.id());
        running.wait_for_log("received signal; shutting down");
        running.wait_for_log("closed etcd server");
        assert_eq!(running.child.wait().expect("the process exits").signal(), Some(15), "{round}");
        let last =
            std::iter::repeat_with(hears).find(|message| !message.starts_with("STATUS=")).unwrap_or_default();
        assert!(last.starts_with("STOPPING=1\nSTATUS=transferring leadership"), "{round}");
    }
}

#[test]
fn second_signal_ends_the_member_at_once() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let client = free_address();
    let mut command = kvorum_command();
    let mut running =
        ChildProcess::start(command.args(member_flags(&folder.path().join("data"), client, free_address())));
    running.wait_for_log("ready to serve client requests");
    // An incomplete request delays the shutdown for five seconds.
    let mut stream = TcpStream::connect(client).expect("the server listens");
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\nExpect: 100-continue\r\n\r\n";
    stream.write_all(head.as_bytes()).expect("the server reads");
    let mut begun = [0; 12];
    stream.set_read_timeout(Some(TIMEOUT)).expect("a valid timeout");
    stream.read_exact(&mut begun).expect("the server asks for the body");
    assert_eq!(&begun, b"HTTP/1.1 100");
    send_sigterm(running.child.id());
    running.wait_for_log("received signal; shutting down");
    send_sigterm(running.child.id());
    running.wait_for_log("received a second signal; exiting immediately");
    assert_eq!(running.child.wait().expect("the process exits").signal(), Some(15));
}

#[test]
fn sighup_reloads_log_level_and_reports_other_changes() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("kvorum.yml");
    let write = |text: &str| fs::write(&file, text).expect("written");
    write("log-level: info\nmax-txn-ops: 128\n");
    let mut command = kvorum_command();
    command.args(member_flags(&folder.path().join("data"), free_address(), free_address()));
    let mut running = ChildProcess::start(command.arg(format!("--config-file={}", file.display())));
    running.wait_for_log("ready to serve client requests");
    write("log-level: warn\nmax-txn-ops: 256\n");
    send_sighup(running.child.id());
    running.wait_for_log("\"flag-name\":\"max-txn-ops\",\"old\":\"128\",\"new\":\"256\"");
    write("log-levels: debug\n");
    send_sighup(running.child.id());
    running.wait_for_log("did you mean \\\"log-level\\\"?");
    write("log-level: info\nmax-txn-ops: 256\n");
    send_sighup(running.child.id());
    running.wait_for_log("\"flag-name\":\"log-level\",\"old\":\"warn\",\"new\":\"info\"");
}

#[test]
fn program_named_etcd_prints_etcd_version_format() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let etcd = folder.path().join("etcd");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_kvorum"), &etcd).expect("a link");
    let output = Command::new(etcd).arg("--version").output().expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let names: Vec<&str> =
        text.lines().filter_map(|line| line.split_once(": ")).map(|(name, _)| name).collect();
    assert_eq!(names, ["etcd Version", "Git SHA", "Go Version", "Go OS/Arch"]);
    assert!(text.starts_with("etcd Version: 3.7.1\n"), "{text}");
}

#[test]
fn slow_request_is_logged() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let client = free_address();
    let mut command = kvorum_command();
    command.args(member_flags(&folder.path().join("data"), client, free_address()));
    // With this limit, every request is slow.
    let mut running = ChildProcess::start(command.arg("--warning-unary-request-duration=1ns"));
    running.wait_for_log("ready to serve client requests");
    let body = r#"{"key":"YQ==","value":"YQ=="}"#;
    let mut stream = TcpStream::connect(client).expect("the server listens");
    let head = format!("POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(head.as_bytes()).expect("the server reads");
    running.wait_for_log("\"msg\":\"slow request: Put ");
}

#[test]
fn health_of_unreachable_endpoint_exits_with_1() {
    let endpoint = format!("http://{}", free_address());
    let (code, stdout, stderr) = run_to_exit(&["health", &format!("--endpoint={endpoint}")]);
    assert_eq!((code, stdout.as_str(), stderr.lines().count()), (Some(1), "", 1), "{stderr}");
    assert!(stderr.starts_with(&format!("{endpoint} is unhealthy: cannot reach {endpoint}: ")), "{stderr}");
    let (code, _, stderr) = run_to_exit(&["health", "nonsense"]);
    assert_eq!(code, Some(2));
    assert!(stderr.starts_with("usage: kvorum health [--endpoint "), "{stderr}");
}

#[test]
fn sigterm_ends_a_member_that_waits_for_discovery() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut command = kvorum_command();
    command.args(member_flags(&folder.path().join("data"), free_address(), free_address()));
    let mut running = ChildProcess::start(command.arg(format!("--discovery=http://{}/x", free_address())));
    running.wait_for_log("failed to get from discovery server");
    send_sigterm(running.child.id());
    running.wait_for_log("received signal; shutting down");
    assert_eq!(running.child.wait().expect("the process exits").signal(), Some(15));
}

#[test]
fn port_in_use_fails_before_the_data_dir_is_created() {
    let parent = tempfile::tempdir().expect("a temporary directory");
    let folder = parent.path().join("data");
    let holder = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let taken = holder.local_addr().expect("the listener is bound");
    for (client, peer, flag) in
        [(taken, free_address(), "--listen-client-urls"), (free_address(), taken, "--listen-peer-urls")]
    {
        let flags = member_flags(&folder, client, peer);
        let (code, _, stderr) = run_to_exit(&flags.iter().map(String::as_str).collect::<Vec<_>>());
        let sentence = format!("cannot listen on http://{taken} ({flag}): Address already in use");
        assert_eq!(code, Some(1));
        assert!(stderr.contains(&sentence), "{stderr}");
        assert!(!folder.exists());
    }
    drop(holder);
}

#[test]
fn incomplete_etcd_data_dir_is_refused_unchanged() {
    let parent = tempfile::tempdir().expect("a temporary directory");
    let database = parent.path().join("member/snap/db");
    fs::create_dir_all(database.parent().expect("a parent directory")).expect("created");
    fs::write(&database, "bbolt").expect("written");
    let flags = member_flags(parent.path(), free_address(), free_address());
    let (code, _, stderr) = run_to_exit(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(code, Some(1));
    assert!(stderr.contains("there is no etcd log in "), "{stderr}");
    let entries = fs::read_dir(parent.path().join("member")).expect("exists").count();
    assert_eq!(entries, 1, "nothing was added");
}

fn send_sighup(pid: u32) {
    let status = Command::new("sh").arg("-c").arg(format!("kill -HUP {pid}")).status().expect("sh runs");
    assert!(status.success());
}

/// Sends SIGTERM with the shell's `kill`, because the standard library can only send SIGKILL.
fn send_sigterm(pid: u32) {
    let status = Command::new("sh").arg("-c").arg(format!("kill -TERM {pid}")).status().expect("sh runs");
    assert!(status.success());
}

//! Starts that must fail: the exit code, and one sentence that explains the error.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Output;

use ::tests::{ServerBinary, StandaloneServer};
use tempfile::TempDir;

/// Flags of a valid start, with free ports.
struct StartFlags {
    dir: TempDir,
    client: String,
    peer: String,
}

impl StartFlags {
    fn new() -> Self {
        let port = || format!("127.0.0.1:{}", ::tests::free_port().expect("a free port"));
        let dir = tempfile::tempdir().expect("a directory");
        Self { dir, client: format!("http://{}", port()), peer: format!("http://{}", port()) }
    }

    fn data_dir(&self) -> String {
        self.dir.path().join("data").display().to_string()
    }

    /// Starts with these flags after the usual ones. The last occurrence of a repeated flag counts.
    fn run_kvorum(&self, flags: &[&str]) -> Output {
        let (cluster, data_dir) = (format!("default={}", self.peer), self.data_dir());
        let mut all: Vec<&str> = Vec::new();
        for pair in [
            ["--data-dir", &data_dir],
            ["--listen-client-urls", &self.client],
            ["--advertise-client-urls", &self.client],
            ["--listen-peer-urls", &self.peer],
            ["--initial-advertise-peer-urls", &self.peer],
            ["--initial-cluster", &cluster],
        ] {
            all.extend(pair);
        }
        all.extend(flags);
        ServerBinary::kvorum().expect("our binary").run(&all).expect("it exits")
    }
}

/// Fails unless the process exited with this code and printed these words in one line, without a panic.
fn assert_start_fails(output: &Output, code: i32, words: &[&str]) {
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "it printed:\n{printed}");
    assert!(!printed.contains("panicked"), "{printed}");
    let has_all = |line: &str| words.iter().all(|word| line.contains(word));
    assert!(printed.lines().any(has_all), "no line contains all of {words:?}:\n{printed}");
}

#[test]
fn start_refuses_unknown_flag() {
    assert_start_fails(&StartFlags::new().run_kvorum(&["--nosuch"]), 2, &["nosuch"]);
    assert_start_fails(
        &StartFlags::new().run_kvorum(&["--max-request-bytes=many"]),
        2,
        &["max-request-bytes"],
    );
    assert_start_fails(&StartFlags::new().run_kvorum(&["word"]), 1, &["word"]);
}

#[test]
fn start_refuses_invalid_url() {
    assert_start_fails(
        &StartFlags::new().run_kvorum(&["--listen-client-urls", "nonsense"]),
        2,
        &["listen-client-urls"],
    );
    assert_start_fails(
        &StartFlags::new().run_kvorum(&["--listen-peer-urls", "ftp://127.0.0.1:1"]),
        2,
        &["listen-peer-urls"],
    );
    assert_start_fails(
        &StartFlags::new().run_kvorum(&["--listen-client-urls", "http://example.com:1"]),
        1,
        &["example.com"],
    );
}

#[test]
fn start_refuses_port_in_use() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("it is bound").to_string();
    let output = StartFlags::new().run_kvorum(&["--listen-client-urls", &format!("http://{address}")]);
    assert_start_fails(&output, 1, &[&address]);
}

#[test]
fn start_refuses_locked_data_dir() {
    let node = StandaloneServer::start(&ServerBinary::kvorum().expect("our binary"), &[]).expect("it starts");
    let dir = node.data_dir().display().to_string();
    assert_start_fails(&StartFlags::new().run_kvorum(&["--data-dir", &dir]), 1, &[&dir, "in use"]);
}

#[test]
fn start_refuses_data_dir_with_foreign_files() {
    let start = StartFlags::new();
    let dir = Path::new(&start.data_dir()).join("member");
    fs::create_dir_all(&dir).expect("a directory");
    fs::write(dir.join("thesis.txt"), "years of work").expect("a file");
    assert_start_fails(&start.run_kvorum(&[]), 1, &["thesis.txt"]);
    assert_eq!(list_files(&dir), ["thesis.txt"]);
}

#[test]
fn start_refuses_data_dir_of_newer_format() {
    let mut node =
        StandaloneServer::start(&ServerBinary::kvorum().expect("our binary"), &[]).expect("it starts");
    node.kill().expect("it runs");
    let format = node.data_dir().join("member/format");
    fs::write(&format, "kvorum 4711\n").expect("the format file can be written");
    let dir = node.data_dir().display().to_string();
    assert_start_fails(&StartFlags::new().run_kvorum(&["--data-dir", &dir]), 1, &[&dir, "4711"]);
}

/// All paths below a directory, sorted.
fn list_files(dir: &Path) -> Vec<String> {
    let mut paths = Vec::new();
    let mut dirs = vec![dir.to_path_buf()];
    while let Some(next) = dirs.pop() {
        for entry in fs::read_dir(&next).expect("it can be listed") {
            let path = entry.expect("it can be read").path();
            paths.push(path.strip_prefix(dir).expect("it is below").display().to_string());
            if path.is_dir() {
                dirs.push(path);
            }
        }
    }
    paths.sort();
    paths
}

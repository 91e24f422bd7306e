//! The compared servers: where their programs come from, and their flags.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};

use super::conditions::Conditions;
use crate::child::isolated_command;

/// The quota of etcd's database in bytes. The default of 2 GiB would stop the writes.
const QUOTA_BYTES: &str = "68719476736";

/// The names that `--systems` accepts, for help texts and errors.
pub(crate) const SYSTEM_NAMES: &str =
    "kvorum, etcd (the newest at hand), etcd34, etcd35, or NAME=PATH of any etcd or Kvorum program";

/// One server program.
#[derive(Clone, Debug)]
pub(super) struct ServerProgram {
    /// The name on the command line and in tables.
    pub(super) name: String,
    /// Its flavour and version, such as `etcd 3.5.30`.
    pub(super) version: String,
    /// The path of the program.
    pub(super) program: PathBuf,
    /// Flags in addition to addresses and directories.
    pub(super) flags: Vec<String>,
    /// A program with its arguments, such as `strace`, that runs it with the same process id. Usually there is none.
    pub(super) launcher: Vec<String>,
    /// The conditions under which its members run.
    pub(super) conditions: Conditions,
}

impl ServerProgram {
    pub(super) fn is_kvorum(&self) -> bool {
        self.version.starts_with("Kvorum")
    }

    /// Its command-line client, which is next to it. That of `kvorum-SUFFIX` is `kvorumctl-SUFFIX`.
    pub(super) fn client_tool(&self) -> PathBuf {
        if !self.is_kvorum() {
            return self.program.with_file_name("etcdctl");
        }
        let suffix = self.program.file_name().and_then(|name| name.to_str()?.strip_prefix("kvorum"));
        self.program.with_file_name(format!("kvorumctl{}", suffix.unwrap_or_default()))
    }

    /// The program that restores its snapshots: the one next to it, unless `kvorumctl` is given for Kvorum.
    pub(super) fn restore_tool(&self, kvorumctl: Option<&Path>) -> Result<PathBuf> {
        let tool = match (self.is_kvorum(), kvorumctl) {
            (true, Some(given)) => given.to_owned(),
            (true, None) => self.client_tool(),
            (false, _) if self.version.starts_with("etcd 3.4.") => self.client_tool(),
            (false, _) => self.program.with_file_name("etcdutl"),
        };
        let hint = if self.is_kvorum() { ": build it, or give --kvorumctl PATH" } else { "" };
        ensure!(tool.is_file(), "the restore needs {}, which was not found{hint}", tool.display());
        Ok(tool)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerKind {
    Etcd,
    Kvorum,
}

/// What a program reports with `--version`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ServerVersion {
    flavour: ServerKind,
    text: String,
}

impl ServerVersion {
    fn query_from_binary(program: &Path) -> Result<Self> {
        let output = isolated_command(program).arg("--version").output();
        let output = output.with_context(|| format!("cannot start {}", program.display()))?;
        Self::parse(&String::from_utf8_lossy(&output.stdout))
            .with_context(|| format!("{} is neither etcd nor Kvorum", program.display()))
    }

    /// Kvorum also prints the version of etcd that it is compatible with, so its own line is searched first.
    fn parse(output: &str) -> Option<Self> {
        [(ServerKind::Kvorum, "Kvorum Version:"), (ServerKind::Etcd, "etcd Version:")].into_iter().find_map(
            |(flavour, label)| {
                let text = output.lines().find_map(|line| line.strip_prefix(label))?;
                Some(Self { flavour, text: text.trim().to_owned() })
            },
        )
    }

    fn numeric_components(&self) -> Vec<u64> {
        self.text.split(['.', '-']).map_while(|part| part.parse().ok()).collect()
    }

    fn server_flags(&self) -> Vec<String> {
        let quota = if self.flavour == ServerKind::Kvorum { "-1" } else { QUOTA_BYTES };
        let mut flags = vec![format!("--quota-backend-bytes={quota}")];
        // etcd 3.6 has no v2 API, and refuses the flag.
        if self.flavour == ServerKind::Kvorum || self.numeric_components() < vec![3, 6] {
            flags.push("--enable-v2=true".to_owned());
        }
        flags
    }
}

/// Finds the program of each entry of `--systems`, and downloads etcd if there is none.
pub(super) fn find_server_programs(entries: &[String], kvorum: Option<&Path>) -> Result<Vec<ServerProgram>> {
    ensure!(!entries.is_empty(), "--systems is empty");
    let mut systems: Vec<ServerProgram> = Vec::new();
    for entry in entries {
        let system = find_program(entry, kvorum)?;
        ensure!(
            systems.iter().all(|other| other.name != system.name),
            "--systems names {} twice",
            system.name
        );
        systems.push(system);
    }
    Ok(systems)
}

fn find_program(entry: &str, kvorum: Option<&Path>) -> Result<ServerProgram> {
    let (name, program) = match (entry.split_once('='), entry) {
        (Some((name, path)), _) if !name.is_empty() => (name, PathBuf::from(path)),
        (_, "kvorum") => (entry, kvorum_program(kvorum)?),
        (_, "etcd") => (entry, newest_etcd(&[]).map_or_else(download_etcd, Ok)?),
        (_, "etcd34") => (entry, etcd_of_minor_version(4)?),
        (_, "etcd35") => (entry, etcd_of_minor_version(5)?),
        _ => bail!("unknown system {entry}: use {SYSTEM_NAMES}"),
    };
    // Some of its processes start in another directory.
    let program = if program.components().count() > 1 { std::path::absolute(program)? } else { program };
    let found = ServerVersion::query_from_binary(&program)?;
    let flavour = if found.flavour == ServerKind::Kvorum { "Kvorum" } else { "etcd" };
    let version = format!("{flavour} {}", found.text);
    Ok(ServerProgram {
        name: name.to_owned(),
        version,
        program,
        flags: found.server_flags(),
        launcher: Vec::new(),
        conditions: Conditions::default(),
    })
}

fn kvorum_program(given: Option<&Path>) -> Result<PathBuf> {
    let program = match given {
        Some(path) => path.to_owned(),
        None => std::env::current_exe()?.with_file_name("kvorum"),
    };
    ensure!(
        program.is_file(),
        "kvorum was not found next to this program: run `cargo build --profile dist -p kvorum` or give --kvorum PATH"
    );
    Ok(program)
}

/// The directory for downloaded programs.
fn cache_dir() -> Result<PathBuf> {
    let given = std::env::var_os("KVORUM_CACHE").map(PathBuf::from);
    let dir = match given {
        Some(dir) => dir,
        None => PathBuf::from(std::env::var_os("HOME").context("neither KVORUM_CACHE nor HOME is set")?)
            .join(".cache/kvorum"),
    };
    std::fs::create_dir_all(&dir).context("cannot create the cache folder")?;
    Ok(dir)
}

/// The newest etcd whose version starts with `series`: on the `PATH`, or unpacked in a directory of `debian-etcd` in the
/// user's cache.
fn newest_etcd(series: &[u64]) -> Option<PathBuf> {
    let user_cache = std::env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache")));
    let suites = user_cache.and_then(|dir| std::fs::read_dir(dir.join("debian-etcd")).ok());
    let unpacked = suites.into_iter().flatten().flatten().map(|suite| suite.path().join("usr/bin"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let programs = unpacked.chain(std::env::split_paths(&path)).map(|dir| dir.join("etcd"));
    let versions = programs.filter_map(|program| {
        // Kvorum can be installed under the name etcd.
        let version = ServerVersion::query_from_binary(&program)
            .ok()
            .filter(|version| version.flavour == ServerKind::Etcd)?;
        Some((version.numeric_components(), program))
    });
    versions.filter(|(numbers, _)| numbers.starts_with(series)).max().map(|(_, program)| program)
}

fn etcd_of_minor_version(minor: u64) -> Result<PathBuf> {
    let program = newest_etcd(&[3, minor]).map_or_else(download_etcd, Ok)?;
    ensure!(
        ServerVersion::query_from_binary(&program)?.numeric_components().starts_with(&[3, minor]),
        "etcd 3.{minor} was not found: give its path, as in --systems kvorum,etcd=PATH"
    );
    Ok(program)
}

/// The etcd of this machine's Debian release. The package is only unpacked: installing it needs root, and would start a
/// service on the usual ports.
fn download_etcd() -> Result<PathBuf> {
    let dir = cache_dir()?.join("etcd-server");
    let program = dir.join("usr/bin/etcd");
    if !program.is_file() {
        std::fs::create_dir_all(&dir)?;
        let download = || run_command("apt-get", &["download", "etcd-server"], &dir);
        if download().is_err() {
            run_command("apt-get", &["update"], &dir)?;
            download()?;
        }
        let package = find_file_by_suffix(&dir, ".deb").context("apt-get has not downloaded a package")?;
        run_command("dpkg-deb", &["-x", &package, "."], &dir)?;
    }
    Ok(program)
}

fn find_file_by_suffix(dir: &Path, ending: &str) -> Option<String> {
    let names =
        std::fs::read_dir(dir).ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name.ends_with(ending)).max()
}

fn run_command(program: &str, arguments: &[&str], dir: &Path) -> Result<()> {
    eprintln!("bench: {program} {}", arguments.join(" "));
    // Its output goes to stderr, because standard output is for the result.
    let status = Command::new(program)
        .args(arguments)
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(std::io::stderr())
        .status()
        .with_context(|| format!("cannot start {program}"))?;
    ensure!(status.success(), "{program} {} failed", arguments.join(" "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kvorum_is_recognized_although_it_prints_an_etcd_version() {
        let version =
            ServerVersion::parse("etcd Version: 3.7.1\nKvorum Version: 0.2.0\n").expect("a version");
        assert_eq!(version, ServerVersion { flavour: ServerKind::Kvorum, text: "0.2.0".to_owned() });
        assert_eq!(ServerVersion::parse("true (GNU coreutils) 9.1\n"), None);
    }

    #[test]
    fn etcd_gets_the_v2_flag_only_before_3_6() {
        let has_v2 = |text: &str| {
            let version = ServerVersion::parse(&format!("etcd Version: {text}\n")).expect("a version");
            version.server_flags().iter().any(|flag| flag.contains("v2"))
        };
        assert_eq!(["3.4.23", "3.5.30", "3.6.0-rc.1", "3.10.0"].map(has_v2), [true, true, false, false]);
    }
}

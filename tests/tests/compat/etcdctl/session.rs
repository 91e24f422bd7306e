//! The servers of one script, the etcdctl commands that run on them, and placeholders for values that differ between
//! servers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::comparable_response::ComparableResponse;
use ::tests::{Cluster, ServerBinary, grpc, text, until};
use anyhow::{Context, ensure};
use tempfile::TempDir;

use crate::etcdctl::normalize::{self, PortPlaceholders};
use crate::etcdctl::process::{self, EtcdctlBinary, EtcdctlProcess, ProcessOutput};
use crate::etcdctl::script::{CommandRunMode, LineAction, Script, ScriptLine, split_words};

/// Timeout for a command; `check perf` takes a minute.
const TIMEOUT: Duration = Duration::from_secs(30);
const LONG_TIMEOUT: Duration = Duration::from_mins(4);

/// The normalised results of a command.
#[derive(Clone, Debug)]
pub(crate) struct CommandResult {
    pub(crate) line: usize,
    pub(crate) command: String,
    pub(crate) answer: ComparableResponse,
}

/// The servers of a running script.
pub(crate) struct ScriptSession {
    etcdctl: EtcdctlBinary,
    version: &'static str,
    cluster: Cluster,
    mirror: Option<Cluster>,
    dir: TempDir,
    ports: PortPlaceholders,
    placeholders: BTreeMap<&'static str, String>,
    streams: BTreeMap<char, (String, EtcdctlProcess)>,
}

impl ScriptSession {
    /// Starts the servers that the script needs.
    pub(crate) fn start(
        script: &Script,
        server: &ServerBinary,
        etcdctl: PathBuf,
        version: &'static str,
    ) -> anyhow::Result<Self> {
        let cluster = Cluster::start(&ClusterConfig::new(server, script.servers))?;
        let mirror = script.mirror.then(|| Cluster::start(&ClusterConfig::new(server, 1))).transpose()?;
        let mut ports = PortPlaceholders::new();
        for cluster in [Some(&cluster), mirror.as_ref()].into_iter().flatten() {
            for number in 0..cluster.len() {
                let setup = &cluster.member(number).setup;
                ports.extend([(setup.client_port, "client"), (setup.peer_port, "peer")]);
            }
        }
        let dir = tempfile::tempdir().context("make a directory")?;
        let mut session = Self {
            etcdctl: EtcdctlBinary { path: etcdctl, api: if script.is_v2() { "2" } else { "3" } },
            version,
            cluster,
            mirror,
            dir,
            ports,
            placeholders: BTreeMap::new(),
            streams: BTreeMap::new(),
        };
        session.init_placeholders()?;
        Ok(session)
    }

    /// Runs the whole script; returns the results of every command.
    pub(crate) fn run_script(mut self, script: &Script) -> anyhow::Result<Vec<CommandResult>> {
        let mut done = Vec::new();
        for step in &script.steps {
            if step.only_version.as_ref().is_some_and(|only| !self.version.starts_with(only.as_str())) {
                continue;
            }
            let result = self
                .run_step(step)
                .with_context(|| format!("{}.txt:{}, after {:#?}", script.name, step.line, done.last()))?;
            done.extend(result);
        }
        ensure!(self.streams.is_empty(), "{}: a stream is still running at the end", script.name);
        self.mirror.map(Cluster::mark_passed).transpose()?;
        self.cluster.mark_passed()?;
        Ok(done)
    }

    fn run_step(&mut self, step: &ScriptLine) -> anyhow::Result<Option<CommandResult>> {
        match &step.action {
            LineAction::Run { mode, command, input } => {
                let output = self.run_command(*mode, command, input)?;
                return self.normalize_result(step.line, command, *mode, &output).map(Some);
            }
            LineAction::Spawn { stream, command } => {
                let words = self.command_arguments(command)?;
                let process = EtcdctlProcess::start(&self.etcdctl, &words, self.dir.path())?;
                let before = self.streams.insert(*stream, (command.clone(), process));
                ensure!(before.is_none(), "there is another stream `{stream}`");
            }
            LineAction::Input { stream, text } => {
                let text = self.substitute_placeholders(text)?;
                self.background_process(*stream)?.write_stdin(&format!("{text}\n"))?;
            }
            LineAction::Expect { stream, text } => {
                let text = self.substitute_placeholders(text)?;
                self.background_process(*stream)?.wait_for_stdout(&text, TIMEOUT)?;
            }
            LineAction::Interrupt { stream } => {
                let (command, process) = self.streams.remove(stream).context("no such stream")?;
                process.interrupt()?;
                let output = process.wait_for_exit(TIMEOUT)?;
                return self.normalize_result(step.line, &command, CommandRunMode::Once, &output).map(Some);
            }
            LineAction::Close { stream } => {
                let (command, process) = self.streams.remove(stream).context("no such stream")?;
                let output = process.close_stdin_and_wait(TIMEOUT)?;
                return self.normalize_result(step.line, &command, CommandRunMode::Once, &output).map(Some);
            }
        }
        Ok(None)
    }

    fn run_command(
        &mut self,
        mode: CommandRunMode,
        command: &str,
        input: &str,
    ) -> anyhow::Result<ProcessOutput> {
        let (words, input) = (self.command_arguments(command)?, self.substitute_placeholders(input)?);
        let (etcdctl, dir) = (self.etcdctl.clone(), self.dir.path().to_owned());
        let once = |timeout: Duration| process::run_etcdctl(&etcdctl, &words, &dir, &input, timeout);
        let output = match mode {
            CommandRunMode::Once => once(TIMEOUT)?,
            CommandRunMode::IgnoreNumbers => once(LONG_TIMEOUT)?,
            CommandRunMode::UntilSuccess => {
                let mut last = None;
                let found = until(TIMEOUT, || match once(TIMEOUT) {
                    Ok(output) if output.exit_status == "exit status: 0" => Some(output),
                    other => {
                        last = Some(other);
                        None
                    }
                });
                found.with_context(|| format!("it never succeeded: {last:?}"))?
            }
        };
        self.capture_ids(&String::from_utf8_lossy(&output.stdout));
        Ok(output)
    }

    fn normalize_result(
        &self,
        line: usize,
        command: &str,
        mode: CommandRunMode,
        output: &ProcessOutput,
    ) -> anyhow::Result<CommandResult> {
        let show = |bytes: &[u8]| -> anyhow::Result<String> {
            let text = match protobuf_method(command) {
                Some(kind) if !bytes.is_empty() => decode_protobuf(kind, bytes)?,
                _ => String::from_utf8_lossy(bytes).into_owned(),
            };
            let text = normalize::mask_output(command, &self.ports, &text);
            let text = text.replace(&self.dir.path().display().to_string(), "<folder>");
            Ok(if mode == CommandRunMode::IgnoreNumbers { normalize::mask_measurements(&text) } else { text })
        };
        let mut answer = ComparableResponse::default();
        answer.add_part("stdout", &show(&output.stdout)?);
        answer.add_part(
            "stderr",
            &normalize::mask_output(command, &self.ports, &String::from_utf8_lossy(&output.stderr)),
        );
        let ended = if mode == CommandRunMode::IgnoreNumbers {
            "exit status: <measured>"
        } else {
            output.exit_status.as_str()
        };
        answer.add_part("exit", ended);
        Ok(CommandResult { line, command: command.to_owned(), answer })
    }

    fn background_process(&mut self, stream: char) -> anyhow::Result<&mut EtcdctlProcess> {
        let (_, process) = self.streams.get_mut(&stream).with_context(|| format!("no stream `{stream}`"))?;
        Ok(process)
    }

    /// The arguments of a command, with the endpoints first, unless it has its own.
    fn command_arguments(&mut self, command: &str) -> anyhow::Result<Vec<String>> {
        let given = split_words(&self.substitute_placeholders(command)?)?;
        let mut all = Vec::new();
        if self.etcdctl.api == "2" {
            // The default of two seconds can be too short to check a password on a busy machine.
            all.extend(["--timeout=20s", "--total-timeout=60s"].map(str::to_owned));
        }
        if !given.iter().any(|word| word.starts_with("--endpoints")) {
            all.push(format!("--endpoints={}", self.placeholder_value("urls")));
        }
        if given.iter().any(|word| word.starts_with("--user")) {
            // The same for v3 commands with a password.
            all.extend(["--dial-timeout=20s", "--command-timeout=20s"].map(str::to_owned));
        }
        all.extend(given);
        Ok(all)
    }

    fn substitute_placeholders(&mut self, text: &str) -> anyhow::Result<String> {
        if text.contains("${leader}") || text.contains("${follower") {
            self.set_leader_placeholders()?;
        }
        let text = text::substitute_variables(text, &self.placeholders);
        text::expand_repeat_macros(&text)
    }

    fn placeholder_value(&self, name: &str) -> &str {
        self.placeholders.get(name).map_or("", String::as_str)
    }

    fn init_placeholders(&mut self) -> anyhow::Result<()> {
        let url = |cluster: &Cluster, number: usize| cluster.member(number).setup.client_url();
        let urls: Vec<String> = (0..self.cluster.len()).map(|number| url(&self.cluster, number)).collect();
        self.placeholders.insert("urls", urls.join(","));
        for (name, url) in ["url1", "url2", "url3"].into_iter().zip(urls) {
            self.placeholders.insert(name, url);
        }
        for (number, name) in (0..self.cluster.len()).zip(["id1", "id2", "id3"]) {
            let id = self.cluster.member(number).client()?.member_id()?;
            self.placeholders.insert(name, format!("{id:x}"));
        }
        for (number, name) in (0..self.cluster.len()).zip(["peer1", "peer2", "peer3"]) {
            self.placeholders.insert(name, self.cluster.member(number).setup.peer_url());
        }
        if let Some(mirror) = &self.mirror {
            self.placeholders.insert("mirror", mirror.member(0).address().to_string());
        }
        Ok(())
    }

    fn set_leader_placeholders(&mut self) -> anyhow::Result<()> {
        let all: Vec<usize> = (0..self.cluster.len()).collect();
        let leader = self.cluster.wait_leader_among(&all)?;
        let follower = self.cluster.other_members(leader).first().copied().context("more than one member")?;
        let id = self.cluster.member(follower).client()?.member_id()?;
        self.placeholders.insert("leader", self.cluster.member(leader).setup.client_url());
        self.placeholders.insert("follower", self.cluster.member(follower).setup.client_url());
        self.placeholders.insert("follower-id", format!("{id:x}"));
        Ok(())
    }

    /// Stores values for later commands: leases in the order of their grants, and the added member.
    fn capture_ids(&mut self, printed: &str) {
        const LEASES: [&str; 4] = ["lease1", "lease2", "lease3", "lease4"];
        for line in printed.lines() {
            let word = |before: &str, after: &str| {
                line.strip_prefix(before)?.split_once(after).map(|(word, _)| word.trim().to_owned())
            };
            if let Some(lease) = word("lease ", " granted with TTL(").filter(|_| !line.contains("remaining"))
            {
                let next = LEASES.iter().find(|name| !self.placeholders.contains_key(**name));
                if let Some(name) = next {
                    self.placeholders.insert(name, lease);
                }
            }
            let added = word("Member ", " added to cluster").or_else(|| {
                let named = line.strip_prefix("Added member named ")?.split_once(" with ID ")?.1;
                named.strip_suffix(" to cluster").map(str::to_owned)
            });
            if let Some(id) = added {
                self.placeholders.insert("added", id);
            }
        }
    }
}

/// The message type that a command prints with `-w protobuf`.
fn protobuf_method(command: &str) -> Option<&'static str> {
    const MESSAGES: [(&str, &str); 8] = [
        ("put ", "KV/Put"),
        ("get ", "KV/Range"),
        ("del ", "KV/DeleteRange"),
        ("txn", "KV/Txn"),
        ("member list", "Cluster/MemberList"),
        ("lease ", "Lease/LeaseGrant"),
        ("alarm list", "Maintenance/Alarm"),
        ("role get", "Auth/RoleGet"),
    ];
    let binary = ["-w protobuf", "--write-out=protobuf"].iter().any(|option| command.contains(option));
    let known = MESSAGES.iter().find(|(words, _)| command.starts_with(words));
    known.map(|(_, method)| *method).filter(|_| binary)
}

fn decode_protobuf(method: &str, bytes: &[u8]) -> anyhow::Result<String> {
    let method = grpc::method_by_name(method).with_context(|| format!("there is no method {method}"))?;
    let mut kind = method.output();
    if method.parent_service().name() == "Lease" {
        // For lease commands, etcdctl prints only the header, without a frame.
        let header = kind.get_field_by_name("header").context("every answer has a header")?.kind();
        kind = header.as_message().cloned().context("a header is a message")?;
    }
    grpc::decode(kind, bytes)
}

/// The directory for the output of all commands.
pub(crate) fn transcript_dir() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("etcdctl")
}

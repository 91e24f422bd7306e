//! Three machines, each with a member and an operator's shell, on which a test runs the blocks of the pages. The addresses
//! and paths of the pages are replaced by the test's.

use std::fs::{self, File};
use std::io::Write as _;

use ::tests::cluster::ClusterConfig;
use ::tests::v2::V2Client;
use ::tests::{Client, Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};

use super::page::{Step, read_steps};
use super::shell::Shell;
use super::{RARE_FAILURES, RECOVERY, TIMEOUT, services};

/// The section that every procedure begins and ends with.
pub(super) const CHECK: &str = "Check the cluster";

/// The members and their machines, by the names that the pages give them.
pub(super) const NODE1: usize = 0;
pub(super) const NODE2: usize = 1;
pub(super) const NODE3: usize = 2;
pub(super) const ALL: [usize; 3] = [NODE1, NODE2, NODE3];

/// The recovery page, and the pages whose procedures it links to.
const PAGES: [&str; 4] = [RECOVERY, RARE_FAILURES, "operations/members.md", "operations/backup.md"];

pub(super) struct Site {
    pub(super) cluster: Cluster,
    shells: Vec<Shell>,
    /// The commands of [`PAGES`], each with whether the test has used it.
    steps: Vec<(Step, bool)>,
    /// The v3 keys that every member must have in the end. Each has its name as its value.
    keys: Vec<&'static str>,
}

/// Three members, whose election timeout is long enough for an overloaded machine.
pub(super) fn cluster_config() -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, ALL.len()).with_timing(100, 2000))
}

impl Site {
    /// The machines of the installation guide. No member runs yet.
    pub(super) fn prepare_systemd(config: &ClusterConfig) -> anyhow::Result<Self> {
        Self::prepare(config, ["node1", "node2", "node3"])
    }

    /// The services of compose.yaml. No member runs yet.
    pub(super) fn prepare_compose() -> anyhow::Result<Self> {
        Self::prepare(&cluster_config()?, ["infra0", "infra1", "infra2"])
    }

    /// The machines of the installation guide, with a running cluster that has keys.
    pub(super) fn start(config: &ClusterConfig) -> anyhow::Result<Self> {
        let mut site = Self::prepare_systemd(config)?;
        site.bootstrap("systemctl start --no-block kvorum")?;
        Ok(site)
    }

    fn prepare(config: &ClusterConfig, names: [&str; 3]) -> anyhow::Result<Self> {
        let mut cluster = Cluster::new_unstarted(config)?;
        let setup = |number: usize| &cluster.member(number).setup;
        let list = ALL.map(|number| format!("{}={}", names[number], setup(number).peer_url())).join(",");
        let mut variables = ALL.map(|number| (names[number].to_owned(), setup(number).client_url())).to_vec();
        variables.extend(ALL.map(|number| {
            (format!("{}_data", names[number]), cluster.member(number).data_dir().display().to_string())
        }));
        let mut shells = Vec::new();
        for (number, name) in names.into_iter().enumerate() {
            let member = cluster.member_mut(number);
            (member.setup.name, member.setup.initial_cluster) = (name.to_owned(), list.clone());
            let url = member.setup.peer_url();
            fs::write(
                services::config_path(member),
                format!(
                    "ETCD_NAME={name}\nETCD_INITIAL_CLUSTER={list}\nETCD_INITIAL_ADVERTISE_PEER_URLS={url}\n"
                ),
            )?;
            shells.push(Shell::start(member.dir(), &variables)?);
        }
        let mut steps = Vec::new();
        for page in PAGES {
            steps.extend(read_steps(page)?.into_iter().map(|step| (step, false)));
        }
        Ok(Self { cluster, shells, steps, keys: Vec::new() })
    }

    /// Starts the members with `command` on each machine, sets the endpoints there, and writes keys with both APIs.
    pub(super) fn bootstrap(&mut self, command: &str) -> anyhow::Result<()> {
        for machine in ALL {
            self.shell(machine, command)?;
            self.run(machine, CHECK, "export")?;
        }
        self.wait_serving()?;
        ALL.iter().try_for_each(|number| self.cluster.member(*number).wait_history_id())?;
        self.v2_client(NODE1).request("PUT", "/app", &[("value", "v2")])?;
        self.put("app/a")?;
        self.put("app/b").map(drop)
    }

    /// Waits until all members serve.
    pub(super) fn wait_serving(&mut self) -> anyhow::Result<()> {
        ALL.iter().try_for_each(|number| services::wait_serving(self.cluster.member_mut(*number)))
    }

    /// A client of one member.
    pub(super) fn client(&self, number: usize) -> anyhow::Result<Client> {
        Client::with_timeout(self.cluster.member(number).address(), TIMEOUT)
    }

    fn v2_client(&self, number: usize) -> V2Client {
        V2Client::new(&[self.cluster.member(number).address()], TIMEOUT)
    }

    /// Writes a key that must survive, through the first member. Returns its revision.
    pub(super) fn put(&mut self, key: &'static str) -> anyhow::Result<i64> {
        self.keys.push(key);
        self.client(NODE1)?.put(key, key)
    }

    /// The commands of the only block below `heading` that contains `text`.
    pub(super) fn block(&mut self, heading: &str, text: &str) -> anyhow::Result<Vec<Step>> {
        let block = self.find(heading, text)?.0.position.0;
        let steps =
            self.steps.iter_mut().filter(|(step, _)| step.heading == heading && step.position.0 == block);
        let take = |(step, is_used): &mut (Step, bool)| {
            *is_used = true;
            step.clone()
        };
        Ok(steps.map(take).collect())
    }

    /// The only command below `heading` that contains `text`.
    pub(super) fn command(&mut self, heading: &str, text: &str) -> anyhow::Result<Step> {
        let (step, is_used) = self.find(heading, text)?;
        *is_used = true;
        Ok(step.clone())
    }

    fn find(&mut self, heading: &str, text: &str) -> anyhow::Result<&mut (Step, bool)> {
        let mut found =
            self.steps.iter_mut().filter(|(step, _)| step.heading == heading && step.command.contains(text));
        let first = found.next().filter(|_| found.next().is_none());
        first.with_context(|| format!("{heading:?} does not have exactly one command with `{text}`"))
    }

    /// Runs a [block](Self::block), and returns what it has printed.
    pub(super) fn run(&mut self, machine: usize, heading: &str, text: &str) -> anyhow::Result<String> {
        let steps = self.block(heading, text)?;
        steps.iter().map(|step| self.run_step(machine, step)).collect()
    }

    /// Runs a command of a page once, or repeatedly if the page says so. It must do what the page shows.
    pub(super) fn run_step(&mut self, machine: usize, step: &Step) -> anyhow::Result<String> {
        let step = self.localize(machine, step.clone());
        let mut last = String::new();
        let result = until(TIMEOUT, || match self.execute(machine, &step.command) {
            Ok((has_succeeded, printed)) => {
                let is_accepted = step.accepts(has_succeeded, &printed);
                last = printed;
                (is_accepted || !step.is_repeated).then_some(Ok(is_accepted))
            }
            Err(error) => Some(Err(error)),
        });
        let Step { heading, command, shown, .. } = &step;
        let shown = shown.as_deref().unwrap_or("that it succeeds");
        ensure!(
            result.transpose()? == Some(true),
            "{heading}: `{command}` prints\n{last}\nand the page shows\n{shown}"
        );
        Ok(last)
    }

    /// Waits until the command of a page shows a failure, which the members need a moment to notice.
    pub(super) fn wait_symptom(&mut self, heading: &str, text: &str) -> anyhow::Result<()> {
        let mut step = self.command(heading, text)?;
        step.is_repeated = true;
        self.run_step(NODE1, &step).map(drop)
    }

    /// Runs a command of the test's own, which must succeed.
    pub(super) fn shell(&mut self, machine: usize, command: &str) -> anyhow::Result<String> {
        self.run_step(machine, &Self::own_step(command))
    }

    /// Repeats a command of the test's own until it succeeds.
    pub(super) fn wait_success(&mut self, machine: usize, command: &str) -> anyhow::Result<()> {
        self.run_step(machine, &Step { is_repeated: true, ..Self::own_step(command) }).map(drop)
    }

    fn own_step(command: &str) -> Step {
        Step {
            heading: "the test".to_owned(),
            position: (0, 0),
            command: command.to_owned(),
            shown: None,
            is_repeated: false,
        }
    }

    /// Appends the lines of `text` that are settings to the member's configuration.
    pub(super) fn append_settings(&self, machine: usize, text: &str) -> anyhow::Result<()> {
        let mut file =
            File::options().append(true).open(services::config_path(self.cluster.member(machine)))?;
        let mut settings = text.lines().filter(|line| line.starts_with("ETCD_") || line.starts_with("AWS_"));
        Ok(settings.try_for_each(|line| writeln!(file, "{line}"))?)
    }

    /// Checks the cluster as the page says, and that all members have all keys. Fails if the test has left out a command
    /// below `heading`.
    pub(super) fn finish(mut self, heading: &str) -> anyhow::Result<Cluster> {
        self.check_cluster()?;
        for (step, is_used) in &self.steps {
            let is_due = [heading, CHECK].contains(&step.heading.as_str());
            ensure!(*is_used || !is_due, "the test does not run `{}` of {:?}", step.command, step.heading);
        }
        Ok(self.cluster)
    }

    /// Checks the cluster as the page says, and that all members have all keys.
    pub(super) fn check_cluster(&mut self) -> anyhow::Result<()> {
        let printed = self.run(NODE1, CHECK, "endpoint health")?;
        ensure!(printed.contains("all 3 members have the same data"), "{printed}");
        for number in ALL {
            let client = self.client(number)?;
            for key in &self.keys {
                ensure!(client.get(key)?.as_deref() == Some(*key), "member {number} has lost {key}");
            }
            let reply = self.v2_client(number).request("GET", "/app?quorum=true", &[])?;
            ensure!(reply.node("value") == "v2", "member {number} has lost the key of v2");
        }
        Ok(())
    }

    fn execute(&mut self, machine: usize, command: &str) -> anyhow::Result<(bool, String)> {
        self.shells[machine].run(command, |request| services::serve(&mut self.cluster, machine, request))
    }

    fn localize(&self, machine: usize, mut step: Step) -> Step {
        let setup = |number: usize| &self.cluster.member(number).setup;
        for number in ALL {
            let host = format!("https://10.0.0.{}", number + 1);
            step = step.replace(&format!("{host}:2379"), &setup(number).client_url());
            step = step.replace(&format!("{host}:2380"), &setup(number).peer_url());
        }
        // The ports of compose.yaml, in URLs and in a list.
        for (number, port) in [(NODE1, 2379), (NODE2, 22379), (NODE3, 32379)] {
            for before in [':', ' '] {
                step = step
                    .replace(&format!("{before}{port}"), &format!("{before}{}", setup(number).client_port));
            }
        }
        let dir = self.cluster.member(machine).dir().to_string_lossy();
        let archive = format!("{}/backup", self.cluster.dir().display());
        step.replace(" /backup", &format!(" {archive}"))
            .replace("\"/backup", &format!("\"{archive}"))
            .replace("/etc/kvorum", &dir)
            .replace("/var/lib/kvorum", &dir)
    }
}

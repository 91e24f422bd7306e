//! Takes a real member through the stages of a cycle, and measures each: rounds, flush, snapshot, compaction, kill, start.
//!
//! INVARIANT: the member is killed above its memory limit, and each request has a timeout.

use std::path::Path;
use std::{fs, thread};

use anyhow::{Context as _, ensure};
use tests::cluster::{ClusterConfig, Member};
use tests::metrics::metric_sum;
use tests::{Cluster, ServerBinary, http1, until};

use super::client::{Client, TIMEOUT};
use super::cycle::{Cycle, ENVIRONMENT, FIRST_ROUND, MEMORY_LIMIT_MIB};
use super::judge::{OPEN_FILES_TOLERANCE, Sample};
use super::live_data::LiveData;
use super::process::MonitoredProcess;
use super::{administration, v3};

/// The budgets of the database and of the cached log at the memory limit. What the caches hold beyond them is growth.
const CACHES_KIB_MAX: u64 = (16 + 2) << 10;

/// What the metrics of a member show, in KiB.
struct CountedMemory {
    caches: u64,
    v2: u64,
    others: u64,
}

pub(super) struct SoakedMember<'a> {
    cycle: &'a Cycle,
    cluster: Cluster,
    process: MonitoredProcess,
    client: Client,
    live_data: LiveData,
    next_round: u64,
    stage_rounds: u64,
}

impl<'a> SoakedMember<'a> {
    pub(super) fn start(cycle: &'a Cycle) -> anyhow::Result<Self> {
        let config =
            ClusterConfig { flags: cycle.flags(), ..ClusterConfig::new(&ServerBinary::kvorum()?, 1) };
        let mut cluster = Cluster::new_unstarted(&config)?;
        let member = cluster.member_mut(0);
        member.setup.environment =
            ENVIRONMENT.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let process = spawn(member)?;
        member.wait_ready()?;
        let mut setup_client = Client::new(member.address(), cycle.value_bytes);
        setup_client.variables.extend(cycle.credentials());
        setup_client.send_all(&cycle.setup())?;
        drop(setup_client);
        let mut client = log_in(member, cycle)?;
        let live_data = LiveData::read(&mut client)?;
        Ok(Self { cycle, cluster, process, client, live_data, next_round: FIRST_ROUND, stage_rounds: 0 })
    }

    /// Kills it and deletes its data, also after a finding: that has its seed, and the data is in memory.
    pub(super) fn remove(self) -> anyhow::Result<()> {
        self.cluster.mark_passed()
    }

    /// The rounds of the last stage.
    pub(super) fn stage_rounds(&self) -> u64 {
        self.stage_rounds
    }

    pub(super) fn run_stage(&mut self, rounds: u64) -> anyhow::Result<Sample> {
        self.stage_rounds = rounds;
        self.measure_stage().map_err(|error| {
            if self.process.has_exceeded_limit() {
                error
                    .context(format!("the member needs more than {MEMORY_LIMIT_MIB} MiB for {rounds} rounds"))
            } else {
                eprintln!("the member's log ends with:\n{}", self.cluster.member(0).log_tail());
                error
            }
        })
    }

    fn measure_stage(&mut self) -> anyhow::Result<Sample> {
        let mut sample = Sample::default();
        let files_max = self.process.open_files()? + OPEN_FILES_TOLERANCE;
        self.measure_rounds(&mut sample)?;
        // The member may still be closing abandoned streams. What stays open is left to the judge.
        until(TIMEOUT, || self.process.open_files().map_or(true, |files| files < files_max).then_some(()));
        sample.open_files = self.process.open_files()?;
        self.live_data.wait_unchanged(&mut self.client)?;
        let counted = self.counted_memory()?;
        (sample.v2_memory, sample.counted_memory) = (counted.v2, counted.others);
        sample.memory = self.process.anonymous_kib()?.saturating_sub(counted.caches);
        let peak_of_rounds = self.process.peak_kib()?;
        if self.cycle.is_replayed {
            self.restart()?;
        }
        self.flush_and_compact()?;
        sample.peak_memory = self.process.peak_kib()?.max(peak_of_rounds).saturating_sub(counted.caches);
        sample.disk = table_bytes(&self.cluster.member(0).data_dir().join("member/db"))? >> 10;

        self.restart()?;
        sample.start_peak_memory = self.process.peak_kib()?;
        sample.start_reads = self.process.read_bytes()? >> 10;
        sample.start_cpu_millis = self.process.cpu_millis()?;
        self.live_data.wait_unchanged(&mut self.client)?;
        Ok(sample)
    }

    fn measure_rounds(&mut self, sample: &mut Sample) -> anyhow::Result<()> {
        for watch in &self.cycle.watches {
            let mut stream = self.client.open(watch)?;
            // It ends when the member is killed.
            thread::spawn(move || while let Ok(Some(_)) = stream.receive() {});
        }
        let (wal, read, cpu) = (self.wal_bytes()?, self.process.read_bytes()?, self.process.cpu_millis()?);
        let compaction = v3::compaction(false);
        for _ in 0..self.stage_rounds {
            self.client.variables.insert("round".to_owned(), self.next_round.to_string());
            self.client.send_all(&self.cycle.requests)?;
            if self.cycle.compaction_interval.is_some_and(|interval| self.next_round.is_multiple_of(interval))
            {
                self.client.send_all(&compaction)?;
            }
            self.next_round += 1;
        }
        let requests = self.stage_rounds * self.cycle.requests.len() as u64;
        sample.request_cpu_micros = (self.process.cpu_millis()? - cpu) * 1000 / requests;
        sample.request_read_bytes = (self.process.read_bytes()? - read) / requests;
        sample.request_wal_bytes = (self.wal_bytes()? - wal) / requests;
        Ok(())
    }

    fn flush_and_compact(&mut self) -> anyhow::Result<()> {
        self.client.send(&administration::defragment())?;
        let snapshot = self.client.send(&administration::snapshot())?;
        let last = snapshot.lines().next_back().unwrap_or_default();
        ensure!(last.starts_with(r#"{"result""#), "the snapshot ends with {last}");
        self.client.send_all(&v3::compaction(true))?;
        self.client.send(&administration::defragment()).map(drop)
    }

    fn restart(&mut self) -> anyhow::Result<()> {
        let member = self.cluster.member_mut(0);
        member.kill()?;
        self.process = spawn(member)?;
        member.wait_ready()?;
        self.client = log_in(member, self.cycle)?;
        Ok(())
    }

    fn counted_memory(&self) -> anyhow::Result<CountedMemory> {
        let request = http1::encode_request("GET", "/metrics", &[], None);
        let text =
            http1::send_on_new_connection(self.cluster.member(0).address(), &request, TIMEOUT)?.body_text();
        let (mut caches, mut v2, mut others) = (0, 0, 0);
        for line in text.lines().filter_map(|line| line.strip_prefix("kvorum_memory_bytes{part=\"")) {
            let (part, bytes) = line.split_once("\"} ").context("a part and its size")?;
            let kib = bytes.parse::<f64>()? as u64 >> 10;
            match part {
                // The readers come and go with the tables.
                "block_cache" | "value_cache" | "table_readers" | "log" => caches += kib,
                // The block cache includes them.
                "memtables" => {}
                "v2_tree" | "v2_history" => v2 += kib,
                _ => others += kib,
            }
        }
        Ok(CountedMemory { caches: caches.min(CACHES_KIB_MAX), v2, others })
    }

    fn wal_bytes(&self) -> anyhow::Result<u64> {
        Ok(metric_sum(self.cluster.member(0).address(), "etcd_disk_wal_write_bytes_total", "")? as u64)
    }
}

fn spawn(member: &mut Member) -> anyhow::Result<MonitoredProcess> {
    member.spawn()?;
    MonitoredProcess::new(member.pid().context("it was just started")?, MEMORY_LIMIT_MIB << 10)
}

fn log_in(member: &Member, cycle: &Cycle) -> anyhow::Result<Client> {
    let mut client = Client::new(member.address(), cycle.value_bytes);
    client.variables.extend(cycle.credentials());
    client.send_all(&cycle.login())?;
    Ok(client)
}

/// The size of the tables of a database. The member may delete some of them meanwhile.
fn table_bytes(directory: &Path) -> anyhow::Result<u64> {
    let paths = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
    let paths = paths.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    Ok(paths.filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum())
}

//! What each process holds, which must level off, and what it warns of.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ::tests::http1;
use anyhow::Context as _;

use super::REQUEST_TIMEOUT;
use super::site::{MEMBERS, Site};

/// Each resource, and how much more of it a process may have on the last day than on the second to the fourth.
const RESOURCES: [(&str, u64); 6] = [
    ("KiB of memory", 8 << 10),
    ("open files", 8),
    ("threads", 2),
    // A histogram appears with its first event, which can be rare. One new series an hour would be more.
    ("metric series", 40),
    ("KiB of WAL", 32 << 10),
    ("KiB of other data", 3 << 10),
];

/// A jump makes whatever is in flight look slow, and lets its time limit pass.
const EXPLAINED_BY_JUMPS: [&str; 7] = [
    "slow request: ",
    "apply request took too long",
    "peer became inactive",
    "marked endpoint unavailable",
    "/health error",
    "the handshake was not completed within",
    "slow fdatasync",
];

struct Observed {
    name: String,
    pid: u32,
    metrics: (SocketAddr, &'static str),
    log: PathBuf,
    data: Option<PathBuf>,
}

fn processes(site: &Site) -> Vec<Observed> {
    let members = MEMBERS.map(|number| site.cluster.member(number)).map(|member| Observed {
        name: member.name.clone(),
        pid: member.pid().unwrap_or(0),
        metrics: (member.address(), "/metrics"),
        log: member.dir().join("log"),
        data: Some(member.data_dir()),
    });
    let proxies = [
        ("the gRPC proxy", &site.grpc_proxy, "/proxy/metrics"),
        ("the v2 proxy", &site.v2_proxy, "/metrics"),
    ]
    .map(|(name, proxy, path)| Observed {
        name: name.to_owned(),
        pid: proxy.child.id(),
        metrics: (proxy.metrics, path),
        log: proxy.log.clone(),
        data: None,
    });
    members.into_iter().chain(proxies).collect()
}

pub(super) fn size_on_disk(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size_on_disk(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

impl Observed {
    /// In the order of [`RESOURCES`].
    fn measure(&self) -> anyhow::Result<[u64; RESOURCES.len()]> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid))?;
        let field = |name: &str| {
            status
                .split_once(name)
                .and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok())
                .context("it has exited")
        };
        let request = http1::encode_request("GET", self.metrics.1, &[], None);
        let page = http1::send_on_new_connection(self.metrics.0, &request, REQUEST_TIMEOUT)?.body_text();
        let [all, wal] = ["", "member/wal"]
            .map(|part| self.data.as_ref().map_or(0, |dir| size_on_disk(&dir.join(part)) >> 10));
        Ok([
            field("RssAnon:")?,
            fs::read_dir(format!("/proc/{}/fd", self.pid))?.count() as u64,
            field("Threads:")?,
            page.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).count() as u64,
            wal,
            all.saturating_sub(wal),
        ])
    }
}

#[derive(Default)]
pub(super) struct Observations {
    /// For each process, its measurements with their days.
    samples: BTreeMap<String, Vec<(u32, [u64; RESOURCES.len()])>>,
    /// How much of each log was read.
    log_bytes: BTreeMap<String, usize>,
    /// For each message, how often it was logged, and its first line.
    warnings: BTreeMap<String, (usize, String)>,
}

impl Observations {
    /// Scrapes all processes.
    pub(super) fn measure(&mut self, site: &Site, day: u32) -> anyhow::Result<()> {
        for process in processes(site) {
            let sample = process.measure().context(process.name.clone())?;
            self.samples.entry(process.name).or_default().push((day, sample));
        }
        Ok(())
    }

    /// Reads the new lines of the logs. Their warnings count if the cluster `was_healthy` since the last call.
    pub(super) fn read_logs(&mut self, site: &Site, was_healthy: bool) -> anyhow::Result<()> {
        for Observed { name, log, .. } in processes(site) {
            let text = fs::read_to_string(log)?;
            let end = text.rfind('\n').map_or(0, |at| at + 1);
            let start = self.log_bytes.insert(name.clone(), end).unwrap_or(0);
            for line in
                text[start..end].lines().filter(|line| was_healthy && !line.starts_with(r#"{"level":"info""#))
            {
                if !EXPLAINED_BY_JUMPS.iter().any(|text| line.contains(text)) {
                    let message = serde_json::from_str::<serde_json::Value>(line).unwrap_or_default()["msg"]
                        .to_string();
                    self.warnings.entry(message).or_insert_with(|| (0, format!("{name}: {line}"))).0 += 1;
                }
            }
        }
        Ok(())
    }

    /// What has grown, and the warnings.
    pub(super) fn findings(&self, last_day: u32) -> Vec<String> {
        let mut findings: Vec<_> = self
            .warnings
            .values()
            .map(|(count, line)| format!("{count} warnings like that of {line}"))
            .collect();
        for (name, samples) in &self.samples {
            for (at, (resource, tolerance)) in RESOURCES.into_iter().enumerate() {
                let of_day =
                    |day| samples.iter().filter(move |sample| sample.0 == day).map(|sample| sample.1[at]);
                let ranges: Vec<_> =
                    (1..=last_day).filter_map(|day| Some(of_day(day).min()?..=of_day(day).max()?)).collect();
                let text = format!("{name} has {resource} by day: {ranges:?}");
                eprintln!("{text}");
                // Flushes and compactions make these rise and fall.
                if of_day(last_day).min() > (2..=4).flat_map(of_day).max().map(|early| early + tolerance) {
                    findings.push(text);
                }
            }
        }
        findings
    }
}

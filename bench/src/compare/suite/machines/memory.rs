//! Updates, paged lists and compactions on one member with a memory limit.
//!
//! Each write is a single put, because etcd limits the log in its memory by entries, and transactions would make those large.

use anyhow::{Result, ensure};
use proto::etcdserverpb::RangeRequest;

use super::{figure, table};
use crate::compare::server::ServerProcess;
use crate::compare::suite::client::Client;
use crate::compare::table::kib_to_mib;
use crate::load::{self, EndCondition, LoadPlan};
use crate::stream::Measurement;
use crate::workload::{LoadKind, WorkloadSpec};

const CLIENTS: usize = 64;
const PAGE_KEYS: i64 = 500;
/// A pass has one put per key up to this number, so that it does not take as long as the fill of a large database.
const PASS_PUTS_MAX: u64 = 12_500;

/// The data, and how long it is used.
#[derive(Clone, Copy)]
pub(super) struct UpdateLoad {
    pub(super) keys: u64,
    pub(super) value_bytes: usize,
    /// The number of passes after the fill.
    pub(super) passes: u64,
}

pub(super) async fn measure(server: &ServerProcess, updates: UpdateLoad) -> Result<Vec<Measurement>> {
    let ran = run_passes(&server.client_address(), updates).await;
    let is_killed = server.machine().oom_kills()? > 0;
    if !is_killed {
        ran?;
    }
    let peak = kib_to_mib(server.machine().peak_anonymous_bytes() >> 10);
    Ok(vec![figure(table::KILLED, f64::from(is_killed)), figure(table::PEAK_ANON, peak)])
}

async fn run_passes(authority: &str, updates: UpdateLoad) -> Result<()> {
    let plan = |kind, seed, puts| LoadPlan {
        until: EndCondition::Calls(puts),
        ..LoadPlan::new(WorkloadSpec {
            kind,
            keys: updates.keys,
            key_bytes: 8,
            value_bytes: updates.value_bytes,
            compressible: true,
            clients: CLIENTS,
            seed,
            endpoints: vec![authority.to_owned()],
        })
    };
    run_puts(&plan(LoadKind::FillEach, 0, updates.keys)).await?;
    let client = Client::connect(authority, None).await?;
    for pass in 1..=updates.passes {
        let revision = client.current_revision().await?;
        run_puts(&plan(LoadKind::Put, pass, updates.keys.min(PASS_PUTS_MAX))).await?;
        let all = RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            limit: PAGE_KEYS,
            ..RangeRequest::default()
        };
        let mut listed = 0_u64;
        let list = client.range_in_pages(all, |_, page| {
            listed += page.kvs.len() as u64;
            Ok(())
        });
        list.await?;
        ensure!(listed == updates.keys, "a list has {listed} keys, not {}", updates.keys);
        client.compact(revision, false).await?;
    }
    Ok(())
}

async fn run_puts(plan: &LoadPlan) -> Result<()> {
    let report = load::run(plan).await?;
    ensure!(report.failures == 0, "puts failed: {:?}", report.failure_texts);
    Ok(())
}

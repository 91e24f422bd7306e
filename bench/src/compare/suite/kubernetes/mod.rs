//! The Kubernetes suite: three API servers send a mix of requests at a fixed rate to three members with mutual TLS.
//!
//! A cluster is filled once, and all rounds run on it. A round ends when all its responses and events have arrived, so
//! the next one can compact up to its start without breaking a list or a watch.

mod requests;

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use self::requests::ApiServerModel;
use super::client::{Client, prefix_watch_request};
use super::objects::ObjectGenerator;
use crate::compare::cases::rotated_system_order;
use crate::compare::certificates::Certificates;
use crate::compare::cluster::Cluster;
use crate::compare::server;
use crate::compare::settings::Settings;
use crate::compare::systems::ServerProgram;
use crate::compare::table::{ComparisonResults, ScenarioRun, kib_to_mib};
use crate::proc;
use crate::stream::{CpuMeter, Measurement, PerformanceGoal};
use crate::workload::Rng;

const MEMBERS: usize = 3;
/// Number of concurrent writes while a cluster is filled.
const FILLERS: u64 = 128;
/// With more requests in flight, the cluster does not sustain the rate.
const IN_FLIGHT_MAX: usize = 4096;
/// Timeout for responses and events after a round's last request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Anonymous memory is read once per this number of requests: the kernel records no peak for it.
const MEMORY_SAMPLE_REQUESTS: u64 = 100;

/// The kinds of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Update,
    Create,
    Get,
    List,
    Grant,
}

/// The kind of the request with the number `at`. Of 500 requests, 250 are updates, 197 gets, 50 creates, 2 lists, and
/// one is a lease grant.
fn request_kind(at: u64) -> RequestKind {
    match (at % 500, at % 10) {
        (1, _) => RequestKind::Grant,
        (101 | 351, _) => RequestKind::List,
        (_, 9) => RequestKind::Create,
        (_, 1 | 3 | 5 | 7) => RequestKind::Get,
        _ => RequestKind::Update,
    }
}

/// Measures every size on every system.
pub(super) async fn measure_suite(
    settings: &Settings,
    systems: &[ServerProgram],
    results: &mut ComparisonResults,
) {
    for (at, &megabytes) in settings.megabytes.iter().enumerate() {
        for turn in rotated_system_order(systems.len(), at) {
            let system = &systems[turn];
            if let Err(error) = measure_at_data_size(settings, system, megabytes, &mut results.flows).await {
                results.record_failure(settings.storage_medium(), &format!("{megabytes} MB"), system, &error);
            }
        }
    }
}

async fn measure_at_data_size(
    settings: &Settings,
    system: &ServerProgram,
    megabytes: u64,
    runs: &mut Vec<ScenarioRun>,
) -> Result<()> {
    // Dropped last: the servers must have exited before their directory is deleted.
    let dir = settings.temp_dir(settings.storage_medium())?;
    let certificates = Certificates::create(dir.path())?;
    let cluster = Cluster::start_with_certificates(system, dir.path(), MEMBERS, Some(&certificates)).await?;
    let mut clients = Vec::new();
    for server in cluster.servers() {
        let authority = server.tls_client_address().context("a member without TLS")?;
        clients.push(Client::connect(&authority, Some(&certificates.connector)).await?);
    }
    let model = Rc::new(ApiServerModel::new(ObjectGenerator::new(megabytes * 1_000_000)));
    let title =
        format!("{megabytes} MB, {} requests/s for {} s", settings.rate, settings.duration.as_secs_f64());

    eprintln!("bench: {}, writing {megabytes} MB in {} objects", system.name, model.objects.count);
    let begin = Instant::now();
    create_objects(&model, &clients[cluster.leader().await?.index]).await.context("the fill failed")?;
    let filled = [
        Measurement::new("fill s", begin.elapsed().as_secs_f64(), PerformanceGoal::Less),
        Measurement::new(
            "peak RSS of the fill MiB",
            kib_to_mib(cluster.memory_usage()?.peak_kib),
            PerformanceGoal::Less,
        ),
    ];
    if !settings.is_training() {
        server::wait_until_idle(cluster.servers()).await?;
    }

    let mut run =
        LoadDriver { cluster, clients, model, watches: JoinSet::new(), random: Rng(1), rate: settings.rate };
    run.start_watches().await?;
    run.run_round(settings.duration / 3).await.context("the warm-up failed")?;
    for round in 1..=settings.rounds {
        eprintln!("bench: round {round}, {}, {title}", system.name);
        let mut figures = run.run_round(settings.duration).await.with_context(|| format!("round {round}"))?;
        if round == 1 {
            figures.extend(filled.clone());
        }
        runs.push(ScenarioRun::new(settings, system, round, &title, figures));
    }
    if settings.is_training() {
        run.watches.shutdown().await;
        run.clients.clear();
        run.cluster.stop().await?;
    }
    Ok(())
}

/// Creates each object with its own transaction, as Kubernetes does. Batches would make etcd keep all values in its
/// Raft log, which is limited by the number of entries.
async fn create_objects(model: &Rc<ApiServerModel>, client: &Client) -> Result<()> {
    let mut fillers = JoinSet::new();
    for first in 0..FILLERS {
        let (model, client) = (Rc::clone(model), client.clone());
        fillers.spawn_local(async move {
            for number in (first..model.objects.count).step_by(FILLERS as usize) {
                model.update_object(&client, number).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(ended) = fillers.join_next().await {
        ended??;
    }
    Ok(())
}

/// A filled cluster with one client per member.
struct LoadDriver {
    cluster: Cluster,
    clients: Vec<Client>,
    model: Rc<ApiServerModel>,
    watches: JoinSet<Result<()>>,
    random: Rng,
    rate: u64,
}

impl LoadDriver {
    /// Each client watches each resource.
    async fn start_watches(&mut self) -> Result<()> {
        for client in &self.clients {
            // After a linearizable read, this member has applied the whole fill.
            client.current_revision().await?;
            for dir in ObjectGenerator::resource_prefixes() {
                let (model, watch) =
                    (Rc::clone(&self.model), client.watch(prefix_watch_request(&dir)).await?);
                self.watches.spawn_local(async move { model.check_events(watch).await });
            }
        }
        Ok(())
    }

    async fn run_round(&mut self, span: Duration) -> Result<Vec<Measurement>> {
        let term = self.cluster.leader().await?.term;
        let start_revision = self.clients[0].current_revision().await?;
        self.model.grant_event_lease(&self.clients[0]).await?;
        self.model.round.take();
        self.cluster.pids().into_iter().try_for_each(proc::reset_peak_memory)?;
        let meter = CpuMeter::start_for_pids(self.cluster.pids())?;

        let count = (span.as_secs_f64() * self.rate as f64) as u64;
        let mut ticks = interval(Duration::from_secs_f64(1.0 / self.rate as f64));
        let mut requests = JoinSet::new();
        let mut anon_peak_kib = 0;
        for at in 0..count {
            ticks.tick().await;
            self.spawn_request(at, &mut requests);
            if at == count / 10 {
                let client = self.clients[0].clone();
                requests.spawn_local(async move { client.compact(start_revision, false).await });
            }
            if at % MEMORY_SAMPLE_REQUESTS == 0 {
                anon_peak_kib = anon_peak_kib.max(self.cluster.memory_usage()?.anon_kib);
            }
            self.reap_finished_requests(&mut requests)?;
            ensure!(requests.len() < IN_FLIGHT_MAX, "the cluster does not sustain this --rate");
        }
        self.wait_for_responses_and_events(&mut requests).await?;

        let (used, memory) = (meter.usage()?, self.cluster.memory_usage()?);
        ensure!(self.cluster.leader().await?.term == term, "the leader was lost");
        let round = self.model.round.take();
        let cpu_us = used.server_s * 1e6 / count.max(1) as f64;
        let mut figures = vec![Measurement::new("server CPU us/request", cpu_us, PerformanceGoal::Part(3.0))];
        for (timed, stats) in &round.latencies {
            let (name, latency) = (timed.name(), stats.latency());
            figures.push(Measurement::new(
                &format!("{name} p50 ms"),
                latency.p50 / 1000.0,
                PerformanceGoal::Less,
            ));
            figures.push(Measurement::new(
                &format!("{name} p99 ms"),
                latency.p99 / 1000.0,
                PerformanceGoal::Part(2.0),
            ));
        }
        figures.extend([
            Measurement::new("peak RSS MiB", kib_to_mib(memory.peak_kib), PerformanceGoal::Less),
            Measurement::new("final RSS MiB", kib_to_mib(memory.rss_kib), PerformanceGoal::Less),
            Measurement::new(
                "peak anon MiB",
                kib_to_mib(anon_peak_kib.max(memory.anon_kib)),
                PerformanceGoal::Less,
            ),
            Measurement::new("final anon MiB", kib_to_mib(memory.anon_kib), PerformanceGoal::Less),
            Measurement::new("requests/s", count as f64 / used.seconds, PerformanceGoal::More),
            Measurement::new(
                "expired keys",
                round.delete_events as f64 / MEMBERS as f64,
                PerformanceGoal::More,
            ),
        ]);
        figures.extend(used.measurements());
        Ok(figures)
    }

    /// Starts a request without waiting for earlier ones.
    fn spawn_request(&mut self, at: u64, requests: &mut JoinSet<Result<()>>) {
        let client = self.clients[at as usize % MEMBERS].clone();
        let (model, number) = (Rc::clone(&self.model), self.random.next_below(self.model.objects.count));
        requests.spawn_local(async move {
            match request_kind(at) {
                RequestKind::Get => model.get_object(&client, number).await,
                RequestKind::Create => model.create_event(&client).await,
                RequestKind::List => model.list_collection(&client, number).await,
                RequestKind::Grant => model.grant_event_lease(&client).await,
                RequestKind::Update => model.update_object(&client, number).await,
            }
        });
    }

    /// Removes finished requests; returns the first error of a request or a watch.
    fn reap_finished_requests(&mut self, requests: &mut JoinSet<Result<()>>) -> Result<()> {
        while let Some(ended) = requests.try_join_next().or_else(|| self.watches.try_join_next()) {
            ended??;
        }
        Ok(())
    }

    /// Waits for all responses, and until each client has the event of each write.
    async fn wait_for_responses_and_events(&mut self, requests: &mut JoinSet<Result<()>>) -> Result<()> {
        let begin = Instant::now();
        loop {
            self.reap_finished_requests(requests)?;
            let (events, expected) = {
                let round = self.model.round.borrow();
                (round.put_events, round.sent.len() * MEMBERS)
            };
            if requests.is_empty() && events == expected {
                return Ok(());
            }
            let open = requests.len();
            ensure!(
                begin.elapsed() < DRAIN_TIMEOUT,
                "{open} requests are open, and {events} of {expected} events arrived"
            );
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_mix_matches_documentation() {
        let count = |wanted| (500..1000).filter(|&at| request_kind(at) == wanted).count();
        let kinds = [
            RequestKind::Update,
            RequestKind::Get,
            RequestKind::Create,
            RequestKind::List,
            RequestKind::Grant,
        ];
        assert_eq!(kinds.map(count), [250, 197, 50, 2, 1]);
    }
}

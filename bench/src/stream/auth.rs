//! The cost of authentication: puts with a token compared with puts without authentication, and puts while other
//! clients log in with passwords.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::meter::{BESIDE, BackgroundPuts, CpuMeter};
use super::{Figure, Goal, Target};
use crate::call::UnaryClient;
use crate::load::{self, CONNECTIONS, EndCondition, LoadPlan, Report};
use crate::wire::protobuf as pb;
use crate::workload::{LoadKind, WorkloadSpec};

const USER_ADD: &str = "/etcdserverpb.Auth/UserAdd";
const USER_GRANT_ROLE: &str = "/etcdserverpb.Auth/UserGrantRole";
const ROLE_ADD: &str = "/etcdserverpb.Auth/RoleAdd";
const ROLE_GRANT_PERMISSION: &str = "/etcdserverpb.Auth/RoleGrantPermission";
const ENABLE: &str = "/etcdserverpb.Auth/AuthEnable";
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
const ROOT: &[u8] = b"root";
const USER: &[u8] = b"bench";
const PASSWORD: &[u8] = b"a password of some length";
const CLIENTS: usize = 64;
const WARM_UP: Duration = Duration::from_secs(1);
/// Puts with and without a token alternate, so that a machine that becomes slower affects both.
const TURNS: u32 = 3;
const TURN: Duration = Duration::from_secs(3);
/// Logins per second.
const STORM: u32 = 200;
/// Number of connections for the logins.
const STRANGERS: u32 = 50;
/// Periods with and without logins alternate, and medians are shown: the slowest of a thousand puts depends on other
/// load on the machine, with or without logins.
const STORM_TURNS: u32 = 7;
const STORM_TURN: Duration = Duration::from_secs(3);

pub(super) fn put_title() -> String {
    format!("puts by {CLIENTS} clients with a token, and without authentication")
}

pub(super) fn storm_title() -> String {
    format!("{STORM} authentications/s during {} puts/s", BESIDE.per_second)
}

pub(super) async fn measure_put(target: &Target) -> Result<Vec<Figure>> {
    let (mut open_us, mut proved_us, mut open_rate, mut proved_rate) = (0.0, 0.0, 0.0, 0.0);
    found(target).await?;
    for _ in 0..TURNS {
        let open = puts(target, None).await?;
        call(target, None, ENABLE, |_| {}).await?;
        let token = authenticate(target, USER).await?;
        let proved = puts(target, Some(token)).await?;
        let root = authenticate(target, ROOT).await?;
        call(target, Some(&root), "/etcdserverpb.Auth/AuthDisable", |_| {}).await?;
        let turns = f64::from(TURNS);
        open_us += open.server_cpu_us.context("processor time")? / turns;
        proved_us += proved.server_cpu_us.context("processor time")? / turns;
        open_rate += open.throughput / turns;
        proved_rate += proved.throughput / turns;
    }
    Ok(vec![
        Figure::new("server CPU us of a put with a token", proved_us, Goal::Less),
        Figure::new("server CPU us of a put without authentication", open_us, Goal::Less),
        Figure::new("with / without", proved_us / open_us.max(1e-9), Goal::AtMost(1.1)),
        Figure::new("puts/s with a token", proved_rate, Goal::More),
        Figure::new("puts/s without authentication", open_rate, Goal::More),
    ])
}

pub(super) async fn measure_storm(target: &Target) -> Result<Vec<Figure>> {
    found(target).await?;
    call(target, None, ENABLE, |_| {}).await?;
    let token = authenticate(target, USER).await?;
    let puts = async |time| {
        let puts = BackgroundPuts::start_as(target, &BESIDE, Some(&token));
        sleep(time).await;
        Ok::<f64, anyhow::Error>(puts.stop().await?.latency_us.p99 / 1000.0)
    };
    puts(WARM_UP).await?;
    let (mut calm_ms, mut rough_ms, mut turns) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..STORM_TURNS {
        calm_ms.push(puts(STORM_TURN).await?);
        let done = Rc::new(Cell::new(0_u64));
        let mut storm = JoinSet::new();
        for number in 0..STRANGERS {
            let caller = UnaryClient::connect_for(&target.authority, AUTHENTICATE).await?;
            storm.spawn_local(strike(caller, number, Rc::clone(&done)));
        }
        sleep(WARM_UP).await;
        let (before, meter) = (done.get(), CpuMeter::start(target)?);
        rough_ms.push(puts(STORM_TURN).await?);
        turns.push((meter.usage()?, done.get() - before));
        while let Some(ended) = storm.try_join_next() {
            ended?.context("an authentication failed")?;
        }
        storm.shutdown().await;
    }
    let (calm, rough) = (middle(calm_ms), middle(rough_ms));
    let rates = turns.iter().map(|(used, count)| *count as f64 / used.seconds.max(1e-9)).collect();
    let mut figures = vec![
        Figure::new("put p99 ms between", calm, Goal::Less),
        Figure::new("put p99 ms meanwhile", rough, Goal::Less),
        Figure::new("put p99 meanwhile / between", rough / calm.max(1e-9), Goal::AtMost(1.2)),
        Figure::new("authentications/s", middle(rates), Goal::More),
    ];
    figures.extend(turns.pop().context("a turn")?.0.figures());
    Ok(figures)
}

/// The median of an odd number of values.
fn middle(mut values: Vec<f64>) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Repeats logins on one connection at a fixed interval. If a response is late, the missed logins are skipped.
async fn strike(mut caller: UnaryClient, number: u32, done: Rc<Cell<u64>>) -> Result<()> {
    let period = Duration::from_secs(1) * STRANGERS / STORM;
    sleep(period * number / STRANGERS).await;
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut request = Vec::new();
    pb::put_bytes(&mut request, 1, USER);
    pb::put_bytes(&mut request, 2, PASSWORD);
    loop {
        ticks.tick().await;
        caller.call(&request).await?;
        done.set(done.get() + 1);
    }
}

/// Creates root, and a user who may write the keys of the load.
async fn found(target: &Target) -> Result<()> {
    const READ_AND_WRITE: u64 = 2;
    for name in [ROOT, USER] {
        let user = |out: &mut Vec<u8>| {
            pb::put_bytes(out, 1, name);
            pb::put_bytes(out, 2, PASSWORD);
        };
        call(target, None, USER_ADD, user).await?;
        call(target, None, ROLE_ADD, |out| pb::put_bytes(out, 1, name)).await?;
        let grant = |out: &mut Vec<u8>| {
            pb::put_bytes(out, 1, name);
            pb::put_bytes(out, 2, name);
        };
        call(target, None, USER_GRANT_ROLE, grant).await?;
    }
    let permission = |out: &mut Vec<u8>| {
        let mut keys = Vec::new();
        pb::put_number(&mut keys, 1, READ_AND_WRITE);
        pb::put_bytes(&mut keys, 2, b"a");
        pb::put_bytes(&mut keys, 3, b"z");
        pb::put_bytes(out, 1, USER);
        pb::put_bytes(out, 2, &keys);
    };
    call(target, None, ROLE_GRANT_PERMISSION, permission).await.map(drop)
}

async fn authenticate(target: &Target, name: &[u8]) -> Result<String> {
    let answer = call(target, None, AUTHENTICATE, |out| {
        pb::put_bytes(out, 1, name);
        pb::put_bytes(out, 2, PASSWORD);
    });
    let answer = answer.await?;
    let token = pb::messages(&answer, 2).next().context("a token")?;
    Ok(String::from_utf8(token.to_vec())?)
}

async fn call(
    target: &Target,
    token: Option<&str>,
    method: &'static str,
    request: impl FnOnce(&mut Vec<u8>),
) -> Result<Vec<u8>> {
    let mut message = Vec::new();
    request(&mut message);
    let mut caller = UnaryClient::connect_for(&target.authority, method).await?.with_token(token);
    caller.call(&message).await.with_context(|| method)
}

async fn puts(target: &Target, token: Option<String>) -> Result<Report> {
    let workload = WorkloadSpec {
        kind: LoadKind::Put,
        keys: 10_000,
        key_bytes: 12,
        value_bytes: 256,
        clients: CLIENTS,
        seed: 1,
        endpoints: vec![target.authority.clone()],
    };
    let until = EndCondition::Elapsed { warm_up: WARM_UP, measured: TURN };
    let server_pids = vec![target.pid];
    let plan = LoadPlan {
        workload,
        connections: CONNECTIONS,
        rate: None,
        until,
        show_progress: false,
        token,
        server_pids,
    };
    let report = load::run(&plan).await?;
    ensure!(report.failures == 0, "puts failed: {:?}", report.failure_texts);
    Ok(report)
}

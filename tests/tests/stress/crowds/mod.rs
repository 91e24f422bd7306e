//! Searches for crowds of clients that kill a member with a memory limit, or that it does not recover from.
//!
//! A seed gives a mix of idle connections, partial requests, waits, watches, keep-alives, lock waiters, readers and writers over v2,
//! JSON and gRPC. Some of them stop reading. The seed also chooses TLS, an empty or a full store, short losses of the quorum, and a
//! cgroup of 128 or 256 MiB.
//!
//! The crowd grows by half in each of eight steps, up to about 10,000 connections and 100,000 calls. At some step the member pushes
//! back: it refuses, closes connections or makes clients wait. That alone is no failure. After it, every second step is left out.
//! Each step prints the crowd's size, the member's peak of anonymous memory, and how it pushed back.
//!
//! Four *bystanders* connect before the crowd: a v3 watch, a v2 wait that is repeated after each event, a lock with its lease, and a
//! TTL refresh. Seeds that end in 3 or 7 have 700 idle watchers as further bystanders. Instead of a crowd, one very large list or
//! another process in the cgroup fills their memory.
//!
//! A seed fails in these cases:
//!
//! - A bystander loses its connection, an event or its key.
//! - The member dies, or does not serve a read, a write and a new watch after the crowd has left.
//! - A watcher that reads, and whose stream the member has not ended, gets too few events.
//! - The member pushes back in a step that the program in `SOAK_CONTROL` serves within three quarters of the limit.
//!
//! | variable | meaning | default in `make soak`, as root |
//! |---|---|---|
//! | `SOAK_SEED` | the first seed | 0 |
//! | `SOAK_CROWDS` | the number of seeds. Add `SOAK_CYCLES=0` to run only crowds | 50 |
//! | `SOAK_CONTROL` | the absolute path of another `kvorum`, such as the last release, which gets each crowd first | none |
//!
//! A seed fixes the crowd, but not the order in which its requests arrive. So the result of a step near a limit can differ between runs.

mod bystanders;
mod client;
mod codec;
mod crowd;
mod http2;
mod member;
mod mix;
mod request;
mod single_cause;

use std::env;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tests::ServerBinary;

use self::bystanders::Bystanders;
use self::crowd::Crowd;
use self::member::LimitedMember;
use self::mix::{Mix, STEPS};
use crate::soak::number_from_env;

const OPEN_FILES_MIN: u64 = 16_384;
/// It sends small events to thousands of streams, after lock waiters have used up the memory.
const SMALL_EVENTS_SEED: u64 = 34;
/// Clients count as waiting if no byte has moved for this long.
const WAITING_TIMEOUT: Duration = Duration::from_millis(700);
/// The same where waiting is a failure.
const TIMEOUT: Duration = Duration::from_secs(15);

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn crowds_kill_no_member_needs_root() -> anyhow::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    ensure!(maximum.is_none_or(|files| files >= OPEN_FILES_MIN), "crowds need {OPEN_FILES_MIN} open files");
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let program = ServerBinary::kvorum()?;
    let control = env::var_os("SOAK_CONTROL").map(|path| ServerBinary { path: path.into(), ..program });
    let first = number_from_env("SOAK_SEED")?.unwrap_or(0);
    let count = number_from_env("SOAK_CROWDS")?;
    let seeds = first..first.saturating_add(count.unwrap_or(8));
    let mut failed = Vec::new();
    for seed in seeds.chain(count.is_none().then_some(SMALL_EVENTS_SEED)) {
        let mix = Mix::generate(seed);
        eprintln!("seed {seed}: {mix}");
        let required = control
            .as_ref()
            .filter(|_| mix.single_cause.is_none())
            .map_or(Ok(0), |control| count_served_steps(control, &mix));
        if let Err(error) = required.and_then(|required| check_crowd(&program, &mix, required)) {
            eprintln!("FOUND with seed {seed}: {error:#}");
            eprintln!("Repeat it with `make soak SOAK_SEED={seed} SOAK_CYCLES=0 SOAK_CROWDS=1`.");
            failed.push(seed);
        }
    }
    ensure!(failed.is_empty(), "the crowds of these seeds have failed: {failed:?}");
    Ok(())
}

/// The number of steps that `control` serves within three quarters of its limit.
fn count_served_steps(control: &ServerBinary, mix: &Mix) -> anyhow::Result<usize> {
    let member = LimitedMember::start(control, mix)?;
    member.prepare(mix)?;
    let mut crowd = Crowd::new(&member, mix)?;
    let mut served = 0;
    while served < STEPS
        && crowd.run_step(served + 1, WAITING_TIMEOUT)?
        && member.peak_bytes() <= mix.limit / 4 * 3
    {
        served += 1;
    }
    eprintln!("  the control has served {served} steps within three quarters of its limit");
    Ok(served)
}

fn check_crowd(program: &ServerBinary, mix: &Mix, required_steps: usize) -> anyhow::Result<()> {
    let member = LimitedMember::start(program, mix)?;
    let bystanders = Bystanders::start(member.address)?;
    let result = member.prepare(mix).context("before the first step").and_then(|()| match mix.single_cause {
        Some(cause) => {
            single_cause::check(&member, mix, cause).and_then(|()| member.wait_serving()).map(|()| STEPS)
        }
        None => raise_crowd(&member, mix, required_steps),
    });
    // A dead member explains any other error.
    member.check_alive()?;
    let served = result?;
    ensure!(served >= required_steps, "the member served {served} steps, and the control {required_steps}");
    bystanders.finish()
}

/// Returns the number of steps before the first push-back.
fn raise_crowd(member: &LimitedMember, mix: &Mix, required_steps: usize) -> anyhow::Result<usize> {
    let mut crowd = Crowd::new(member, mix)?;
    let mut served = 0;
    for step in 1..=STEPS {
        let has_pushed_back = served + 1 < step;
        // Steps in which clients wait take long, so every second one is left out.
        if crowd.is_blocked || (has_pushed_back && step % 2 != STEPS % 2) {
            continue;
        }
        let timeout = if !has_pushed_back && step <= required_steps { TIMEOUT } else { WAITING_TIMEOUT };
        if crowd.run_step(step, timeout)? && !has_pushed_back {
            served = step;
        }
        member.check_alive()?;
    }
    crowd.check_events_and_leave()?;
    member.wait_serving()?;
    Ok(served)
}

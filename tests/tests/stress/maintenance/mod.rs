//! Real clients keep their logins, leases, locks and watches while one member at a time is restarted or replaced.
//!
//! The test prints what each of seven applications has noticed. It fails if one of them hangs, if it loses a login, a lease, a lock
//! or a watch, or if an event or a write is lost or repeated. Failed requests are only counted, because docs/guarantees.md does not
//! rule them out. The part installs HAProxy and nginx's stream module from Debian, and etcd3 from npm.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `MAINTENANCE_RESTARTS` | the number of rolling restarts, each followed by `move-leader` | 20 |
//! | `MAINTENANCE_REPLACEMENTS` | the number of replacements, of the leader and of a follower in turn | 5 |
//!
//! With `CLUSTER_OF=etcd`, the same workload runs against the program in `ETCD_BINARY`. The test then prints etcd's counts, and fails.

mod application;
mod balancer;
mod counts;
mod operator;

use std::thread;
use std::time::Duration;

use ::tests::cluster::program_under_test;
use ::tests::until;
use anyhow::ensure;

use self::application::{Api, Application};
use self::balancer::Balancer;
use self::counts::{LAST_VALUE, Violations, WATCHES};
use self::operator::Operator;
use crate::soak::number_from_env;

const MEMBERS: usize = 3;
const LEASE_TTL_SECONDS: u64 = 20;
const TIMEOUT: Duration = Duration::from_mins(1);

/// The time from a member's becoming healthy to the next stop.
const PAUSE: Duration = Duration::from_secs(3);

/// How many errors of one kind are printed for each application.
const EXAMPLES_MAX: usize = 5;

#[test]
#[ignore = "make test-full PART=maintenance: takes long, and needs client libraries, HAProxy and nginx"]
fn applications_keep_their_state_through_restarts_and_replacements() -> anyhow::Result<()> {
    let restarts = number_from_env("MAINTENANCE_RESTARTS")?.unwrap_or(20);
    let replacements = number_from_env("MAINTENANCE_REPLACEMENTS")?.unwrap_or(5);
    let mut operator = Operator::start(&program_under_test()?)?;
    let balancer = |program| Balancer::start(program, &operator.urls, operator.cluster.dir());
    let balancers = [balancer("haproxy")?, balancer("nginx")?];
    let applications = start_applications(&operator, &balancers)?;

    // The quiet watches must be older than the history even in a short run.
    while operator.compactions == 0 {
        operator.compact(0)?;
        pause(&applications);
    }
    for _ in 0..restarts {
        for number in 0..MEMBERS {
            operator.restart(number)?;
            pause(&applications);
        }
        operator.move_leader()?;
    }
    for round in 0..replacements as usize {
        let leader_or_follower = (operator.leader()? + round % 2) % MEMBERS;
        operator.replace(leader_or_follower)?;
        pause(&applications);
    }
    applications.iter().try_for_each(Application::stop_writing)?;
    operator.wait_lease_expiry()?;
    send_last_events(&operator, &applications)?;

    eprintln!(
        "{restarts} rolling restarts, {replacements} replacements, {} compactions",
        operator.compactions
    );
    let mut affected = Vec::new();
    for application in applications {
        let violations = Violations::count(&application, &operator)?;
        print_counts(&application, &violations);
        if violations != Violations::default() || application.has_hung.get() {
            affected.push(application.name.clone());
        }
    }
    ensure!(affected.is_empty(), "the maintenance has affected {}", affected.join(", "));
    operator.cluster.mark_passed()
}

fn start_applications(operator: &Operator, balancers: &[Balancer]) -> anyhow::Result<Vec<Application>> {
    let (dir, members) = (operator.cluster.dir(), operator.urls.join(","));
    let mut applications = Vec::new();
    for (client, api) in [("etcdctl", Api::V3), ("npm-etcd3", Api::V3), ("python-etcd", Api::V2)] {
        applications.push(Application::start(client, api, "direct", &members, dir)?);
    }
    for balancer in balancers {
        for (client, api) in [("curl-json", Api::V3), ("curl-v2", Api::V2)] {
            applications.push(Application::start(client, api, balancer.program, &balancer.url, dir)?);
        }
    }
    Ok(applications)
}

/// Lets the applications work, until each has had another write acknowledged.
fn pause(applications: &[Application]) {
    let before: Vec<_> =
        applications.iter().map(|application| application.reported("written").len()).collect();
    // Reason to sleep: the pace is part of the workload. npm's etcd3 avoids a failed member for five seconds, so
    // a rolling restart within that time would leave it none.
    thread::sleep(PAUSE);
    for (application, count) in applications.iter().zip(before) {
        application.wait_unless_hung(count, "written");
    }
}

/// Writes one more event for each watch, and waits for those that have not ended.
fn send_last_events(operator: &Operator, applications: &[Application]) -> anyhow::Result<()> {
    let watches = || applications.iter().flat_map(|application| WATCHES.map(|watch| (application, watch)));
    for (application, watch) in watches() {
        operator.write(application.api, &application.key(watch), LAST_VALUE)?;
    }
    let is_done = |(application, watch): (&Application, &str)| {
        application.reported(watch).iter().any(|value| value == LAST_VALUE)
            || !application.reported(&format!("{watch}-ended")).is_empty()
    };
    if until(TIMEOUT, || watches().all(is_done).then_some(())).is_none() {
        eprintln!("a watch is silent without an error, and counts as lost");
    }
    Ok(())
}

fn print_counts(application: &Application, violations: &Violations) {
    let [written, failed] = ["written", "failed"].map(|kind| application.reported(kind).len());
    eprintln!(
        "{}: {written} acknowledged writes, {failed} failed requests, {violations:?}",
        application.name
    );
    for kind in ["failed", "quiet-ended", "busy-ended", "note"] {
        for detail in application.reported(kind).iter().take(EXAMPLES_MAX) {
            eprintln!("    {kind}: {detail}");
        }
    }
}

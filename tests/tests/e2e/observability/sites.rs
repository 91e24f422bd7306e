//! What the console shows about sites, and the paused switchover that this test and that of the alerts look at.

use ::tests::cluster::ClusterConfig;
use ::tests::cluster::sites::{self, WEST};
use ::tests::json::call_v3;
use ::tests::{Cluster, ServerBinary, browser, until};
use anyhow::Context as _;
use serde_json::{Value, json};

use super::prometheus::TIMEOUT;

/// Starts a voter in the east and two members in the west. The west is the active site, but gets no vote, because its
/// second member is down.
pub(super) fn start_paused_switchover() -> anyhow::Result<Cluster> {
    let mut cluster = sites::start_east(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let failpoint = ("KVORUM_FAILPOINT".to_owned(), "before-site-step:1".to_owned());
    cluster.member_mut(0).setup.environment.push(failpoint);
    let west = sites::prepare_standby(&mut cluster, WEST, 2)?;
    sites::start_standby(&mut cluster, &west)?;
    let has_crashed = || {
        // The leader may crash before it answers.
        drop(call_v3(cluster.member(0).address(), "site/promote", &json!({"site": WEST})));
        (!cluster.member_mut(0).is_running()).then_some(())
    };
    until(TIMEOUT, has_crashed).context("the leader takes no step")?;
    cluster.member_mut(0).wait_exit()?;
    cluster.member_mut(2).kill()?;
    cluster.member_mut(0).setup.environment.pop();
    cluster.restart(0)?;
    sites::wait_list(&cluster, 0, |list| list.is_switching)?;
    Ok(cluster)
}

#[test]
#[ignore = "make test-interop: needs Chromium"]
fn console_shows_sites_switchover_and_lag() -> anyhow::Result<()> {
    let cluster = start_paused_switchover()?;
    let member = |at: usize| {
        let member = cluster.member(at);
        json!({"url": member.setup.client_url(), "pid": member.pid(), "leads": at == 0})
    };
    browser::run_script("sites.js", &(0..2).map(member).collect::<Value>(), cluster.dir())?;
    cluster.mark_passed()
}

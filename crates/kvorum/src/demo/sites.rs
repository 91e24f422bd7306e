//! `kvorum demo --sites`: the typed commands for a switchover and a failover, and the advice on what to type next.
//!
//! INVARIANT: the advice depends only on the state of the members, so it is right after any order of commands.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use client::{Client, ClientError};
use proto::kvorumpb::{SiteListRequest, SiteListResponse, SitePromoteRequest};
use tokio::time::sleep;

use super::cluster::{Cluster, child_command};
use super::{POLL_INTERVAL, print_line, show_status, stdin_lines};

pub(super) const COMMANDS: &str = "Commands: promote or recover with east or west; stop, kill or start with a site or a \
                                   member; status; quit (or Ctrl-C).";
const ADVICE_INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(20));

/// The first leader's site becomes active, and that may be west.
pub(super) async fn activate_east(cluster: &mut Cluster, client: &Client) {
    while list(cluster, client).await.is_none_or(|list| list.active != "east" || list.is_switching) {
        drop(promote(client, "east").await);
        sleep(ADVICE_INTERVAL).await;
    }
}

/// Returns at `quit`. No command waits for the members, because they may need the next command.
pub(super) async fn run_commands(cluster: &mut Cluster, client: &Client) -> io::Result<()> {
    let (mut lines, mut shown) = (stdin_lines(), String::new());
    loop {
        let line = tokio::select! {
            Some(line) = lines.recv() => line,
            text = next_advice(cluster, client) => {
                if text != shown {
                    print_line(&text);
                    shown = text;
                }
                continue;
            }
        };
        shown.clear();
        match (&line.split_whitespace().collect::<Vec<_>>()[..], list(cluster, client).await) {
            (["quit" | "q" | "exit"], _) => return Ok(()),
            (["status"], list) => {
                show_status(cluster, client).await;
                list.iter().for_each(show_lag);
            }
            (["promote", "east" | "west"], None) => print_line("A switchover needs a leader."),
            (["promote", site], Some(list)) if *site == list.active => {
                print_line("That site is already active.");
            }
            (["promote", site @ ("east" | "west")], _) => {
                print_line(&format!("$ kvorumctl site promote {site}"));
                promote(client, site).await.unwrap_or_else(|error| print_line(&format!("Error: {error}")));
            }
            (["recover", site @ ("east" | "west")], _) => recover(cluster, site).await?,
            ([action @ ("start" | "stop" | "kill"), name], list) if !cluster.find(name).is_empty() => {
                for number in cluster.find(name) {
                    // Only a recovery removes members.
                    if *action == "start"
                        && list.as_ref().is_some_and(|list| !has_member(list, cluster, number))
                    {
                        run_recover(cluster, number, "--rejoin", false).await?;
                    }
                    cluster.run_action(action, number)?;
                }
            }
            _ => print_line(COMMANDS),
        }
    }
}

async fn promote(client: &Client, site: &str) -> Result<(), ClientError> {
    let request = SitePromoteRequest { site: site.to_owned(), accept_fewer_failures: false };
    client.call(request, TIMEOUT).await.map(drop)
}

async fn recover(cluster: &mut Cluster, site: &str) -> io::Result<()> {
    let (survivors, lost) = (cluster.find_up(site), format!("--lost={}", other_site(site)));
    for (number, count) in survivors.iter().zip(1..) {
        // Only the best survivor passes a dry run. If none does, the last one shows the refusal.
        if count == survivors.len() || run_recover(cluster, *number, &lost, true).await? {
            return run_recover(cluster, *number, &lost, false).await.map(drop);
        }
    }
    print_line(&format!("{site} is down. `recover` takes the name of the site that has survived."));
    Ok(())
}

/// Returns whether `kvorum recover` succeeds for this member. A dry run is not shown.
async fn run_recover(cluster: &Cluster, number: usize, flag: &str, is_dry_run: bool) -> io::Result<bool> {
    let (mut command, dir) = (child_command()?, cluster.data_dir(number));
    command.args(["recover", flag, "--yes", "--data-dir"]).arg(&dir);
    if is_dry_run {
        command.arg("--dry-run").stdout(Stdio::null()).stderr(Stdio::null());
    } else {
        print_line(&format!("$ kvorum recover {flag} --yes --data-dir {}", dir.display()));
    }
    let mut child = command.spawn()?;
    while child.try_wait()?.is_none() {
        sleep(POLL_INTERVAL).await;
    }
    Ok(child.wait()?.success())
}

fn show_lag(list: &SiteListResponse) {
    for site in list.sites.iter().filter(|site| site.name != list.active) {
        let lag = u64::try_from(site.lag_micros)
            .map_or("an unknown time".to_owned(), |lag| format!("{} ms", lag / 1000));
        print_line(&format!("{} lags by {lag}. A failover would lose the writes of that time.", site.name));
    }
}

async fn next_advice(cluster: &mut Cluster, client: &Client) -> String {
    sleep(ADVICE_INTERVAL).await;
    let down = ["east", "west"].into_iter().find(|site| cluster.find_up(site).len() < 3);
    let start = down.map_or_default(|site| format!(" Type `start {site}` to bring its members back."));
    let Some(list) = list(cluster, client).await else {
        let Some(lost) = down
            .filter(|site| cluster.find_up(site).is_empty() && cluster.find_up(other_site(site)).len() == 3)
        else {
            return format!("There is no leader.{start}");
        };
        let site = other_site(lost);
        return format!(
            "{lost} is lost, and writes fail. Type `recover {site}` to fail over, or `start {lost}`."
        );
    };
    let (active, standby) = (list.active.as_str(), other_site(&list.active));
    let ready = list.sites.iter().flat_map(|site| site.members.iter().map(|one| (site.name == active, one)));
    let ready = ready.filter(|(votes, one)| one.problem.is_empty() && one.is_learner != *votes).count();
    let up = cluster.find_up(active).len() + cluster.find_up(standby).len();
    match down {
        _ if ready < up => format!(
            "{active} is active. Members are joining or changing their votes: {ready} of {up} are ready."
        ),
        Some(_) => format!("{active} is active.{start}"),
        None => format!(
            "{active} is active, and {standby} is the standby. Type `promote {standby}` to switch over, or `kill {active}` to lose the site."
        ),
    }
}

/// The leader's list.
async fn list(cluster: &mut Cluster, client: &Client) -> Option<SiteListResponse> {
    let leader = cluster.leader(client).await?;
    client.for_endpoint(&cluster.members[leader].client).call(SiteListRequest::default(), TIMEOUT).await.ok()
}

fn has_member(list: &SiteListResponse, cluster: &Cluster, number: usize) -> bool {
    list.sites.iter().flat_map(|site| &site.members).any(|one| one.name == cluster.members[number].name)
}

fn other_site(site: &str) -> &'static str {
    if site == "east" { "west" } else { "east" }
}

//! `kvorum demo`: a cluster to try things on, with typed commands that stop and start its members.

mod cluster;
mod sample;
mod sites;

use std::error::Error;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use client::{Client, Config};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::demo::cluster::{Cluster, MEMBER_ARGUMENT};

const USAGE: &str = "usage: kvorum demo [--sites] [--data-dir DIR]\nWith --sites, there are two sites, to try a switchover and a \
                     failover.\nWith --data-dir, the data is kept there, and there are no samples.";
const COMMANDS: &str = "Type `kill leader` to watch a failover. Commands: stop, kill or start with 0, 1, 2 or leader; status; \
                        quit (or Ctrl-C).";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// Runs the subcommand with the arguments after `demo`.
pub(crate) fn run(words: &[String]) -> Result<(), Box<dyn Error>> {
    let (sites, words): (Vec<_>, Vec<_>) = words.iter().cloned().partition(|word| word == "--sites");
    let has_sites = !sites.is_empty();
    let kept = match &words[..] {
        [] => None,
        [word, flags @ ..] if word == MEMBER_ARGUMENT => return Err(cluster::exec_member(flags).into()),
        [flag] if flag == "--help" || flag == "-h" => return Ok(writeln!(io::stdout(), "{USAGE}")?),
        [flag, folder] if flag == "--data-dir" => Some(folder.as_str()),
        [flag] => Some(flag.strip_prefix("--data-dir=").ok_or(USAGE)?),
        _ => return Err(USAGE.into()),
    };
    stdx::check_unquoted_path("--data-dir", kept.unwrap_or_default())?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let mut hangup = signal(SignalKind::hangup())?;
        let temporary = tempfile::Builder::new().prefix("kvorum-demo-").tempdir()?;
        let folder = kept.map_or(temporary.path(), Path::new);
        let mut cluster = Cluster::new(folder, kept.is_none(), has_sites)?;
        tokio::select! {
            done = run_demo_cluster(&mut cluster, folder, kept.is_none(), has_sites) => done,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
            _ = hangup.recv() => Ok(()),
        }
    })
}

async fn run_demo_cluster(
    cluster: &mut Cluster,
    folder: &Path,
    has_samples: bool,
    has_sites: bool,
) -> Result<(), Box<dyn Error>> {
    let endpoints: Vec<_> = cluster.members.iter().map(|member| member.client.clone()).collect();
    let urls: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
    let client = Client::new(Config { endpoints, ..Config::default() });
    // In data that was kept, a site may be waiting for a command.
    let resumes_sites = has_sites && cluster.data_dir(0).exists();
    (0..urls.len()).try_for_each(|number| cluster.start(number))?;
    for number in (0..urls.len()).filter(|_| !resumes_sites) {
        tokio::time::timeout(START_TIMEOUT, wait_ready(cluster, number))
            .await
            .map_err(|_| "no leader was elected")??;
    }
    if has_sites && !resumes_sites {
        let activation = tokio::time::timeout(START_TIMEOUT, sites::activate_east(cluster, &client));
        activation.await.map_err(|_| "east has not become the active site")?;
    }
    if has_samples {
        sample::write_sample_keys(&client).await?;
        tokio::spawn(sample::generate_traffic(client.clone()));
    }
    let fate = if has_samples { "deleted at the end" } else { "kept" };
    let (title, commands) = if has_sites {
        ("Six members run at the sites east and west.", sites::COMMANDS)
    } else {
        ("Three members are ready.", COMMANDS)
    };
    print_line(&format!(
        "{title}\n\n  Console    {}/ui/\n  Endpoints  {}\n  Data, logs {} ({fate})\n\nTry in another \
         terminal:\n\n  kvorumctl --endpoints={0} status\n  curl {0}/v2/keys/message -X PUT -d value=hello\n\n{commands}",
        urls[0],
        urls.join(","),
        folder.display()
    ));
    if has_sites {
        return Ok(sites::run_commands(cluster, &client).await?);
    }
    let mut lines = stdin_lines();
    while let Some(line) = lines.recv().await {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["quit" | "q" | "exit"] => return Ok(()),
            ["status"] => show_status(cluster, &client).await,
            [action @ ("stop" | "kill" | "start"), name] => {
                run_member_command(cluster, &client, action, name).await?;
            }
            [] => {}
            _ => print_line(COMMANDS),
        }
    }
    // Without a terminal, only a signal ends it.
    std::future::pending().await
}

/// Waits until a member serves, which it does once there is a leader.
async fn wait_ready(cluster: &mut Cluster, number: usize) -> Result<(), String> {
    let url = cluster.members[number].client.to_string();
    while !transport::get_url(&url, "/health", None, START_TIMEOUT)
        .await
        .is_ok_and(|answer| answer.status == 200)
    {
        if let Some(ended) = (0..cluster.members.len()).find(|number| !cluster.is_running(*number)) {
            let log = std::fs::read_to_string(cluster.log_path(ended)).unwrap_or_default();
            return Err(format!(
                "{} has exited: {}",
                cluster.members[ended].name,
                log.lines().last().unwrap_or_default()
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn run_member_command(
    cluster: &mut Cluster,
    client: &Client,
    action: &str,
    name: &str,
) -> io::Result<()> {
    let meant = match name {
        "leader" => cluster.leader(client).await,
        _ => name.trim_start_matches("infra").parse().ok().filter(|number| *number < cluster.members.len()),
    };
    let Some(number) = meant else {
        print_line(if name == "leader" { "There is no leader." } else { COMMANDS });
        return Ok(());
    };
    cluster.run_action(action, number)?;
    let outcome = if action == "start" {
        "runs".to_owned()
    } else {
        format!("is down; `start {number}` brings it back")
    };
    print_line(&format!("infra{number} {outcome}."));
    Ok(())
}

async fn show_status(cluster: &mut Cluster, client: &Client) {
    for number in 0..cluster.members.len() {
        let (role, member) = (cluster.role(client, number).await, &cluster.members[number]);
        print_line(&format!("{}  {role:<9}  {}/ui/", member.name, member.client));
    }
}

fn stdin_lines() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
    });
    receiver
}

fn print_line(text: &str) {
    // This fails if the pipe is closed; then nobody reads the output.
    drop(writeln!(io::stdout(), "{text}"));
}

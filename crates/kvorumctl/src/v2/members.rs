//! `member`: manages the members through the v2 API.

use std::fmt::Write as _;

use clap::{Args, Subcommand};
use client::Method;
use serde_json::{Value, json};

use super::error::plain_error;
use super::output::str_field;
use super::session::{RequestBody, V2Reply, V2Session, resource_path, string_list};
use crate::error::{CliError, CliResult};
use crate::output::{print, print_line};

const MEMBERS_PATH: &str = "/v2/members";

#[derive(Debug, Subcommand)]
pub(super) enum MemberCommand {
    /// List all members.
    List,
    /// Add a member, and print how to start it.
    Add(MemberArgs),
    /// Remove a member.
    Remove(MemberArgs),
    /// Change the peer URLs of a member.
    Update(MemberArgs),
}

#[derive(Debug, Args)]
pub(super) struct MemberArgs {
    #[arg(value_name = "WORDS")]
    args: Vec<String>,
}

impl MemberCommand {
    pub(super) async fn run(self, session: &V2Session) -> CliResult {
        match self {
            Self::List => list(session).await,
            Self::Add(words) => add(session, &words.args).await,
            Self::Remove(words) => remove(session, &words.args).await,
            Self::Update(words) => update(session, &words.args).await,
        }
    }
}

async fn fetch_members(session: &V2Session) -> Result<Vec<Value>, CliError> {
    let reply = check_reply(session.send(Method::GET, MEMBERS_PATH, RequestBody::Empty).await?)?;
    Ok(reply.body["members"].as_array().cloned().unwrap_or_default())
}

/// Returns the response, or a failure if it is an error. Like etcdctl, shows the message of the member only for some
/// status codes.
fn check_reply(reply: V2Reply) -> Result<V2Reply, CliError> {
    match reply.status {
        200..300 => Ok(reply),
        409 | 410 | 500 if reply.body["message"].is_string() => {
            Err(plain_error(str_field(&reply.body, "message")))
        }
        status => Err(plain_error(format!("unexpected status code {status}"))),
    }
}

/// Checks a peer URL.
fn check_peer_url(url: &str) -> CliResult {
    let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
    if ["http", "https", "unix", "unixs"].contains(&scheme) {
        return Ok(());
    }
    Err(plain_error(format!("URL scheme must be http, https, unix, or unixs: {url}")))
}

async fn list(session: &V2Session) -> CliResult {
    let members = fetch_members(session).await?;
    let leader = check_reply(session.send(Method::GET, "/v2/members/leader", RequestBody::Empty).await?);
    let leader = leader.map_or_default(|reply| str_field(&reply.body, "id").to_owned());
    let mut lines = String::new();
    for member in &members {
        let (id, name) = (str_field(member, "id"), str_field(member, "name"));
        let joined = |field: &str| string_list(&member[field]).join(",");
        let _ = if name.is_empty() {
            writeln!(lines, "{id}[unstarted]: peerURLs={}", joined("peerURLs"))
        } else {
            let (peers, clients) = (joined("peerURLs"), joined("clientURLs"));
            writeln!(
                lines,
                "{id}: name={name} peerURLs={peers} clientURLs={clients} isLeader={}",
                id == leader
            )
        };
    }
    print(lines.as_bytes())
}

async fn add(session: &V2Session, args: &[String]) -> CliResult {
    let [name, url] = args else { return Err(plain_error("Provide a name and a single member peerURL")) };
    check_peer_url(url)?;
    let body = RequestBody::Json(json!({"peerURLs": [url]}));
    let added = check_reply(session.send(Method::POST, MEMBERS_PATH, body).await?)?;
    let id = str_field(&added.body, "id").to_owned();
    let mut cluster = Vec::new();
    for member in fetch_members(session).await? {
        let is_new = str_field(&member, "id") == id;
        let called = if is_new { name.as_str() } else { str_field(&member, "name") };
        cluster.extend(string_list(&member["peerURLs"]).iter().map(|url| format!("{called}={url}")));
    }
    print_line(&format!(
        "Added member named {name} with ID {id} to cluster\n\nETCD_NAME={name:?}\nETCD_INITIAL_CLUSTER=\"{}\"\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"",
        cluster.join(",")
    ))
}

async fn remove(session: &V2Session, args: &[String]) -> CliResult {
    let [id] = args else { return Err(plain_error("Provide a single member ID")) };
    if !fetch_members(session).await?.iter().any(|member| str_field(member, "id") == id) {
        return Err(plain_error(format!("Couldn't find a member in the cluster with an ID of {id}.")));
    }
    check_reply(session.send(Method::DELETE, &resource_path(MEMBERS_PATH, id), RequestBody::Empty).await?)?;
    print_line(&format!("Removed member {id} from cluster"))
}

async fn update(session: &V2Session, args: &[String]) -> CliResult {
    let [id, urls] = args else {
        let text = "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)";
        return Err(plain_error(text));
    };
    let urls: Vec<&str> = urls.split(',').collect();
    if !fetch_members(session).await?.iter().any(|member| str_field(member, "id") == id) {
        return Err(plain_error(format!("No such member: {id}")));
    }
    urls.iter().try_for_each(|url| check_peer_url(url))?;
    let body = RequestBody::Json(json!({"peerURLs": urls}));
    check_reply(session.send(Method::PUT, &resource_path(MEMBERS_PATH, id), body).await?)?;
    print_line(&format!("Updated member with ID {id} in cluster"))
}

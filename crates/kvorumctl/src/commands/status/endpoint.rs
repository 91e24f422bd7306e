//! `endpoint`: shows the state of each member.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use client::{Call, Client, ClientError, Endpoint};
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, HashKvRequest, HashKvResponse, MemberListRequest, RangeRequest, StatusRequest,
    StatusResponse,
};
use serde_json::{Map, Value};
use tokio::task::JoinHandle;

use super::compare::compare_members;
use super::public_status::{NO_LOGIN, is_public, wait_for_public_status};
use crate::error::{CliError, CliResult, exit};
use crate::go;
use crate::output::{Fields, Output, Printable, Table, eprint_line, etcdctl_compat, message_to_json};
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct EndpointArgs {
    /// Ask all members of the cluster, not only --endpoints.
    #[arg(long, global = true)]
    cluster: bool,
    #[command(subcommand)]
    action: EndpointCommand,
}

#[derive(Debug, Subcommand)]
enum EndpointCommand {
    /// Check that each endpoint has a quorum, and that there is no alarm.
    Health,
    /// Show version, database size, leader and raft state.
    Status,
    /// Show the hash of the v3 keys, or compare all data of all members.
    #[command(
        after_help = "Examples:\n  kvorumctl endpoint hashkv --compare\n  kvorumctl endpoint hashkv --cluster --rev=42"
    )]
    Hashkv {
        /// Hash up to this revision; 0 means the latest.
        #[arg(long, default_value = "0", value_parser = go::parse_int, value_name = "REVISION")]
        rev: i64,
        /// Compare v3, v2, leases and users of all members, and fail unless they are equal. Clients may write meanwhile.
        #[arg(long, conflicts_with = "rev")]
        compare: bool,
    },
}

struct EndpointHealth {
    endpoint: String,
    is_healthy: bool,
    took: Duration,
    error: String,
}

struct EndpointHealthList(Vec<EndpointHealth>);

struct EndpointStatuses(Vec<(String, StatusResponse)>);

struct EndpointHashes(Vec<(String, HashKvResponse)>);

impl EndpointArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let endpoints = select_endpoints(session, self.cluster).await?;
        match self.action {
            EndpointCommand::Health => check_all_endpoints_health(session, &endpoints).await,
            EndpointCommand::Status => show_statuses(session, &endpoints).await,
            EndpointCommand::Hashkv { compare: true, .. } => {
                Box::pin(compare_members(session, &endpoints)).await
            }
            EndpointCommand::Hashkv { rev, .. } => {
                let (replies, failed) =
                    call_all_endpoints(session, &endpoints, HashKvRequest { revision: rev }, "hash").await;
                session.show(&EndpointHashes(replies))?;
                failed.map_or(Ok(()), |error| Err(CliError::general(error.to_string())))
            }
        }
    }
}

/// The given endpoints, or those of all members with `--cluster`.
pub(crate) async fn select_endpoints(session: &Session, cluster: bool) -> Result<Vec<Endpoint>, CliError> {
    if !cluster {
        return Ok(session.client.endpoints().cloned().collect());
    }
    let members = session.call(MemberListRequest { linearizable: true }).await.map_err(|failure| {
        failure.wrap_message("failed to fetch endpoints from etcd cluster member list: {}")
    })?;
    let urls = members.members.iter().flat_map(|member| &member.client_ur_ls);
    urls.map(|url| Endpoint::parse(url).map_err(|error| CliError::general(error.to_string()))).collect()
}

/// Unlike etcdctl, it shows the public status of a member at which the login waits for a leader. It still fails then.
async fn show_statuses(session: &Session, endpoints: &[Endpoint]) -> CliResult {
    let (may_be_public, timeout) =
        (session.credentials.is_some() && !etcdctl_compat::is_active(), session.timeout());
    let fetch = |endpoint: &Endpoint| {
        let (client, endpoint) = (session.client.for_endpoint(endpoint), endpoint.clone());
        tokio::spawn(async move {
            tokio::select! {
                status = client.call(StatusRequest {}, timeout) => status,
                status = wait_for_public_status(&client, &endpoint, timeout), if may_be_public => Ok(status),
            }
        })
    };
    let (replies, failed) = collect_replies(endpoints, endpoints.iter().map(fetch).collect(), "status").await;
    let is_partial = may_be_public && replies.iter().any(|(_, status)| is_public(status));
    session.show(&EndpointStatuses(replies))?;
    if is_partial {
        eprint_line(&format!("warning: {NO_LOGIN}; the Raft term and the cluster ID are shown as 0"));
    }
    if is_partial || failed.is_some() { Err(CliError::silent(exit::ERROR)) } else { Ok(()) }
}

/// Sends a request to all endpoints in parallel and returns the responses in order. Prints errors on stderr.
pub(super) async fn call_all_endpoints<C: Call>(
    session: &Session,
    endpoints: &[Endpoint],
    request: C,
    about: &str,
) -> (Vec<(String, C::Reply)>, Option<ClientError>)
where
    C::Reply: Send,
{
    let tasks: Vec<_> = endpoints
        .iter()
        .map(|endpoint| {
            let (client, request, timeout) =
                (session.client.for_endpoint(endpoint), request.clone(), session.timeout());
            tokio::spawn(async move { client.call(request, timeout).await })
        })
        .collect();
    collect_replies(endpoints, tasks, about).await
}

/// Waits for the task of each endpoint. Prints errors on stderr.
async fn collect_replies<R>(
    endpoints: &[Endpoint],
    tasks: Vec<JoinHandle<Result<R, ClientError>>>,
    about: &str,
) -> (Vec<(String, R)>, Option<ClientError>) {
    let (mut replies, mut failed) = (Vec::new(), None);
    for (endpoint, tasks) in endpoints.iter().zip(tasks) {
        match tasks.await.expect("requests do not panic") {
            Ok(reply) => replies.push((endpoint.to_string(), reply)),
            Err(error) => {
                eprint_line(&format!("Failed to get the {about} of endpoint {endpoint} ({error})"));
                print_failures(&error);
                failed = Some(error);
            }
        }
    }
    (replies, failed)
}

/// Prints the failures of the endpoints, since the error may only mention the timeout.
fn print_failures(error: &ClientError) {
    for failure in error.failures() {
        eprint_line(&format!("endpoint {}: {}", failure.place, failure.reason));
    }
}

async fn check_all_endpoints_health(session: &Session, endpoints: &[Endpoint]) -> CliResult {
    let tasks: Vec<_> = endpoints
        .iter()
        .map(|endpoint| {
            let (client, timeout) = (session.client.for_endpoint(endpoint), session.timeout());
            tokio::spawn(check_health(client, endpoint.to_string(), timeout))
        })
        .collect();
    let mut healths = Vec::new();
    for tasks in tasks {
        healths.push(tasks.await.expect("requests do not panic"));
    }
    let all = healths.iter().all(|health| health.is_healthy);
    session.show(&EndpointHealthList(healths))?;
    if all { Ok(()) } else { Err(CliError::general("unhealthy cluster")) }
}

/// A member is healthy if a linearizable read succeeds and there is no alarm. A denied read counts as success.
async fn check_health(client: Client, endpoint: String, timeout: Option<Duration>) -> EndpointHealth {
    let started = Instant::now();
    let read = client.call(RangeRequest { key: "health".into(), ..Default::default() }, timeout).await;
    let error = match read {
        Err(cause) if cause.code() != Some(client::Code::PermissionDenied) => cause.to_string(),
        _ => alarm_text(&client, timeout).await,
    };
    EndpointHealth { endpoint, is_healthy: error.is_empty(), took: started.elapsed(), error }
}

async fn alarm_text(client: &Client, timeout: Option<Duration>) -> String {
    match client.call(AlarmRequest::default(), timeout).await {
        Err(error) if error.code() == Some(client::Code::PermissionDenied) => String::new(),
        Err(_) => "Unable to fetch the alarm list".to_owned(),
        Ok(reply) if reply.alarms.is_empty() => String::new(),
        Ok(reply) => {
            let name = |alarm: i32| AlarmType::try_from(alarm).map_or("UNKNOWN", |alarm| alarm.as_str_name());
            let names = reply.alarms.iter().map(|alarm| name(alarm.alarm).to_owned() + " ");
            format!("Active Alarm(s): {}", names.collect::<String>())
        }
    }
}

impl Printable for EndpointHealthList {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let mut text = String::new();
        for health in &self.0 {
            let EndpointHealth { endpoint, took, error, .. } = health;
            if health.is_healthy {
                let took = stdx::format_duration(*took);
                text.extend([endpoint, " is healthy: successfully committed proposal: took = ", &took, "\n"]);
            } else {
                eprint_line(&format!("{endpoint} is unhealthy: failed to commit proposal: {error}"));
            }
        }
        text.into_bytes()
    }

    fn json(&self, output: Output) -> Value {
        self.json_lines(output).into()
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        for health in &self.0 {
            fields.push_quoted("Endpoint", health.endpoint.as_bytes());
            fields.push_value("Health", health.is_healthy);
            fields.push_value("Took", stdx::format_duration(health.took));
            fields.push_value("Error", &health.error);
            fields.blank_line();
        }
        fields
    }

    fn table(&self, _output: Output) -> Option<Table> {
        let mut table = Table::new(&["Endpoint", "Health", "Took", "Error"]);
        for EndpointHealth { endpoint, is_healthy, took, error } in &self.0 {
            table.push_row(vec![
                endpoint.clone(),
                is_healthy.to_string(),
                stdx::format_duration(*took),
                error.clone(),
            ]);
        }
        Some(table)
    }

    fn json_lines(&self, _output: Output) -> Vec<Value> {
        let one = |health: &EndpointHealth| {
            let mut object = Map::new();
            object.insert("endpoint".to_owned(), health.endpoint.clone().into());
            object.insert("health".to_owned(), health.is_healthy.into());
            object.insert("took".to_owned(), stdx::format_duration(health.took).into());
            if !health.error.is_empty() {
                object.insert("error".to_owned(), health.error.clone().into());
            }
            Value::Object(object)
        };
        self.0.iter().map(one).collect()
    }
}

/// Adds the endpoint to a response.
fn json_with_endpoint(endpoint: &str, name: &str, value: Value) -> Value {
    let endpoint = ("Endpoint".to_owned(), Value::from(endpoint));
    Value::Object(Map::from_iter([endpoint, (name.to_owned(), value)]))
}

impl EndpointStatuses {
    fn table_rows(&self) -> impl Iterator<Item = Vec<String>> {
        self.0.iter().map(|(endpoint, status)| {
            let header = status.header.unwrap_or_default();
            vec![
                endpoint.clone(),
                format!("{:x}", header.member_id),
                status.version.clone(),
                go::format_size(status.db_size.unsigned_abs()),
                (status.leader == header.member_id).to_string(),
                status.is_learner.to_string(),
                status.raft_term.to_string(),
                status.raft_index.to_string(),
                status.raft_applied_index.to_string(),
                status.errors.join(", "),
            ]
        })
    }
}

impl Printable for EndpointStatuses {
    fn simple(&self, _output: Output) -> Vec<u8> {
        self.table_rows().map(|cells| cells.join(", ") + "\n").collect::<String>().into_bytes()
    }

    fn json(&self, output: Output) -> Value {
        self.json_lines(output).into()
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        for (endpoint, status) in &self.0 {
            fields.push_header(status.header.as_ref());
            fields.push_quoted("Version", status.version.as_bytes());
            if etcdctl_compat::is_active() {
                fields.push_quoted("StorageVersion", status.storage_version.as_bytes());
            }
            fields.push_value("DBSize", status.db_size);
            if etcdctl_compat::is_active() {
                fields.push_value("DBSizeInUse", status.db_size_in_use);
                fields.push_value("DBSizeQuota", status.db_size_quota);
            }
            fields.push_value("Leader", status.leader);
            fields.push_value("IsLearner", status.is_learner);
            fields.push_value("RaftIndex", status.raft_index);
            fields.push_value("RaftAppliedIndex", status.raft_applied_index);
            fields.push_value("Errors", format!("[{}]", status.errors.join(" ")));
            fields.push_quoted("Endpoint", endpoint.as_bytes());
            if etcdctl_compat::is_active() {
                let downgrade = status.downgrade_info.clone().unwrap_or_default();
                fields.push_quoted("DowngradeTargetVersion", downgrade.target_version.as_bytes());
                fields.push_value("DowngradeEnabled", downgrade.enabled);
            }
            fields.blank_line();
        }
        fields
    }

    fn table(&self, _output: Output) -> Option<Table> {
        let mut table = Table::new(&[
            "Endpoint",
            "ID",
            "Version",
            "DB Size",
            "Is Leader",
            "Is Learner",
            "Raft Term",
            "Raft Index",
            "Raft Applied Index",
            "Errors",
        ]);
        self.table_rows().for_each(|cells| table.push_row(cells));
        Some(table)
    }

    fn json_lines(&self, _output: Output) -> Vec<Value> {
        let status = |status| message_to_json("etcdserverpb.StatusResponse", status);
        self.0.iter().map(|(endpoint, reply)| json_with_endpoint(endpoint, "Status", status(reply))).collect()
    }
}

impl Printable for EndpointHashes {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let line = |(endpoint, reply): &(String, HashKvResponse)| format!("{endpoint}, {}\n", reply.hash);
        self.0.iter().map(line).collect::<String>().into_bytes()
    }

    fn json(&self, output: Output) -> Value {
        self.json_lines(output).into()
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        for (endpoint, reply) in &self.0 {
            fields.push_header(reply.header.as_ref());
            fields.push_quoted("Endpoint", endpoint.as_bytes());
            fields.push_value("Hash", reply.hash);
            if etcdctl_compat::is_active() {
                fields.push_value("HashRevision", reply.hash_revision);
            }
            fields.blank_line();
        }
        fields
    }

    fn table(&self, _output: Output) -> Option<Table> {
        let mut table = Table::new(&["Endpoint", "Hash"]);
        self.0
            .iter()
            .for_each(|(endpoint, reply)| table.push_row(vec![endpoint.clone(), reply.hash.to_string()]));
        Some(table)
    }

    fn json_lines(&self, _output: Output) -> Vec<Value> {
        let hash = |reply| message_to_json("etcdserverpb.HashKVResponse", reply);
        self.0.iter().map(|(endpoint, reply)| json_with_endpoint(endpoint, "HashKV", hash(reply))).collect()
    }
}

//! The running etcd: its members, their alarms, and whether Kvorum could reach their peer ports.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use client::{Call, Client, ClientError, Code};
use proto::etcdserverpb::{self as pb, MemberListRequest, StatusRequest, StatusResponse};
use restore::RehearsalReport;
use stdx::error_chain;
use types::MemberUrl;

use super::connect::{
    Connection, connect, dedup_keeping_order, local_member_endpoints, parse_endpoint_lists,
};
use super::error::Error;
use super::lockout::{Restriction, StoredAccess};
use super::plan::Plan;
use super::report::{CheckOutcome, CheckReport, format_size, print_progress};

/// The timeout of a call that takes no work.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct EtcdCluster {
    /// To the member that gives the snapshot.
    pub(crate) source: Connection,
    /// The user of a login with a password.
    pub(crate) user: Option<String>,
    status: StatusResponse,
    pub(crate) members: Vec<EtcdMember>,
}

pub(crate) struct EtcdMember {
    pub(crate) record: pb::Member,
    /// A client and the first status, or why there are none.
    pub(crate) connection: Result<(Client, StatusResponse), String>,
}

impl EtcdMember {
    pub(crate) fn name(&self) -> String {
        if self.record.name.is_empty() { format!("{:x}", self.record.id) } else { self.record.name.clone() }
    }
}

impl EtcdCluster {
    pub(crate) async fn connect(plan: &Plan) -> Result<Self, Error> {
        print_progress("connecting to etcd");
        let source = connect(&local_member_endpoints(plan), plan).await;
        let source = source.map_err(Error::Connect)?;
        let status = call_with_timeout(&source.client, "Status", StatusRequest {}).await?;
        let mut members = Vec::new();
        for record in
            call_with_timeout(&source.client, "MemberList", MemberListRequest::default()).await?.members
        {
            let connection = if record.id == cluster_and_member_id(&status).1 {
                Ok((source.client.clone(), status.clone()))
            } else if record.is_learner {
                Err("it is a learner, which gives no hash".to_owned())
            } else {
                connect_member(&record, cluster_and_member_id(&status).0, plan).await
            };
            members.push(EtcdMember { record, connection });
        }
        members.sort_by_key(EtcdMember::name);
        check_versions(&members)?;
        let user = plan.credentials.as_ref().map(|credentials| credentials.name.clone());
        Ok(Self { source, user, status, members })
    }

    pub(crate) fn database_bytes(&self) -> u64 {
        self.status.db_size.unsigned_abs()
    }

    pub(crate) fn is_source_member(&self, member: &EtcdMember) -> bool {
        member.record.id == cluster_and_member_id(&self.status).1
    }

    /// The number of members whose peer URL has the same host as that of the source, including it.
    pub(crate) fn members_on_host(&self) -> usize {
        let host = |member: &EtcdMember| {
            let url = MemberUrl::parse(member.record.peer_ur_ls.first()?).ok()?;
            let is_loopback = url.host().parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
            Some(if is_loopback || url.scheme().is_file() { "localhost" } else { url.host() }.to_owned())
        };
        let own = self.members.iter().find(|member| self.is_source_member(member)).and_then(host);
        self.members.iter().filter(|member| host(member) == own).count()
    }

    /// Checks that the flags fit the cluster, and the alarms.
    pub(crate) fn check_flags_and_alarms(&self, plan: &Plan, report: &mut CheckReport) {
        let names: Vec<String> = self.members.iter().map(EtcdMember::name).collect();
        let text = format!(
            "{} at {}, a database of {}; members: {}",
            self.status.version,
            self.source.endpoint,
            format_size(self.database_bytes()),
            names.join(", ")
        );
        report.add(CheckOutcome::Passed, "etcd", &text);
        let name = &plan.name;
        if !names.contains(name) {
            let text = format!("no member is named {name:?}: are these the flags that etcd runs with?");
            report.add(CheckOutcome::Warning, "flags", &text);
        }
        if names.len() > 1 && plan.force_new_cluster {
            report.add(
                CheckOutcome::Failed,
                "flags",
                "--force-new-cluster would make this member leave the others: remove it",
            );
        }
        // A status names the alarms too. Asking for their list would write to etcd's log.
        let statuses = self.members.iter().filter_map(|member| member.connection.as_ref().ok());
        let errors = dedup_keeping_order(statuses.flat_map(|(_, status)| &status.errors));
        let (alarms, others): (Vec<_>, Vec<_>) =
            errors.into_iter().partition(|error| error.contains("alarm:"));
        for alarm in &alarms {
            let text =
                format!("{}: remove its cause, and run `etcdctl alarm disarm`", self.describe_alarm(alarm));
            report.add(CheckOutcome::Failed, "alarms", &text);
        }
        if alarms.is_empty() {
            report.add(CheckOutcome::Passed, "alarms", "none");
        }
        for error in others {
            report.add(CheckOutcome::Warning, "etcd", error);
        }
    }

    /// Warns of the clients that may need credentials after the swap. A snapshot has nothing of v2, so etcd is asked for that.
    pub(crate) async fn check_users(
        &self,
        plan: &Plan,
        converted: &RehearsalReport,
        report: &mut CheckReport,
    ) {
        let contains = async |path: &str, text: &str| {
            let page = self.source.client.http_get(path, None, Some(CALL_TIMEOUT)).await;
            page.is_ok_and(|page| String::from_utf8_lossy(&page.body).contains(text))
        };
        let access = StoredAccess {
            has_v3_auth: converted.has_auth,
            has_v2_auth: contains("/v2/auth/enable", r#""enabled":true"#).await,
            has_v2_keys: contains("/v2/keys/", r#""nodes":["#).await,
            anonymous_permissions: converted.anonymous_permissions.clone(),
            guest_rights: None,
        };
        if access.has_v2_auth && !access.has_v3_auth && plan.v2.requires_root {
            let text = "only v2 has users, so snapshots, member changes, alarms, moving the leader and changes of v3's users will need a \
                        root of v2: with `kvorumctl --user`, or for etcdctl as a client certificate. --require-v2-root=false admits everybody";
            report.add(CheckOutcome::Warning, "users", text);
        }
        if let Some(warning) = Restriction::find(&plan.v2, &access).and_then(|found| found.warning()) {
            report.add(CheckOutcome::Warning, "users", &warning);
        }
    }

    /// Checks that the WAL in `wal_dir` is the one that a member of this cluster writes, and not an old copy. With
    /// `is_source`, that must be the member that gives the snapshot.
    pub(crate) async fn check_wal(&self, wal_dir: &Path, is_source: bool, report: &mut CheckReport) {
        /// A member reports an entry as committed shortly before it has written it.
        const ATTEMPTS: u32 = 10;
        const PAUSE: Duration = Duration::from_millis(300);
        let mut reason = String::new();
        for _ in 0..ATTEMPTS {
            let (cluster, id, last) = match etcd_datadir::read_wal_owner_and_last_index(wal_dir) {
                Ok(end) => end,
                Err(error) => return report.add(CheckOutcome::Failed, "directory", &error_chain(&error)),
            };
            let is_owner = |member: &&EtcdMember| {
                member.record.id == id.0 && (!is_source || self.is_source_member(member))
            };
            let Some(member) = self
                .members
                .iter()
                .find(is_owner)
                .filter(|_| cluster.0 == cluster_and_member_id(&self.status).0)
            else {
                reason = format!("belongs to member {id} of cluster {cluster}");
                break;
            };
            let committed = member.connection.as_ref().map_or(0, |(_, status)| status.raft_index);
            if last.0 >= committed {
                return report.add(
                    CheckOutcome::Passed,
                    "directory",
                    &format!("it is that of {}", member.name()),
                );
            }
            reason = format!("ends at entry {}, and {} is at {committed}", last.0, member.name());
            tokio::time::sleep(PAUSE).await;
        }
        let text = format!(
            "the running etcd does not use it: the log in {} {reason}. Give the --data-dir and --wal-dir that etcd runs with",
            wal_dir.display()
        );
        report.add(CheckOutcome::Failed, "directory", &text);
    }

    /// Turns `memberID:7 alarm:NOSPACE` into `NOSPACE for NAME`.
    fn describe_alarm(&self, alarm: &str) -> String {
        let field = |name| alarm.split_whitespace().find_map(|word| word.strip_prefix(name));
        let id = field("memberID:").and_then(|id| id.parse::<u64>().ok());
        match (field("alarm:"), self.members.iter().find(|member| Some(member.record.id) == id)) {
            (Some(kind), Some(member)) => format!("{kind} for {}", member.name()),
            _ => alarm.trim().to_owned(),
        }
    }

    /// Asks the running members for their version, on the peer port and with Kvorum's TLS. A certificate for
    /// `--peer-auto-tls` is generated in `scratch`.
    pub(crate) async fn check_peers(&self, plan: &Plan, scratch: &Path, report: &mut CheckReport) {
        let Some(peer_tls) = &plan.peer_tls else { return };
        let running: Vec<&EtcdMember> =
            self.members.iter().filter(|member| member.connection.is_ok()).collect();
        if running.len() < 2 {
            return;
        }
        let tls = match peer_tls(scratch) {
            Ok(tls) => tls,
            Err(error) => return report.add(CheckOutcome::Failed, "peers", &error),
        };
        let mut reached = Vec::new();
        for member in running {
            let mut failures = Vec::new();
            for url in &member.record.peer_ur_ls {
                match transport::get_url(url, "/version", tls.as_deref(), CALL_TIMEOUT).await {
                    Ok(answer) if answer.status == 200 => {}
                    Ok(answer) => failures.push(format!("{url}: status {}", answer.status)),
                    Err(error) => failures.push(format!("{url}: {}", error_chain(&error))),
                }
            }
            if failures.len() < member.record.peer_ur_ls.len() {
                reached.extend((!self.is_source_member(member)).then(|| member.name()));
            } else if self.is_source_member(member) {
                // Behind NAT, a machine may be unable to reach its own address.
                let is_advertised = |url: &MemberUrl| member.record.peer_ur_ls.contains(&url.to_string());
                let has_moved = !plan.advertise_peer_urls.iter().any(is_advertised);
                let text = format!(
                    "the others must reach {} at its stored peer URL, which fails from here: {}. If it has moved, run \
                     `etcdctl member update`",
                    member.name(),
                    failures.join("; ")
                );
                report.add(
                    if has_moved { CheckOutcome::Failed } else { CheckOutcome::Warning },
                    "peers",
                    &text,
                );
            } else {
                let text =
                    format!("Kvorum cannot reach {} from here: {}", member.name(), failures.join("; "));
                report.add(CheckOutcome::Failed, "peers", &text);
            }
        }
        if !reached.is_empty() {
            report.add(CheckOutcome::Passed, "peers", &format!("Kvorum reaches {}", reached.join(", ")));
        }
    }
}

/// During an upgrade, the members have different versions. The swap must be able to read the files of each.
fn check_versions(members: &[EtcdMember]) -> Result<(), Error> {
    for member in members {
        if let Ok((_, status)) = &member.connection {
            etcd_datadir::check_version(&status.version)
                .map_err(|error| Error::Version(member.name(), error))?;
        }
    }
    Ok(())
}

/// Connects to another member. A URL such as `localhost` may lead to the wrong one.
async fn connect_member(
    record: &pb::Member,
    cluster: u64,
    plan: &Plan,
) -> Result<(Client, StatusResponse), String> {
    let mut failures = Vec::new();
    for endpoint in parse_endpoint_lists(record.client_ur_ls.iter().map(String::as_str)) {
        let attempt = async {
            let client = connect(std::slice::from_ref(&endpoint), plan).await?.client;
            let status = call_with_timeout(&client, "Status", StatusRequest {})
                .await
                .map_err(|error| error.to_string())?;
            if cluster_and_member_id(&status) != (cluster, record.id) {
                return Err(format!("another member answers at {endpoint}"));
            }
            Ok((client, status))
        };
        match attempt.await {
            Ok(link) => return Ok(link),
            Err(reason) => failures.push(reason),
        }
    }
    Err(if failures.is_empty() { "it has not started yet".to_owned() } else { failures.join("; ") })
}

/// The ids of the cluster and of the member.
fn cluster_and_member_id(status: &StatusResponse) -> (u64, u64) {
    status.header.as_ref().map_or((0, 0), |header| (header.cluster_id, header.member_id))
}

pub(crate) async fn call_with_timeout<C: Call>(
    client: &Client,
    name: &'static str,
    request: C,
) -> Result<C::Reply, Error> {
    client.call(request, Some(CALL_TIMEOUT)).await.map_err(|fault| call_error(name, &fault))
}

pub(crate) fn call_error(call: &'static str, fault: &ClientError) -> Error {
    let reason = fault.failures().first().map_or_else(|| fault.to_string(), |failure| failure.reason.clone());
    // The codes of these errors differ between versions.
    let is_denied = [
        "user name is empty",
        "permission denied",
        "user name not found",
        "user not found",
        "authentication failed",
    ];
    if reason.contains("not supported for learner") {
        Error::Learner
    } else if fault.code() == Some(Code::Unauthenticated)
        || is_denied.iter().any(|text| reason.contains(text))
    {
        Error::Denied(reason)
    } else {
        Error::Call { call, reason }
    }
}

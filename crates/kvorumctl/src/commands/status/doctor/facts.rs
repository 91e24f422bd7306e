//! Collects facts from all members in parallel.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use client::{Client, ClientError};
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthStatusRequest, Member, RangeRequest, StatusRequest, StatusResponse,
};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::commands::status::condition::{fetch_condition, fetch_peer_failures, split_condition};
use crate::commands::status::limits::quota_bytes;
use crate::commands::status::public_status::is_public;
use crate::commands::status::topology::{self, MemberEndpoint, PeerState};
use crate::commands::support::metrics::{self, Metrics};
use crate::commands::support::v2_auth::V2Auth;
use crate::session::Session;

/// The number of requests for measuring the round trip.
const RTT_SAMPLES: usize = 5;
/// The time limit for the failed connections of a member. Those that have not answered before are asked too.
const PEER_FAILURES_TIMEOUT: Duration = Duration::from_secs(2);
/// Part of the error for a request without a user while authentication is on.
pub(super) const NO_USER: &str = "user name is empty";

/// The facts about one member.
#[derive(Debug, Default)]
pub(super) struct MemberFacts {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) endpoint: String,
    pub(super) secure: bool,
    /// The error, if the member does not respond.
    pub(super) error: Option<String>,
    pub(super) status: Option<StatusResponse>,
    /// What it says about its state, if it has no leader.
    pub(super) condition: Option<String>,
    /// The median round trip of several requests.
    pub(super) round_trip: Option<Duration>,
    /// The duration of a linearizable read.
    pub(super) read_latency: Option<Duration>,
    pub(super) read_error: Option<String>,
    pub(super) metrics: Option<Metrics>,
    /// The clock of the member minus the local clock, in seconds. HTTP dates have a resolution of one second.
    pub(super) clock_offset: Option<f64>,
    /// Only asked of members whose metrics do not say whether an API is left open, such as those of etcd.
    pub(super) v2_auth: Option<V2Auth>,
}

impl MemberFacts {
    pub(super) fn quota_bytes(&self) -> Option<f64> {
        quota_bytes(self.status.as_ref(), self.metrics.as_ref())
    }

    /// A fenced member may still answer, but takes no part in Raft.
    pub(super) fn is_fenced(&self) -> bool {
        matches!(self.condition.as_deref().and_then(split_condition), Some(("fenced", _)))
    }
}

/// All collected facts.
#[derive(Debug, Default)]
pub(super) struct ClusterFacts {
    pub(super) members: Vec<Member>,
    pub(super) probed: Vec<MemberFacts>,
    /// Why members do not reach each other.
    pub(super) peer_failures: BTreeSet<String>,
    /// The active alarms by member ID; `None` if they could not be read.
    pub(super) alarms: Option<Vec<(u64, String)>>,
    /// Whether v3 requires authentication; `None` if no member has said.
    pub(super) v3_auth_enabled: Option<bool>,
    /// Empty if there are none.
    pub(super) sites: proto::kvorumpb::SiteListResponse,
    /// The certificate files given by flags, each with the end of its validity or an error.
    pub(super) files: Vec<(&'static str, PathBuf, Result<i64, String>)>,
}

impl ClusterFacts {
    /// What is known without a member.
    pub(super) fn from_local_files(session: &Session) -> Self {
        Self { files: read_cert_expiries(session), ..Self::default() }
    }

    pub(super) async fn gather(
        session: &Session,
        members: Vec<Member>,
        targets: Vec<MemberEndpoint>,
    ) -> Self {
        let mut facts = Self { members, ..Self::from_local_files(session) };
        facts.sites = topology::fetch_sites(session, &targets).await;
        // Both requests need a leader.
        let with_leader =
            targets.iter().find(|target| target.status.as_ref().is_ok_and(|status| status.leader != 0));
        if let Some(target) = with_leader {
            let client = session.client.for_endpoint(&target.endpoint);
            (facts.alarms, facts.v3_auth_enabled) = tokio::join!(
                fetch_alarms(&client, session.timeout()),
                fetch_v3_auth_enabled(&client, session.timeout())
            );
        }
        let clients = targets.iter().map(|target| session.client.for_endpoint(&target.endpoint)).collect();
        let mut tasks = JoinSet::new();
        for target in targets {
            let secure = target.endpoint.is_secure(session.client.prefers_tls());
            tasks.spawn(probe_member(
                session.client.for_endpoint(&target.endpoint),
                target,
                secure,
                session.timeout(),
            ));
        }
        facts.peer_failures = fetch_peer_failures(clients, Some(PEER_FAILURES_TIMEOUT)).await;
        facts.probed = tasks.join_all().await;
        facts.probed.sort_by(|one, other| one.name.cmp(&other.name));
        facts
    }

    /// Whether members answer, but none of them has accepted a login, so that the member list is unknown.
    pub(super) fn lacks_login(&self) -> bool {
        self.members.is_empty() && self.probed.iter().filter_map(|facts| facts.status.as_ref()).any(is_public)
    }

    /// Whether some members are in a distant site, so that slow round trips are expected.
    pub(super) fn has_standby(&self) -> bool {
        !self.sites.active.is_empty() && self.sites.sites.len() > 1
    }

    /// The members whose facts for the checks of `area` are missing.
    pub(super) fn unchecked_members(&self, area: &str) -> Vec<String> {
        let needs_metrics = !["members", "leader", "reach"].contains(&area);
        let is_checked =
            |facts: &MemberFacts| facts.error.is_none() && (facts.metrics.is_some() || !needs_metrics);
        let probed = self.probed.iter().filter(|facts| !is_checked(facts)).map(|facts| facts.name.clone());
        let others =
            self.members.iter().filter(|member| self.probed.iter().all(|facts| facts.id != member.id));
        let name = |member: &Member| {
            if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
        };
        probed.chain(others.map(name)).collect()
    }

    /// What the others know about a member that does not answer.
    pub(super) fn peer_state(&self, member: u64) -> PeerState {
        PeerState::from_metrics(member, self.probed.iter().filter_map(|facts| facts.metrics.as_ref()))
    }

    /// The number of voters that are fenced, or neither answer nor are connected to one that does.
    pub(super) fn voters_down(&self) -> usize {
        let replies = |id| self.probed.iter().any(|facts| facts.id == id && facts.error.is_none());
        let voters = self.members.iter().filter(|member| !member.is_learner);
        let is_fenced = |id| self.probed.iter().any(|facts| facts.id == id && facts.is_fenced());
        voters
            .filter(|member| {
                is_fenced(member.id) || !replies(member.id) && self.peer_state(member.id) == PeerState::Down
            })
            .count()
    }

    pub(super) fn json(&self) -> Value {
        let seconds = |time: Option<Duration>| time.map(|time| time.as_secs_f64());
        let one = |facts: &MemberFacts| {
            let status = facts.status.as_ref();
            json!({
                "name": facts.name,
                "endpoint": facts.endpoint,
                "version": status.map(|status| status.version.clone()),
                "leader": status.map(|status| format!("{:x}", status.leader)),
                "raftTerm": status.filter(|status| !is_public(status)).map(|status| status.raft_term),
                "raftIndex": status.map(|status| status.raft_index),
                "raftAppliedIndex": status.map(|status| status.raft_applied_index),
                "dbSize": status.map(|status| status.db_size),
                "dbSizeInUse": status.map(|status| status.db_size_in_use),
                "learner": status.map(|status| status.is_learner),
                "roundTripSeconds": seconds(facts.round_trip),
                "readSeconds": seconds(facts.read_latency),
                "clockAheadSeconds": facts.clock_offset,
                "error": facts.error,
            })
        };
        self.probed.iter().map(one).collect()
    }
}

async fn fetch_alarms(client: &Client, timeout: Option<Duration>) -> Option<Vec<(u64, String)>> {
    let reply = client.call(AlarmRequest::default(), timeout).await.ok()?;
    let word = |kind: i32| AlarmType::try_from(kind).map_or("of an unknown kind", |kind| kind.as_str_name());
    Some(reply.alarms.iter().map(|alarm| (alarm.member_id, word(alarm.alarm).to_owned())).collect())
}

/// etcd 3.4 does not have this call, and later versions may reserve it for root.
async fn fetch_v3_auth_enabled(client: &Client, timeout: Option<Duration>) -> Option<bool> {
    let is_denied = |error: &ClientError| {
        ["permission denied", NO_USER].iter().any(|words| error.to_string().contains(words))
    };
    match client.call(AuthStatusRequest {}, timeout).await {
        Ok(reply) => Some(reply.enabled),
        Err(error) => is_denied(&error).then_some(true),
    }
}

async fn probe_member(
    client: Client,
    target: MemberEndpoint,
    secure: bool,
    timeout: Option<Duration>,
) -> MemberFacts {
    let (id, name) = (target.member.id, target.name());
    let mut facts =
        MemberFacts { id, name, endpoint: target.endpoint.to_string(), secure, ..MemberFacts::default() };
    match target.status {
        Ok(status) => facts.status = Some(status),
        Err(reason) => return MemberFacts { error: Some(reason), ..facts },
    }
    if facts.status.as_ref().is_some_and(|status| status.leader == 0) {
        facts.condition = fetch_condition(&client, timeout).await;
    }
    if !facts.status.as_ref().is_some_and(is_public) {
        measure_latencies(&client, &mut facts, timeout).await;
        if facts.error.is_some() {
            return facts;
        }
    }
    let (tasks, clock) = (Instant::now(), SystemTime::now());
    let fetched = metrics::fetch_metrics(&client, &target.endpoint, timeout).await;
    if let Some((metrics, page)) = fetched.filter(|(metrics, _)| topology::metrics_match_member(metrics, id))
    {
        let date =
            page.headers.get("date").and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        let ours = clock + tasks.elapsed() / 2;
        let seconds =
            |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        // The date has no fractions; assume the middle of the second.
        facts.clock_offset = date.map(|date| seconds(date) + 0.5 - seconds(ours));
        // A gRPC proxy has no ID, and never serves v2.
        if id != 0 && metrics.sum("kvorum_api_without_auth").is_none() {
            facts.v2_auth = V2Auth::fetch(&client, timeout).await.ok();
        }
        facts.metrics = Some(metrics);
    }
    facts
}

/// These calls need a login.
async fn measure_latencies(client: &Client, facts: &mut MemberFacts, timeout: Option<Duration>) {
    let mut round_trips = Vec::new();
    for _ in 0..RTT_SAMPLES {
        let started = Instant::now();
        match client.call(StatusRequest {}, timeout).await {
            // Through a proxy, another member may answer.
            Ok(status) if status.header.is_some_and(|header| header.member_id != facts.id) => {}
            Ok(status) => facts.status = Some(status),
            Err(error) => {
                facts.error = Some(topology::endpoint_failure_reason(&error));
                return;
            }
        }
        round_trips.push(started.elapsed());
    }
    round_trips.sort_unstable();
    facts.round_trip = round_trips.get(RTT_SAMPLES / 2).copied();
    let started = Instant::now();
    let key = bytes::Bytes::from_static(b"health");
    match client.call(RangeRequest { key, count_only: true, ..Default::default() }, timeout).await {
        Ok(_) => facts.read_latency = Some(started.elapsed()),
        // The request was rejected after the leader had confirmed it, so the duration counts.
        Err(error) if error.to_string().contains("permission denied") => {
            facts.read_latency = Some(started.elapsed());
        }
        // A learner serves no linearizable reads.
        Err(_) if facts.status.as_ref().is_some_and(|status| status.is_learner) => {}
        Err(error) => facts.read_error = Some(error.to_string()),
    }
}

/// Reads the certificate files given by flags.
fn read_cert_expiries(session: &Session) -> Vec<(&'static str, PathBuf, Result<i64, String>)> {
    let named = [("--cacert", &session.globals.cacert), ("--cert", &session.globals.cert)];
    let named = named.into_iter().filter_map(|(flag, file)| Some((flag, PathBuf::from(file.as_ref()?))));
    named
        .map(|(flag, path)| {
            let dates = tls::not_after(&path).map_err(|error| stdx::error_chain(&error));
            let first = dates.and_then(|dates| {
                dates
                    .into_iter()
                    .map(|(_, end)| end)
                    // A bundle may keep CAs that are no longer used.
                    .min_by_key(|end| (flag == "--cacert" && *end <= super::checks::unix_now_seconds(), *end))
                    .ok_or_else(|| "it contains no certificate".to_owned())
            });
            (flag, path, first)
        })
        .collect()
}

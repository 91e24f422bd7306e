//! Finds the endpoint at which each member answers, and what is known about one that does not.
//!
//! INVARIANT: a member counts as down only if another member reports no connection to it. Its client URLs may just be
//! unreachable from here.
//! INVARIANT: a proxy is not taken for a member.

use std::time::Duration;

use client::{ClientError, Config, Endpoint, Failure, FailureKind};
use proto::etcdserverpb::{Member, MemberListRequest, StatusRequest, StatusResponse};
use proto::kvorumpb::{SiteListRequest, SiteListResponse};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::commands::status::condition::{fetch_condition, split_condition};
use crate::commands::status::duplicate_id::describe_duplicate;
use crate::commands::status::labels::label_values;
use crate::commands::status::public_status::{fetch_public_status, is_public, wait_for_public_status};
use crate::commands::support::metrics::{self, Metrics};
use crate::error::CliError;
use crate::session::Session;

/// How long `status` and `top` wait for further members after the first has answered, unless a timeout is given.
const GRACE: Duration = Duration::from_millis(1200);
/// What is left of it, at least, for the members that only the member list has named.
pub(super) const GRACE_MIN: Duration = Duration::from_millis(600);
/// A member is asked for its state if its status takes longer than this.
const CONDITION_DELAY: Duration = Duration::from_millis(250);

/// A member, and where it answers or was expected to.
#[derive(Clone, Debug)]
pub(crate) struct MemberEndpoint {
    pub(crate) member: Member,
    pub(crate) endpoint: Endpoint,
    /// Its status, or why there is none.
    pub(crate) status: Result<StatusResponse, String>,
}

/// What the given endpoints lead to.
pub(super) enum Topology {
    /// All members, and the endpoints of those that have started. If no member gives the list, because none serves or accepts
    /// a login, there are no members, and the endpoints are the given ones.
    Members(Vec<Member>, Vec<MemberEndpoint>),
    /// Only a gRPC proxy, whose member list names proxies. The status is that of any member behind it.
    Proxy(Endpoint, Box<StatusResponse>),
}

/// What the members that answer know about one that does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerState {
    /// None of them is connected to it.
    Down,
    /// One of them is connected to it.
    Unreachable,
    /// None of them has metrics.
    Unknown,
}

impl PeerState {
    pub(super) fn from_metrics<'a>(member: u64, metrics: impl Iterator<Item = &'a Metrics>) -> Self {
        if member == 0 {
            return Self::of_unidentified(&metrics.collect::<Vec<_>>());
        }
        let remote = format!("Remote=\"{member:x}\"");
        let is_connected = |metrics: &Metrics| {
            let peers = metrics.values_with_labels("etcd_network_active_peers");
            peers.iter().any(|(labels, active)| labels.contains(&remote) && *active > 0.0)
        };
        match metrics.map(is_connected).max() {
            Some(true) => Self::Unreachable,
            Some(false) => Self::Down,
            None => Self::Unknown,
        }
    }

    /// For an endpoint whose member is not known. It is down if those that answer are connected only to each other.
    fn of_unidentified(pages: &[&Metrics]) -> Self {
        let ids = |metric: &str, name: &str| -> Vec<String> {
            pages.iter().flat_map(|page| label_values(page, metric, name)).collect()
        };
        let (answering, connected) =
            (ids("etcd_server_id", "server_id"), ids("etcd_network_active_peers", "Remote"));
        if !pages.is_empty() && connected.iter().all(|id| answering.contains(id)) {
            Self::Down
        } else {
            Self::Unknown
        }
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Unreachable => "unreachable",
            Self::Unknown => "unknown",
        }
    }
}

impl MemberEndpoint {
    pub(crate) fn name(&self) -> String {
        if self.member.name.is_empty() { self.endpoint.to_string() } else { self.member.name.clone() }
    }
}

/// The sites, as the best-informed member that answers knows them. Empty for etcd, and for a cluster without sites.
pub(super) async fn fetch_sites(session: &Session, targets: &[MemberEndpoint]) -> SiteListResponse {
    let answering =
        targets.iter().filter_map(|target| Some((target.status.as_ref().ok()?, &target.endpoint)));
    // A plain learner refuses the call.
    let best = answering
        .filter(|(status, _)| !is_public(status))
        .max_by_key(|(status, _)| (!status.is_learner, status.leader != 0, status.raft_applied_index));
    let Some((_, endpoint)) = best else { return SiteListResponse::default() };
    session
        .client
        .for_endpoint(endpoint)
        .call(SiteListRequest::default(), session.timeout())
        .await
        .unwrap_or_default()
}

/// The role of a member that answers.
pub(super) fn raft_role_name(status: &StatusResponse) -> &'static str {
    match status.header.map(|header| header.member_id) {
        _ if status.leader == 0 => "no leader",
        Some(id) if id == status.leader => "leader",
        _ if status.is_learner => "learner",
        _ => "follower",
    }
}

/// Fails at once if the connection is refused, whereas the client would retry.
async fn check_connectable(endpoint: &Endpoint, dial_timeout: Duration) -> Result<(), Failure> {
    client::open_socket(endpoint, &Config { dial_timeout, ..Config::default() }).await.map(drop)
}

/// Asks one endpoint for its status. If the login waits because the member has no leader, the result is its public status.
pub(super) fn fetch_endpoint_status(
    session: &Session,
    endpoint: &Endpoint,
) -> impl Future<Output = Result<StatusResponse, ClientError>> + use<> {
    let (client, endpoint) = (session.client.for_endpoint(endpoint), endpoint.clone());
    let (dial_timeout, timeout) = (session.globals.dial_timeout, session.timeout());
    let logs_in = session.credentials.is_some();
    async move {
        check_connectable(&endpoint, dial_timeout)
            .await
            .map_err(|failure| endpoint_error(&endpoint, failure))?;
        let is_held = async {
            tokio::time::sleep(CONDITION_DELAY).await;
            fetch_condition(&client, timeout).await.filter(|condition| !condition.starts_with("serving"))
        };
        tokio::select! {
            status = client.call(StatusRequest {}, timeout) => status,
            status = Box::pin(wait_for_public_status(&client, &endpoint, timeout)), if logs_in => Ok(status),
            Some(condition) = is_held => {
                let public = Box::pin(fetch_public_status(&client, &endpoint, timeout));
                let public = if logs_in { public.await } else { None };
                public.ok_or_else(|| endpoint_error(&endpoint, Failure::other(condition)))
            }
        }
    }
}

/// The endpoints without a member list, if a member at one of them says why it does not serve, or gives its public status.
fn without_member_list(replies: EndpointStatusResults) -> Result<Topology, CliError> {
    let to_target = |(endpoint, status): (Endpoint, Result<StatusResponse, ClientError>)| {
        let header = status.as_ref().ok().and_then(|status| status.header).unwrap_or_default();
        MemberEndpoint {
            member: Member { id: header.member_id, ..Member::default() },
            endpoint,
            status: status.map_err(|error| endpoint_failure_reason(&error)),
        }
    };
    let targets: Vec<_> = replies.iter().cloned().map(to_target).collect();
    if targets
        .iter()
        .any(|target| target.status.as_ref().err().is_none_or(|reason| split_condition(reason).is_some()))
    {
        Ok(Topology::Members(Vec::new(), targets))
    } else {
        Err(unreachable_error(replies))
    }
}

fn endpoint_error(endpoint: &Endpoint, failure: Failure) -> ClientError {
    let failures = vec![failure.at(endpoint.to_string())];
    ClientError::Deadline { failures, may_have_happened: false }
}

/// The reason of the endpoint, if it is known.
pub(super) fn endpoint_failure_reason(error: &ClientError) -> String {
    error.failures().first().map_or_else(|| error.to_string(), |failure| failure.reason.clone())
}

type EndpointStatusResults = Vec<(Endpoint, Result<StatusResponse, ClientError>)>;

/// Asks all endpoints at once. The first answer sets `deadline` to the end of `grace`, if there is one.
async fn fetch_statuses(
    session: &Session,
    endpoints: Vec<Endpoint>,
    grace: Option<Duration>,
    deadline: &mut Option<Instant>,
) -> EndpointStatusResults {
    let (mut tasks, mut replies) = (JoinSet::new(), EndpointStatusResults::new());
    for (at, endpoint) in endpoints.into_iter().enumerate() {
        let status = fetch_endpoint_status(session, &endpoint);
        tasks.spawn(async move { (at, status.await) });
        let late =
            endpoint_error(&endpoint, Failure::other("no answer in time; --command-timeout waits longer"));
        replies.push((endpoint, Err(late)));
    }
    loop {
        let next = match *deadline {
            Some(deadline) => timeout_at(deadline, tasks.join_next()).await.ok().flatten(),
            None => tasks.join_next().await,
        };
        let Some(joined) = next else { return replies };
        let (at, status) = joined.expect("a call does not panic");
        if let Ok(status) = &status
            && deadline.is_none()
        {
            // A public status does not show how long a login takes at the others.
            let factor = if is_public(status) { 2 } else { 1 };
            *deadline = grace.map(|grace| Instant::now() + grace * factor);
        }
        replies[at].1 = status;
    }
}

/// What to do about [`Topology::Proxy`].
pub(super) const PROXY_HINT: &str = "add the client URL of a member to --endpoints";

pub(super) fn grpc_proxy_message(endpoint: &Endpoint) -> String {
    format!("{endpoint} is a gRPC proxy, which does not name the members")
}

/// Like [`discover_topology`], for commands that show nothing but members.
pub(super) async fn locate_members(
    session: &Session,
) -> Result<(Vec<Member>, Vec<MemberEndpoint>), CliError> {
    locate_members_with_grace(session, session.globals.command_timeout.is_none().then_some(GRACE)).await
}

/// Like [`locate_members`]. Without `grace`, it waits for each member until the timeout.
pub(crate) async fn locate_members_with_grace(
    session: &Session,
    grace: Option<Duration>,
) -> Result<(Vec<Member>, Vec<MemberEndpoint>), CliError> {
    match discover_topology(session, false, grace).await? {
        Topology::Members(members, targets) => Ok((members, targets)),
        Topology::Proxy(endpoint, _) => Err(CliError {
            details: vec![format!("hint: {PROXY_HINT}")],
            ..CliError::general(grpc_proxy_message(&endpoint))
        }),
    }
}

/// Whether these can be the metrics of `member`. Through a proxy, they may be another one's.
pub(super) fn metrics_match_member(metrics: &Metrics, member: u64) -> bool {
    let ids = metrics.values_with_labels("etcd_server_id");
    ids.is_empty() || ids.iter().any(|(labels, _)| labels.contains(&format!("\"{member:x}\"")))
}

/// Whether others than `member` can answer at `endpoint`: it is a gRPC proxy, or its connections go to members in turn.
async fn is_proxy(session: &Session, endpoint: &Endpoint, member: u64) -> bool {
    let page = session.client.for_endpoint(endpoint).http_get("/proxy/health", None, session.timeout()).await;
    if page.is_ok_and(|page| page.body.starts_with(b"{\"health\"")) {
        return true;
    }
    for _ in 0..2 {
        let fetched = metrics::fetch_metrics(&session.client, endpoint, session.timeout()).await;
        if fetched.is_some_and(|(metrics, _)| !metrics_match_member(&metrics, member)) {
            return true;
        }
    }
    false
}

/// With `given_only`, other endpoints than the given ones are not tried. Fails if none of the given ones answers. With
/// `grace`, the others have only that long after the first answer.
pub(super) async fn discover_topology(
    session: &Session,
    given_only: bool,
    grace: Option<Duration>,
) -> Result<Topology, CliError> {
    let (given, mut deadline) = (session.client.endpoints().cloned().collect(), None);
    let mut replies = fetch_statuses(session, given, grace, &mut deadline).await;
    let (mut list, mut proxy, mut refusal) = (None, None, None);
    for (endpoint, status) in &replies {
        let Some(status) = status.as_ref().ok().filter(|status| !is_public(status)) else { continue };
        // The list that a member has needs no leader.
        let request = MemberListRequest { linearizable: false };
        let listed = match session.client.for_endpoint(endpoint).call(request, session.timeout()).await {
            Ok(listed) => listed,
            // A learner refuses the call, but another endpoint may be a voter.
            Err(error) if status.is_learner => {
                refusal = Some(error);
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        // Proxies have no ID.
        if listed.members.iter().any(|member| member.id != 0) {
            list = Some(listed);
            break;
        }
        proxy.get_or_insert_with(|| Topology::Proxy(endpoint.clone(), Box::new(status.clone())));
    }
    let list = match (list, proxy, refusal) {
        (Some(list), ..) => list,
        (None, Some(proxy), _) => return Ok(proxy),
        (None, None, Some(error)) => return Err(error.into()),
        (None, None, None) => return without_member_list(replies),
    };
    let urls = |member: &Member| {
        member.client_ur_ls.iter().filter_map(|url| Endpoint::parse(url).ok()).collect::<Vec<_>>()
    };
    let is_from = |member: &Member, status: &StatusResponse| {
        status.header.is_some_and(|header| header.member_id == member.id)
    };
    let found = |member: &Member, replies: &EndpointStatusResults| {
        replies.iter().position(|(_, status)| status.as_ref().is_ok_and(|status| is_from(member, status)))
    };
    // A proxy counts as the endpoint of a member only if that has no other.
    let mut proxied = EndpointStatusResults::new();
    for (endpoint, status) in std::mem::take(&mut replies) {
        let is_advertised = list.members.iter().flat_map(urls).any(|url| is_same_endpoint(&url, &endpoint));
        let header = status.as_ref().ok().and_then(|status| status.header);
        let is_proxied = match header.filter(|_| !is_advertised && list.members.len() > 1) {
            Some(header) => is_proxy(session, &endpoint, header.member_id).await,
            None => false,
        };
        if is_proxied { &mut proxied } else { &mut replies }.push((endpoint, status));
    }
    if !given_only {
        let missing = list.members.iter().filter(|member| found(member, &replies).is_none()).flat_map(urls);
        let new =
            missing.filter(|url| replies.iter().all(|(known, _)| !is_same_endpoint(url, known))).collect();
        deadline = deadline.map(|deadline| deadline.max(Instant::now() + GRACE_MIN));
        replies.extend(fetch_statuses(session, new, grace, &mut deadline).await);
    }
    replies.extend(proxied);
    let to_target = |member: &Member| {
        let advertised = || {
            replies
                .iter()
                .position(|(endpoint, _)| urls(member).iter().any(|url| is_same_endpoint(url, endpoint)))
        };
        let (endpoint, status) = replies[found(member, &replies).or_else(advertised)?].clone();
        let status = match status {
            Ok(status) if is_from(member, &status) => Ok(status),
            Ok(_) => Err("another member answers there".to_owned()),
            Err(error) => Err(endpoint_failure_reason(&error)),
        };
        Some(MemberEndpoint { member: member.clone(), endpoint, status })
    };
    let mut targets: Vec<MemberEndpoint> = list.members.iter().filter_map(to_target).collect();
    targets.sort_by_key(MemberEndpoint::name);
    replies.retain(|(endpoint, _)| targets.iter().all(|target| target.endpoint != *endpoint));
    for (endpoint, status) in replies {
        if let Ok(status) = &status
            && let Some(problem) = describe_duplicate(session, &targets, &endpoint, status).await
        {
            targets.push(MemberEndpoint { member: Member::default(), endpoint, status: Err(problem) });
        } else {
            targets.extend(describe_unlisted(&list.members, endpoint, status));
        }
    }
    Ok(Topology::Members(list.members, targets))
}

/// What to show for an endpoint that belongs to none of `members`, if a member runs there.
fn describe_unlisted(
    members: &[Member],
    endpoint: Endpoint,
    status: Result<StatusResponse, ClientError>,
) -> Option<MemberEndpoint> {
    let reason = match status {
        Ok(status) => {
            let id = status
                .header
                .filter(|header| members.iter().all(|member| member.id != header.member_id))?
                .member_id;
            let state = if status.leader == 0 { "waiting" } else { "serving" };
            format!(
                "{state}: it is the member {id:x}, which the first endpoint does not list (next step: choose-history)"
            )
        }
        Err(error) => {
            Some(endpoint_failure_reason(&error)).filter(|reason| split_condition(reason).is_some())?
        }
    };
    Some(MemberEndpoint { member: Member::default(), endpoint, status: Err(reason) })
}

/// A given endpoint may lack the scheme.
fn is_same_endpoint(url: &Endpoint, endpoint: &Endpoint) -> bool {
    url == endpoint || url.as_str().split_once("://").is_some_and(|(_, address)| address == endpoint.as_str())
}

/// The error if no member answers. An error response takes precedence over connection errors.
fn unreachable_error(replies: EndpointStatusResults) -> CliError {
    let errors: Vec<ClientError> = replies.into_iter().filter_map(|(_, status)| status.err()).collect();
    if let Some(refused) = errors.iter().find(|error| error.code().is_some()) {
        return refused.clone().into();
    }
    let failures = errors.iter().flat_map(ClientError::failures).cloned().collect();
    let details = CliError::from(ClientError::Deadline { failures, may_have_happened: false }).details;
    let text = if errors.iter().any(is_login_unanswered) {
        "the login got no answer; a login needs a leader, so the cluster may have lost its quorum"
    } else {
        "no member answers"
    };
    CliError { details, ..CliError::general(text) }
}

fn is_login_unanswered(error: &ClientError) -> bool {
    match error.failures() {
        [] => matches!(error, ClientError::Credentials(_)),
        failures => failures.iter().any(|failure| failure.kind == FailureKind::LoginTimeout),
    }
}

//! Finds the endpoint at which each member answers, and what is known about one that does not.
//!
//! INVARIANT: a member counts as down only on the word of a member that answers. Its client URLs may just not be reachable
//! from here.

use std::time::Duration;

use client::{Config, Endpoint, Fault};
use proto::etcdserverpb::{Member, MemberListRequest, StatusRequest, StatusResponse};
use tokio::task::JoinSet;

use crate::commands::support::metrics::Metrics;
use crate::failure::Failure;
use crate::session::Session;

/// A member, and where it answers or was expected to.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) member: Member,
    pub(super) endpoint: Endpoint,
    /// Its status, or why there is none.
    pub(super) status: Result<StatusResponse, String>,
}

/// What the members that answer know about one that does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// None of them is connected to it.
    Down,
    /// One of them is connected to it.
    Unreachable,
    /// None of them has told.
    Unknown,
}

impl Absence {
    pub(super) fn of<'a>(member: u64, metrics: impl Iterator<Item = &'a Metrics>) -> Self {
        let remote = format!("Remote=\"{member:x}\"");
        let is_connected = |metrics: &Metrics| {
            let peers = metrics.labelled("etcd_network_active_peers");
            peers.iter().any(|(labels, active)| labels.contains(&remote) && *active > 0.0)
        };
        match metrics.map(is_connected).max() {
            Some(true) => Self::Unreachable,
            Some(false) => Self::Down,
            None => Self::Unknown,
        }
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Unreachable => "unreachable",
            Self::Unknown => "unknown",
        }
    }
}

impl Place {
    pub(super) fn name(&self) -> String {
        if self.member.name.is_empty() { self.endpoint.to_string() } else { self.member.name.clone() }
    }
}

/// The role of a member that answers.
pub(super) fn role(status: &StatusResponse) -> &'static str {
    match status.header.map(|header| header.member_id) {
        _ if status.leader == 0 => "no leader",
        Some(id) if id == status.leader => "leader",
        _ if status.is_learner => "learner",
        _ => "follower",
    }
}

/// The client waits for an endpoint that refuses connections, in case it starts. This does not.
async fn connect(endpoint: &Endpoint, dial_timeout: Duration) -> Result<(), String> {
    client::open_socket(endpoint, &Config { dial_timeout, ..Config::default() }).await.map(drop)
}

/// Asks one endpoint for its status.
pub(super) fn status(
    session: &Session,
    endpoint: &Endpoint,
) -> impl Future<Output = Result<StatusResponse, Fault>> + use<> {
    let (client, endpoint) = (session.client.only(endpoint), endpoint.clone());
    let (dial_timeout, patience) = (session.globals.dial_timeout, session.patience());
    async move {
        connect(&endpoint, dial_timeout).await.map_err(|reason| {
            let failures = vec![client::Failure { place: endpoint.to_string(), reason }];
            Fault::Deadline { failures, may_have_happened: false }
        })?;
        client.call(StatusRequest {}, patience).await
    }
}

/// The reason of the endpoint, if it is known.
pub(super) fn reason(fault: &Fault) -> String {
    fault.failures().first().map_or_else(|| fault.to_string(), |failure| failure.reason.clone())
}

type Answers = Vec<(Endpoint, Result<StatusResponse, Fault>)>;

async fn ask_all(session: &Session, endpoints: Vec<Endpoint>) -> Answers {
    let mut asked = JoinSet::new();
    for (at, endpoint) in endpoints.into_iter().enumerate() {
        let status = status(session, &endpoint);
        asked.spawn(async move { (at, endpoint, status.await) });
    }
    let mut answers = asked.join_all().await;
    answers.sort_by_key(|(at, ..)| *at);
    answers.into_iter().map(|(_, endpoint, status)| (endpoint, status)).collect()
}

/// All members, and the places of those that have started. With `given_only`, other endpoints than the given ones are not
/// tried. Fails if none of the given ones answers.
pub(super) async fn locate(
    session: &Session,
    given_only: bool,
) -> Result<(Vec<Member>, Vec<Place>), Failure> {
    let mut answers = ask_all(session, session.client.endpoints().cloned().collect()).await;
    let Some((first, _)) = answers.iter().find(|(_, status)| status.is_ok()) else {
        return Err(nobody(answers));
    };
    // The list that a member has needs no leader.
    let list = session
        .client
        .only(first)
        .call(MemberListRequest { linearizable: false }, session.patience())
        .await?;
    let urls = |member: &Member| {
        member.client_ur_ls.iter().filter_map(|url| Endpoint::parse(url).ok()).collect::<Vec<_>>()
    };
    let is_from = |member: &Member, status: &StatusResponse| {
        status.header.is_some_and(|header| header.member_id == member.id)
    };
    let found = |member: &Member, answers: &Answers| {
        answers.iter().position(|(_, status)| status.as_ref().is_ok_and(|status| is_from(member, status)))
    };
    if !given_only {
        let missing = list.members.iter().filter(|member| found(member, &answers).is_none()).flat_map(urls);
        let new = missing.filter(|url| answers.iter().all(|(known, _)| known != url)).collect();
        answers.extend(ask_all(session, new).await);
    }
    let place = |member: &Member| {
        let advertised =
            || answers.iter().position(|(endpoint, _)| urls(member).iter().any(|url| is_same(url, endpoint)));
        let (endpoint, status) = answers[found(member, &answers).or_else(advertised)?].clone();
        let status = match status {
            Ok(status) if is_from(member, &status) => Ok(status),
            Ok(_) => Err("another member answers there".to_owned()),
            Err(fault) => Err(reason(&fault)),
        };
        Some(Place { member: member.clone(), endpoint, status })
    };
    let mut places: Vec<Place> = list.members.iter().filter_map(place).collect();
    places.sort_by_key(Place::name);
    Ok((list.members, places))
}

/// A given endpoint may lack the scheme.
fn is_same(url: &Endpoint, endpoint: &Endpoint) -> bool {
    url == endpoint || url.as_str().split_once("://").is_some_and(|(_, address)| address == endpoint.as_str())
}

/// A member's own refusal says more than the endpoints that cannot be reached.
fn nobody(answers: Answers) -> Failure {
    let faults: Vec<Fault> = answers.into_iter().filter_map(|(_, status)| status.err()).collect();
    if let Some(refusal) = faults.iter().find(|fault| fault.code().is_some()) {
        return refusal.clone().into();
    }
    let failures = faults.iter().flat_map(Fault::failures).cloned().collect();
    let details = Failure::from(Fault::Deadline { failures, may_have_happened: false }).details;
    let text = match faults
        .iter()
        .find(|fault| matches!(fault, Fault::Credentials(_)) && fault.failures().is_empty())
    {
        Some(_) => "the login got no answer; it needs a leader",
        None => "no member answers",
    };
    Failure { details, ..Failure::error(text) }
}

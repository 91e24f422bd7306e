//! Collects facts from all members in parallel.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use client::{Client, Endpoint};
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, Member, MemberListRequest, RangeRequest, StatusRequest, StatusResponse,
};
use serde_json::{Value, json};
use time::PrimitiveDateTime;
use time::macros::format_description;
use tokio::task::JoinSet;

use crate::commands::support::metrics::{self, Metrics};
use crate::session::Session;

/// The number of requests for measuring the round trip.
const ASKS: usize = 5;

/// The facts about one member.
#[derive(Debug, Default)]
pub(super) struct Told {
    pub(super) place: String,
    pub(super) secure: bool,
    /// The error, if the member does not respond.
    pub(super) silent: Option<String>,
    pub(super) status: Option<StatusResponse>,
    /// The median round trip of several requests.
    pub(super) round_trip: Option<Duration>,
    /// The duration of a linearizable read.
    pub(super) read: Option<Duration>,
    pub(super) read_failed: Option<String>,
    pub(super) metrics: Option<Metrics>,
    /// The clock of the member minus the local clock, in seconds. HTTP dates have a resolution of one second.
    pub(super) ahead_seconds: Option<f64>,
}

impl Told {
    /// The member that answered.
    fn member_id(&self) -> Option<u64> {
        self.status.as_ref()?.header.map(|header| header.member_id)
    }
}

/// All collected facts.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) members: Vec<Member>,
    pub(super) told: Vec<Told>,
    /// The active alarms by member ID; `None` if they could not be read.
    pub(super) alarms: Option<Vec<(u64, String)>>,
    /// The certificate files given by flags, each with the end of its validity or an error.
    pub(super) files: Vec<(&'static str, PathBuf, Result<i64, String>)>,
}

impl Facts {
    pub(super) async fn gather(session: &Session, places: &[Endpoint]) -> Self {
        let mut facts = Self { files: files(session), ..Self::default() };
        // Without a majority, the list that a member has is good enough.
        for linearizable in [true, false] {
            if let Ok(list) = session.call(MemberListRequest { linearizable }).await {
                facts.members = list.members;
                break;
            }
        }
        if let Ok(answer) = session.call(AlarmRequest::default()).await {
            let word =
                |kind: i32| AlarmType::try_from(kind).map_or("of an unknown kind", |kind| kind.as_str_name());
            let told = answer.alarms.iter().map(|alarm| (alarm.member_id, word(alarm.alarm).to_owned()));
            facts.alarms = Some(told.collect());
        }
        let mut asked = JoinSet::new();
        for (at, place) in places.iter().enumerate() {
            let secure = place.is_secure(session.client.prefers_tls());
            let (client, place, patience) = (session.client.only(place), place.clone(), session.patience());
            asked.spawn(async move { (at, ask(client, place, secure, patience).await) });
        }
        let mut told = asked.join_all().await;
        told.sort_by_key(|(at, _)| *at);
        facts.told = told.into_iter().map(|(_, told)| told).collect();
        facts
    }

    /// The number of voters that do not answer, as far as they were asked. A member can have several endpoints.
    pub(super) fn silent_voters(&self) -> usize {
        let answered = |member: &&Member| self.told.iter().any(|told| told.member_id() == Some(member.id));
        let voters = self.members.iter().filter(|member| !member.is_learner);
        let silent_endpoints = self.told.iter().filter(|told| told.silent.is_some()).count();
        silent_endpoints.min(voters.filter(|member| !answered(member)).count())
    }

    /// The name of a member, or its endpoint if the name is unknown.
    pub(super) fn name(&self, told: &Told) -> String {
        let id = told.member_id();
        let by_id = self.members.iter().find(|member| Some(member.id) == id);
        let by_place = || self.members.iter().find(|member| member.client_ur_ls.contains(&told.place));
        match by_id.or_else(by_place) {
            Some(member) if !member.name.is_empty() => member.name.clone(),
            _ => told.place.clone(),
        }
    }

    pub(super) fn json(&self) -> Value {
        let seconds = |time: Option<Duration>| time.map(|time| time.as_secs_f64());
        let one = |told: &Told| {
            let status = told.status.as_ref();
            json!({
                "name": self.name(told),
                "endpoint": told.place,
                "version": status.map(|status| status.version.clone()),
                "leader": status.map(|status| format!("{:x}", status.leader)),
                "raftTerm": status.map(|status| status.raft_term),
                "raftIndex": status.map(|status| status.raft_index),
                "raftAppliedIndex": status.map(|status| status.raft_applied_index),
                "dbSize": status.map(|status| status.db_size),
                "dbSizeInUse": status.map(|status| status.db_size_in_use),
                "learner": status.map(|status| status.is_learner),
                "roundTripSeconds": seconds(told.round_trip),
                "readSeconds": seconds(told.read),
                "clockAheadSeconds": told.ahead_seconds,
                "error": told.silent,
            })
        };
        self.told.iter().map(one).collect()
    }
}

async fn ask(client: Client, place: Endpoint, secure: bool, patience: Option<Duration>) -> Told {
    let mut told = Told { place: place.to_string(), secure, ..Told::default() };
    let mut ways = Vec::new();
    for _ in 0..ASKS {
        let begun = Instant::now();
        match client.call(StatusRequest {}, patience).await {
            Ok(status) => told.status = Some(status),
            Err(fault) => {
                let reason =
                    fault.failures().first().map_or_else(|| fault.to_string(), |known| known.reason.clone());
                told.silent = Some(reason);
                return told;
            }
        }
        ways.push(begun.elapsed());
    }
    ways.sort_unstable();
    told.round_trip = ways.get(ASKS / 2).copied();
    let begun = Instant::now();
    let key = bytes::Bytes::from_static(b"health");
    match client.call(RangeRequest { key, count_only: true, ..Default::default() }, patience).await {
        Ok(_) => told.read = Some(begun.elapsed()),
        // The request was rejected after the leader had confirmed it, so the duration counts.
        Err(fault) if fault.to_string().contains("permission denied") => told.read = Some(begun.elapsed()),
        Err(fault) => told.read_failed = Some(fault.to_string()),
    }
    let (asked, clock) = (Instant::now(), SystemTime::now());
    if let Some((metrics, page)) = metrics::fetch(&client, &place, patience).await {
        let date = page.headers.get("date").and_then(|date| date.to_str().ok()).and_then(moment);
        let ours = clock + asked.elapsed() / 2;
        let ours = ours.duration_since(SystemTime::UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64());
        // The date has no fractions; assume the middle of the second.
        told.ahead_seconds = date.map(|date| date as f64 + 0.5 - ours);
        told.metrics = Some(metrics);
    }
    told
}

/// Parses an HTTP date into seconds since 1970.
fn moment(text: &str) -> Option<i64> {
    let form = format_description!(
        "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
    );
    Some(PrimitiveDateTime::parse(text, form).ok()?.assume_utc().unix_timestamp())
}

/// Reads the certificate files given by flags.
fn files(session: &Session) -> Vec<(&'static str, PathBuf, Result<i64, String>)> {
    let named = [("--cacert", &session.globals.cacert), ("--cert", &session.globals.cert)];
    let named = named.into_iter().filter_map(|(flag, file)| Some((flag, PathBuf::from(file.as_ref()?))));
    named
        .map(|(flag, path)| {
            let dates = tls::not_after(&path).map_err(|error| stdx::chain(&error));
            let first = dates.and_then(|dates| {
                dates
                    .into_iter()
                    .map(|(_, end)| end)
                    .min()
                    .ok_or_else(|| "it contains no certificate".to_owned())
            });
            (flag, path, first)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn dates_of_http_are_read() {
        assert_eq!(super::moment("Thu, 01 Jan 1970 00:01:00 GMT"), Some(60));
        assert_eq!(super::moment("Sun, 22 Nov 2026 04:21:24 GMT"), Some(1_795_321_284));
        assert_eq!(super::moment("yesterday"), None);
    }
}

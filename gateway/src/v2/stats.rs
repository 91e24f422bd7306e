//! `/v2/stats/self`, `/v2/stats/leader` and `/v2/stats/store`, in etcd's JSON format.

use std::fmt::Write as _;

use api::{AppendRates, KeyspaceStats, OpCounts, PeerStats, RaftRole, Stats};
use http::{Method, Response, StatusCode};
use types::MemberId;
use types::v2::Timestamp;

use crate::body::{Body, text};
use crate::context::GatewayState;
use crate::v2::error::json_response;
use crate::v2::response::{format_timestamp, write_string};

/// Answers a request below `/v2/stats/`.
pub(crate) fn handle(shared: &GatewayState, which: &str, method: &Method) -> Response<Body> {
    if !shared.member.v2_enabled() || !matches!(which, "self" | "leader" | "store") {
        return text::not_found();
    }
    if *method != Method::GET {
        return text::method_not_allowed("GET");
    }
    let Some(stats) = shared.member.stats() else { return text::not_found() };
    let (status, text) = match which {
        "self" => (StatusCode::OK, self_json(&stats, shared.member.append_rates())),
        "store" => (StatusCode::OK, store_json(&stats.keyspace)),
        _ if stats.stand == RaftRole::Leader => (StatusCode::OK, leader_json(stats.id, &stats.peers)),
        _ => (StatusCode::FORBIDDEN, r#"{"message":"not current leader"}"#.to_owned()),
    };
    json_response(status, text)
}

fn self_json(stats: &Stats, (sent, received): (AppendRates, AppendRates)) -> String {
    let mut out = "{\"name\":".to_owned();
    write_string(&mut out, stats.name.as_bytes());
    let role = match stats.stand {
        RaftRole::Follower => "StateFollower",
        RaftRole::Candidate => "StateCandidate",
        RaftRole::Leader => "StateLeader",
    };
    // Go's zero time.
    let time = |time: Timestamp| format_timestamp(time).unwrap_or_else(|| "0001-01-01T00:00:00Z".to_owned());
    let uptime = i64::try_from(stats.leader_uptime.as_nanos()).unwrap_or(i64::MAX);
    let (leader, since) = if stats.leader == MemberId(0) {
        (String::new(), "0001-01-01T00:00:00Z".to_owned())
    } else {
        (stats.leader.to_string(), time(Timestamp(stats.now.0.saturating_sub(uptime))))
    };
    // Writing to a string cannot fail.
    let _ = write!(
        out,
        ",\"id\":\"{}\",\"state\":\"{role}\",\"startTime\":\"{}\",\
         \"leaderInfo\":{{\"leader\":\"{leader}\",\"uptime\":\"{}\",\"startTime\":\"{since}\"}},\
         \"recvAppendRequestCnt\":{}{},\"sendAppendRequestCnt\":{}{}}}",
        stats.id,
        time(stats.started),
        stdx::format_duration(stats.leader_uptime),
        stats.appends_received,
        rates_json("recv", received),
        stats.appends_sent,
        rates_json("send", sent),
    );
    out
}

/// As in etcd, rates of zero are left out.
fn rates_json(direction: &str, rates: AppendRates) -> String {
    if rates.messages <= 0.0 {
        return String::new();
    }
    format!(",\"{direction}PkgRate\":{},\"{direction}BandwidthRate\":{}", rates.messages, rates.bytes)
}

fn leader_json(leader: MemberId, peers: &[PeerStats]) -> String {
    let mut out = format!("{{\"leader\":\"{leader}\",\"followers\":{{");
    for (at, peer) in peers.iter().enumerate() {
        let latency = &peer.latency;
        let _ = write!(
            out,
            "{}\"{}\":{{\"latency\":{{\"current\":{},\"average\":{},\"standardDeviation\":{},\
             \"minimum\":{},\"maximum\":{}}},\"counts\":{{\"fail\":{},\"success\":{}}}}}",
            if at == 0 { "" } else { "," },
            peer.id,
            latency.current_ms,
            latency.average_ms,
            latency.deviation_ms,
            latency.minimum_ms,
            latency.maximum_ms,
            peer.failures,
            latency.count,
        );
    }
    out.push_str("}}");
    out
}

fn store_json(stats: &KeyspaceStats) -> String {
    let mut out = "{".to_owned();
    let tallies: [(&str, OpCounts); 7] = [
        ("gets", stats.gets),
        ("sets", stats.sets),
        ("delete", stats.deletes),
        ("update", stats.updates),
        ("create", stats.creates),
        ("compareAndSwap", stats.compare_and_swaps),
        ("compareAndDelete", stats.compare_and_deletes),
    ];
    for (name, counts) in tallies {
        let _ = write!(out, "\"{name}Success\":{},\"{name}Fail\":{},", counts.done, counts.refused);
    }
    let _ = write!(out, "\"expireCount\":{},\"watchers\":{}}}", stats.expired, stats.watchers);
    out
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use api::Latency;

    use super::*;

    #[test]
    fn stats_json_matches_etcd() {
        let latency = Latency {
            count: 8,
            current_ms: 0.00156,
            average_ms: 0.002_128_75,
            deviation_ms: 0.5,
            minimum_ms: 0.000_085,
            maximum_ms: 0.005_903,
        };
        let peer = PeerStats { id: MemberId(0x6883_8bb3_5ba7_239b), latency, failures: 0 };
        assert_eq!(
            leader_json(MemberId(0x317f_db0c_1d17_2233), &[peer]),
            r#"{"leader":"317fdb0c1d172233","followers":{"68838bb35ba7239b":{"latency":{"current":0.00156,"average":0.00212875,"standardDeviation":0.5,"minimum":0.000085,"maximum":0.005903},"counts":{"fail":0,"success":8}}}}"#
        );
        let stats = KeyspaceStats {
            gets: OpCounts { done: 2, refused: 4 },
            sets: OpCounts { done: 5, refused: 0 },
            creates: OpCounts { done: 3, refused: 0 },
            ..KeyspaceStats::default()
        };
        assert_eq!(
            store_json(&stats),
            r#"{"getsSuccess":2,"getsFail":4,"setsSuccess":5,"setsFail":0,"deleteSuccess":0,"deleteFail":0,"updateSuccess":0,"updateFail":0,"createSuccess":3,"createFail":0,"compareAndSwapSuccess":0,"compareAndSwapFail":0,"compareAndDeleteSuccess":0,"compareAndDeleteFail":0,"expireCount":0,"watchers":0}"#
        );
        let stats = Stats {
            name: "m0".to_owned(),
            id: MemberId(0xa06b_4788_89da_ff24),
            stand: RaftRole::Follower,
            started: Timestamp(1_795_276_450_681_303_173),
            now: Timestamp(1_795_276_457_634_196_244),
            leader: MemberId(0x317f_db0c_1d17_2233),
            leader_uptime: Duration::from_nanos(6_281_581_274),
            appends_received: 9,
            appends_sent: 0,
            peers: Vec::new(),
            keyspace: stats,
        };
        assert_eq!(
            self_json(&stats, Default::default()),
            r#"{"name":"m0","id":"a06b478889daff24","state":"StateFollower","startTime":"2026-11-21T15:54:10.681303173Z","leaderInfo":{"leader":"317fdb0c1d172233","uptime":"6.281581274s","startTime":"2026-11-21T15:54:11.35261497Z"},"recvAppendRequestCnt":9,"sendAppendRequestCnt":0}"#
        );
    }
}

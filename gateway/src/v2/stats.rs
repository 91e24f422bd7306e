//! `/v2/stats/self`, `/v2/stats/leader` and `/v2/stats/store`, in etcd's JSON format.

use std::fmt::Write as _;
use std::time::Duration;

use api::{AppendRates, KeyspaceStats, OpCounts, PeerStats, RaftRole, Stats};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Response, StatusCode};
use types::MemberId;
use types::v2::Timestamp;

use crate::body::{Body, text};
use crate::context::GatewayState;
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
    let mut response = Response::new(Body::from_bytes(text));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn self_json(stats: &Stats, (sent, received): (AppendRates, AppendRates)) -> String {
    let mut out = "{\"name\":".to_owned();
    write_string(&mut out, stats.name.as_bytes());
    let stand = match stats.stand {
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
        ",\"id\":\"{}\",\"state\":\"{stand}\",\"startTime\":\"{}\",\
         \"leaderInfo\":{{\"leader\":\"{leader}\",\"uptime\":\"{}\",\"startTime\":\"{since}\"}},\
         \"recvAppendRequestCnt\":{}{},\"sendAppendRequestCnt\":{}{}}}",
        stats.id,
        time(stats.started),
        duration(stats.leader_uptime),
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
    for (name, tally) in tallies {
        let _ = write!(out, "\"{name}Success\":{},\"{name}Fail\":{},", tally.done, tally.refused);
    }
    let _ = write!(out, "\"expireCount\":{},\"watchers\":{}}}", stats.expired, stats.watchers);
    out
}

/// Formats a duration like Go: `1h2m3.5s`, `1.5ms`.
fn duration(time: Duration) -> String {
    let trimmed = |number: String| match number.split_once('.') {
        Some(_) => number.trim_end_matches('0').trim_end_matches('.').to_owned(),
        None => number,
    };
    let nanos = time.as_nanos();
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => trimmed(format!("{}.{:03}", nanos / 1_000, nanos % 1_000)) + "\u{b5}s",
        1_000_000..1_000_000_000 => trimmed(format!("{}.{:06}", nanos / 1_000_000, nanos % 1_000_000)) + "ms",
        _ => {
            let (minutes, seconds) = (time.as_secs() / 60, time.as_secs() % 60);
            let seconds = trimmed(format!("{seconds}.{:09}", time.subsec_nanos())) + "s";
            match (minutes / 60, minutes % 60) {
                (0, 0) => seconds,
                (0, minutes) => format!("{minutes}m{seconds}"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api::Latency;

    use super::*;

    #[test]
    fn durations_are_written_as_go_does() {
        for (nanos, expect) in [
            (0, "0s"),
            (7, "7ns"),
            (1_500, "1.5\u{b5}s"),
            (2_000_000, "2ms"),
            (6_281_581_274, "6.281581274s"),
            (63_000_000_000, "1m3s"),
            (3_600_000_000_000, "1h0m0s"),
        ] {
            assert_eq!(duration(Duration::from_nanos(nanos)), expect);
        }
    }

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

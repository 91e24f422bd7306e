//! A transfer without progress is ended after 30 s if others wait for its memory, and only then.

use std::time::{Duration, Instant};

use ::tests::client::runtime;
use ::tests::http1::LineStream;
use ::tests::metrics::{metric_sum, queues};
use ::tests::until;
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{PutResponse, RangeResponse};

use super::queued_requests::json_list_request;
use super::small_requests::WatchAndLeaseClient;
use super::{
    LARGE, LIST_COUNT, MemberFixture, TIMEOUT, block_on_with_timeout, check_large_values,
    check_list_complete, get_request, list_request, read_responses, read_successful_responses, start_calls,
    start_uploads,
};

/// The limit, less what the member's clock may be coarse.
const STALL_MIN: Duration = Duration::from_secs(29);

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn stalled_response_is_evicted_only_if_others_wait() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let connection = server.connect(2)?;
    let mut quiet = WatchAndLeaseClient::start(&connection)?;
    let began = Instant::now();
    // Nobody waits in the queue of the first. The second takes 40 s, but makes progress.
    let unneeded = start_calls(&connection, "Range", &get_request("key-0"), 1);
    let slow = start_calls(&connection, "Range", &list_request(), 1).remove(0);
    until(TIMEOUT, || (slow.is_answered() && unneeded[0].is_answered()).then_some(()))
        .context("no response")?;
    let slow = runtime().spawn(slow.read_slowly(Duration::from_millis(80)));
    let stalled = server.send_unread_lists(&[&connection])?;

    until(TIMEOUT, || (evicted_count(&server).ok()? > 0).then_some(())).context("no response is ended")?;
    ensure!(began.elapsed() > STALL_MIN, "a response was ended after {:?}", began.elapsed());
    block_on_with_timeout(async { check_list_complete(slow.await?.context("the slow reader was ended")?) })?;
    let (served, ended): (Vec<_>, Vec<_>) =
        read_responses(stalled, check_list_complete)?.into_iter().partition(Result::is_ok);
    ensure!(!ended.is_empty() && ended.len() == evicted_count(&server)?, "ended: {ended:?}");
    ensure!(!served.is_empty(), "the calls that waited were ended too");
    served.into_iter().try_for_each(|result| result?)?;
    read_successful_responses(unneeded, |replies: Vec<RangeResponse>| {
        check_large_values(&replies.first().context("no message")?.kvs, 1)
    })?;
    quiet.check_served()?;
    drop(quiet);
    server.mark_passed()
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn stalled_http1_response_is_evicted_if_others_wait() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let began = Instant::now();
    let open = |_| LineStream::open(server.address, &json_list_request(&[]), TIMEOUT);
    let mut stalled = (0..LIST_COUNT).map(open).collect::<Result<Vec<_>, _>>()?;
    queues::wait_queue_length(server.address, LARGE, |length| length > 0)?;
    until(TIMEOUT, || (evicted_count(&server).ok()? > 0).then_some(())).context("no response is ended")?;
    ensure!(began.elapsed() > STALL_MIN, "a response was ended after {:?}", began.elapsed());
    let replies = std::thread::scope(|scope| {
        let readers: Vec<_> = stalled.drain(..).map(|call| scope.spawn(|| call.into_reply())).collect();
        readers.into_iter().map(|reader| reader.join().expect("no panic")).collect::<Vec<_>>()
    });
    // A response that was cut short must not look complete.
    let broken = replies.iter().filter(|reply| reply.is_err()).count();
    ensure!(broken == evicted_count(&server)? && broken < LIST_COUNT, "{broken} transfers are broken");
    ensure!(replies.iter().flatten().all(|reply| reply.status == 200 && reply.body.ends_with(b"}")));
    server.mark_passed()
}

#[test]
#[ignore = "make test-full PART=overload: takes long"]
fn stalled_upload_is_evicted_but_connection_survives() -> anyhow::Result<()> {
    let server = MemberFixture::start()?;
    let connection = server.connect(2)?;
    let mut quiet = WatchAndLeaseClient::start(&connection)?;
    let began = Instant::now();
    let stalled = start_uploads(&connection, 40);
    queues::wait_queue_length(server.address, "uploads", |length| length > 0)?;
    until(TIMEOUT, || (evicted_count(&server).ok()? > 0).then_some(())).context("no upload is ended")?;
    ensure!(began.elapsed() > STALL_MIN, "an upload was ended after {:?}", began.elapsed());
    let results = read_responses(stalled, |_: Vec<PutResponse>| Ok(()))?;
    let served = results.iter().filter(|result| result.is_ok()).count();
    ensure!(served > 0 && results.len() - served == evicted_count(&server)?, "{results:?}");
    let written = block_on_with_timeout(async {
        Ok(KvClient::new(connection).range(get_request("upload")).await?.into_inner())
    })?;
    ensure!(
        written.kvs.first().map(|pair| pair.version) == Some(served as i64),
        "a refused put was executed"
    );
    quiet.check_served()?;
    drop(quiet);
    server.mark_passed()
}

fn evicted_count(server: &MemberFixture) -> anyhow::Result<usize> {
    Ok(metric_sum(server.address, "kvorum_gateway_limits_total", "\"gave-way\"")? as usize)
}

//! The watch stream of one client, as the body of its response. It does its work when the connection asks for more
//! bytes, so nothing is queued for a client that does not read.
//!
//! INVARIANT: requests take effect in their order, because clients match answers to creations by it.

use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use api::Code;
use bytes::Bytes;
use gateway::wire::{self, Reader, RpcError};
use http::HeaderMap;
use hyper::body::{Body, Frame};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use slab::Slab;
use tokio::sync::oneshot;

use crate::grpc::upstream::{HAS_LEADER, NO_LEADER};
use crate::grpc::watch::entry::{FeedEntry, OutputBuffer};
use crate::grpc::watch::feed::{EndReason, FeedReadResult, ReadyQueue, Subscription, WatchCreateResult};
use crate::grpc::watch::hub::{self, Credentials, Hub, TOO_MANY_FEEDS};
use crate::request_body::RequestBody;

/// Maximum number of requests that wait for their turn. Then no more are read.
const PENDING_MAX: usize = 256;
/// How often the members are asked for one progress request, while events overtake their answers.
const PROGRESS_ROUNDS_MAX: u32 = 16;
/// The id in a refusal, and in the answer to a progress request.
const NO_WATCH: i64 = -1;

pub(in crate::grpc) struct ClientStream {
    hub: Arc<Hub>,
    credentials: Credentials,
    requires_leader: bool,
    /// `None` after the last request. The client still gets events.
    requests: Option<RequestBody>,
    reader: Reader,
    pending: VecDeque<PendingRequest>,
    watches: Slab<ClientWatch>,
    by_id: HashMap<i64, usize>,
    next_id: i64,
    ready_queue: Arc<ReadyQueue>,
    /// Watches that may have something to read.
    ready: VecDeque<usize>,
    progress: Option<PendingProgress>,
    /// That of the last creation or progress reply.
    header: ResponseHeader,
    output: OutputBuffer,
    /// The status after the output.
    error: Option<RpcError>,
    is_ended: bool,
}

enum PendingRequest {
    /// The slot of the watch, the id that the client wants, and the member's answer.
    Create(usize, i64, oneshot::Receiver<WatchCreateResult>),
    Refuse(&'static str),
    Cancel(i64),
    Progress,
}

struct ClientWatch {
    subscription: Subscription,
    /// `None` until its creation is answered.
    id: Option<i64>,
    /// The revision that it needs next.
    next: i64,
    /// It is known to have all events up to this revision.
    synced: i64,
    /// The progress reply that it waits for.
    ticket: Option<u64>,
    progress_notify: bool,
    fragment: bool,
}

impl ClientWatch {
    /// After the error, clients open their stream again, and only the watches above the limit are refused.
    fn resubscribe(
        &self,
        hub: &Arc<Hub>,
        ready_queue: &Arc<ReadyQueue>,
        slot: usize,
    ) -> Result<Subscription, RpcError> {
        let subscription = hub.subscribe(&self.subscription.feed.key, self.next, ready_queue, slot);
        subscription.ok_or_else(|| RpcError::new(Code::Unavailable, TOO_MANY_FEEDS))
    }
}

/// A progress request that is not answered.
struct PendingProgress {
    rounds: u32,
    /// A progress reply has arrived, or a watch has ended.
    may_be_complete: bool,
    /// Another request came meanwhile.
    is_repeated: bool,
}

impl ClientStream {
    pub(in crate::grpc) fn new(
        hub: &Arc<Hub>,
        headers: &HeaderMap,
        requests: RequestBody,
        reader: Reader,
    ) -> Self {
        Self {
            hub: Arc::clone(hub),
            credentials: hub::credentials(headers),
            requires_leader: headers.get(HAS_LEADER).is_some_and(|value| value == "true"),
            requests: Some(requests),
            reader,
            pending: VecDeque::new(),
            watches: Slab::new(),
            by_id: HashMap::new(),
            next_id: 0,
            ready_queue: Arc::default(),
            ready: VecDeque::new(),
            progress: None,
            header: ResponseHeader::default(),
            output: OutputBuffer::default(),
            error: None,
            is_ended: false,
        }
    }

    /// Works until the output is full or nothing is left to do.
    fn fill_output(&mut self, cx: &mut Context<'_>) -> Result<(), RpcError> {
        self.ready_queue.take(&mut self.ready, cx.waker());
        self.read_requests(cx)?;
        let was_full = self.pending.len() >= PENDING_MAX;
        self.answer_requests(cx)?;
        if was_full && self.pending.len() < PENDING_MAX {
            cx.waker().wake_by_ref();
        }
        while !self.output.is_full() {
            let Some(slot) = self.ready.pop_front() else { break };
            self.deliver_next_entry(slot)?;
        }
        self.answer_progress();
        Ok(())
    }

    fn read_requests(&mut self, cx: &mut Context<'_>) -> Result<(), RpcError> {
        while self.pending.len() < PENDING_MAX {
            if let Some(message) = self.reader.next()? {
                let request = wire::decode::<WatchRequest>(message)?;
                let pending = match request.request_union {
                    Some(RequestUnion::CreateRequest(_)) if self.watches.len() >= self.hub.watches_max => {
                        PendingRequest::Refuse("kvorum: too many watches on this stream")
                    }
                    Some(RequestUnion::CreateRequest(create)) => self.create_watch(&create),
                    Some(RequestUnion::CancelRequest(cancel)) => PendingRequest::Cancel(cancel.watch_id),
                    Some(RequestUnion::ProgressRequest(_)) => PendingRequest::Progress,
                    None => continue,
                };
                self.pending.push_back(pending);
                continue;
            }
            let Some(requests) = &mut self.requests else { break };
            match Pin::new(requests).poll_frame(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => self.requests = None,
                Poll::Ready(Some(Ok(frame))) => self.reader.push(frame.into_data().unwrap_or_default()),
                Poll::Ready(Some(Err(_))) => return Err(RpcError::new(Code::Canceled, "context canceled")),
            }
        }
        Ok(())
    }

    fn create_watch(&mut self, create: &WatchCreateRequest) -> PendingRequest {
        let (key, slot) = (self.hub.watch_key(&self.credentials, create), self.watches.vacant_key());
        let Some(subscription) = self.hub.subscribe(&key, create.start_revision, &self.ready_queue, slot)
        else {
            return PendingRequest::Refuse(TOO_MANY_FEEDS);
        };
        let result = subscription.request_trial_watch();
        let WatchCreateRequest { start_revision: next, progress_notify, fragment, watch_id, .. } = *create;
        self.watches.insert(ClientWatch {
            subscription,
            id: None,
            next,
            synced: 0,
            ticket: None,
            progress_notify,
            fragment,
        });
        PendingRequest::Create(slot, watch_id, result)
    }

    fn answer_requests(&mut self, cx: &mut Context<'_>) -> Result<(), RpcError> {
        while let Some(pending) = self.pending.front_mut() {
            match *pending {
                PendingRequest::Create(slot, wanted_id, ref mut result) => {
                    match Pin::new(&mut *result).poll(cx) {
                        Poll::Pending => break,
                        Poll::Ready(Ok(Ok(response))) => self.finish_create(slot, wanted_id, response),
                        Poll::Ready(Ok(Err(error)))
                            if self.requires_leader && error.text.contains(NO_LEADER) =>
                        {
                            return Err(RpcError::new(Code::Unavailable, NO_LEADER));
                        }
                        Poll::Ready(Ok(Err(error))) => return Err(error),
                        // The feed has ended meanwhile, or has lost its member.
                        Poll::Ready(Err(_)) => {
                            let watch = &mut self.watches[slot];
                            watch.subscription = watch.resubscribe(&self.hub, &self.ready_queue, slot)?;
                            *result = watch.subscription.request_trial_watch();
                            continue;
                        }
                    }
                }
                PendingRequest::Refuse(reason) => self.reject_create(reason.to_owned()),
                PendingRequest::Cancel(id) => {
                    if let Some(&slot) = self.by_id.get(&id) {
                        let header = self.watches[slot].subscription.header();
                        self.cancel_watch(slot, WatchResponse { header, ..Default::default() });
                    }
                }
                PendingRequest::Progress => {
                    let is_repeated = self.progress.is_some();
                    self.progress = Some(PendingProgress { rounds: 0, may_be_complete: true, is_repeated });
                    self.request_progress();
                }
            }
            self.pending.pop_front();
        }
        Ok(())
    }

    fn finish_create(&mut self, slot: usize, wanted_id: i64, response: WatchResponse) {
        self.header = response.header.unwrap_or_default();
        if response.canceled || wanted_id != 0 && self.by_id.contains_key(&wanted_id) {
            self.watches.remove(slot);
            let duplicate = "mvcc: duplicate watch ID provided on the WatchStream";
            return self.reject_create(if response.canceled {
                response.cancel_reason
            } else {
                duplicate.to_owned()
            });
        }
        let mut id = wanted_id;
        if id == 0 {
            while self.by_id.contains_key(&self.next_id) {
                self.next_id += 1;
            }
            (id, self.next_id) = (self.next_id, self.next_id + 1);
        }
        let watch = &mut self.watches[slot];
        if watch.next == 0 {
            watch.next = self.header.revision + 1;
        }
        watch.id = Some(id);
        self.by_id.insert(id, slot);
        self.ready.push_back(slot);
        self.output.put_response(&WatchResponse {
            header: Some(self.header),
            watch_id: id,
            created: true,
            ..Default::default()
        });
    }

    fn reject_create(&mut self, cancel_reason: String) {
        let error = WatchResponse { watch_id: NO_WATCH, created: true, canceled: true, ..Default::default() };
        self.output.put_response(&WatchResponse { header: Some(self.header), cancel_reason, ..error });
    }

    fn cancel_watch(&mut self, slot: usize, response: WatchResponse) {
        let watch_id = self.watches.remove(slot).id.unwrap_or(NO_WATCH);
        self.by_id.remove(&watch_id);
        self.output.put_response(&WatchResponse { watch_id, canceled: true, ..response });
        if let Some(progress) = &mut self.progress {
            progress.may_be_complete = true;
        }
    }

    /// Passes one entry to a watch, so that all watches get their turn.
    fn deliver_next_entry(&mut self, slot: usize) -> Result<(), RpcError> {
        // The slot may have been given to another watch since, for which reading does no harm.
        let Some(watch) = self.watches.get_mut(slot) else { return Ok(()) };
        let Some(id) = watch.id else { return Ok(()) };
        let moved = match watch.subscription.read(watch.next) {
            FeedReadResult::Entry(entry, has_more) => {
                match *entry {
                    FeedEntry::Events(ref batch) => {
                        self.output.put_events(id, batch, watch.next, watch.fragment);
                        watch.synced = watch.synced.max(batch.last_revision());
                        watch.next = watch.next.max(batch.last_revision() + 1);
                    }
                    FeedEntry::Progress(header) if header.revision + 1 >= watch.next => {
                        watch.next = header.revision + 1;
                        if watch.progress_notify {
                            self.output.put_response(&WatchResponse {
                                header: Some(header),
                                watch_id: id,
                                ..Default::default()
                            });
                        }
                    }
                    FeedEntry::ProgressReply(ticket, header)
                        if watch.ticket.is_some_and(|own| own <= ticket) =>
                    {
                        (watch.ticket, watch.synced) = (None, watch.synced.max(header.revision));
                        self.header = header;
                        self.progress.iter_mut().for_each(|progress| progress.may_be_complete = true);
                    }
                    // As a client of the member would, it continues after the last revision that was confirmed to it.
                    FeedEntry::Interruption if watch.synced > 0 => {
                        watch.next = watch.next.max(std::mem::take(&mut watch.synced) + 1);
                    }
                    _ => {}
                }
                if has_more {
                    self.ready.push_back(slot);
                    return Ok(());
                }
                let mut older = watch.subscription.feed.older.iter().filter_map(Weak::upgrade);
                older.find_map(|feed| feed.subscribe(watch.next, &self.ready_queue, slot))
            }
            FeedReadResult::Idle { is_lost } if is_lost && self.requires_leader => {
                return Err(self.hub.upstream.outage_error());
            }
            FeedReadResult::Idle { .. } => None,
            FeedReadResult::Resubscribe => Some(watch.resubscribe(&self.hub, &self.ready_queue, slot)?),
            FeedReadResult::End(EndReason::Failed(error)) => return Err(error),
            FeedReadResult::End(EndReason::Canceled(response)) => {
                self.cancel_watch(slot, response);
                return Ok(());
            }
        };
        if let Some(subscription) = moved {
            watch.ticket = watch.ticket.map(|_| subscription.request_progress());
            watch.subscription = subscription;
            self.ready.push_back(slot);
        }
        Ok(())
    }

    fn request_progress(&mut self) {
        for (_, watch) in self.watches.iter_mut().filter(|(_, watch)| watch.id.is_some()) {
            let ticket = watch.subscription.request_progress();
            watch.ticket.get_or_insert(ticket);
        }
    }

    /// A client continues all its watches after the revision of the answer. So each must have all events up to it, and
    /// none after it. Like a member, the proxy does not answer if there is no such revision.
    fn answer_progress(&mut self) {
        let Some(mut progress) = self.progress.take_if(|progress| progress.may_be_complete) else { return };
        progress.may_be_complete = false;
        let watches = || self.watches.iter().map(|(_, watch)| watch).filter(|watch| watch.id.is_some());
        if watches().any(|watch| watch.ticket.is_some()) {
            self.progress = Some(progress);
            return;
        }
        let Some(revision) = watches().map(|watch| watch.synced).min() else { return };
        if watches().all(|watch| watch.next <= revision + 1) {
            let header = Some(ResponseHeader { revision, ..self.header });
            self.output.put_response(&WatchResponse { header, watch_id: NO_WATCH, ..Default::default() });
            if !std::mem::take(&mut progress.is_repeated) {
                return;
            }
        }
        progress.rounds += 1;
        if progress.rounds < PROGRESS_ROUNDS_MAX {
            self.progress = Some(progress);
            self.request_progress();
        }
    }
}

impl Body for ClientStream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.is_ended {
            return Poll::Ready(None);
        }
        if self.error.is_none() && !self.output.is_full() {
            self.error = self.fill_output(cx).err();
        }
        if let Some(chunk) = self.output.take() {
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }
        let Some(error) = self.error.take() else { return Poll::Pending };
        self.is_ended = true;
        Poll::Ready(Some(Ok(Frame::trailers(wire::status_headers(&error)))))
    }
}

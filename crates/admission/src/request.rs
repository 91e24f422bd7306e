//! One call, as the scheduler sees it: its client, the memory reserved for its response, and what it has cost.
//!
//! It is a task-local value, so that it reaches the member through every protocol and through locks and elections.

use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::backlog::{ChargeKind, MemoryAccount, MemoryCharge};
use crate::client::{ClientIdentity, Flow};
use crate::pool::{Permit, QueueFull};
use crate::scheduler::{QueueKind, Scheduler};
use crate::usage::{KeyPrefix, Usage};

/// The memory of a waiting request besides its message.
const WAITER_BYTES: usize = 2 << 10;
/// A stream records its usage whenever it has sent this much.
const USAGE_FLUSH_BYTES: u64 = 64 << 10;
/// How long a stream leaves free memory to an earlier stream of its connection, whose request has not arrived.
const EARLIER_STREAM_DELAY_MAX: Duration = Duration::from_secs(2);

tokio::task_local! {
    static CURRENT: Arc<Request>;
}

/// A call in progress. Its usage is recorded when it is dropped.
pub struct Request {
    pub(crate) account: Arc<MemoryAccount>,
    /// Its position among the calls of its connection.
    position: u64,
    state: Mutex<RequestState>,
}

#[derive(Default)]
struct RequestState {
    user: Option<ClientIdentity>,
    prefix: Option<KeyPrefix>,
    response: Option<Permit>,
    is_blocking: bool,
    /// Whether later streams of its connection expect it to reserve memory.
    is_expected: bool,
    received_bytes: usize,
    waited: Duration,
    /// What is not recorded yet.
    usage: Usage,
}

impl Request {
    /// Begins a call on a connection.
    pub fn new(account: Arc<MemoryAccount>) -> Arc<Self> {
        let state =
            RequestState { usage: Usage { requests: 1, ..Usage::default() }, ..RequestState::default() };
        Arc::new(Self { position: account.calls.next_position(), account, state: Mutex::new(state) })
    }

    /// Runs `future` as a part of this call.
    pub fn scope<F: Future>(self: Arc<Self>, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }

    /// Runs `work` as a part of `request`, if there is one. This is for another thread, and for a stream that outlives its scope.
    pub fn enter<T>(request: Option<&Arc<Self>>, work: impl FnOnce() -> T) -> T {
        match request {
            Some(request) => CURRENT.sync_scope(Arc::clone(request), work),
            None => work(),
        }
    }

    /// The call that is running; `None` for a member's own work, which never waits.
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// Like [`Self::current`], without a reference count, for what every request does.
    pub fn with_current<T>(action: impl FnOnce(&Self) -> T) -> Option<T> {
        CURRENT.try_with(|request| action(request)).ok()
    }

    /// The scheduler of its member.
    pub fn scheduler(&self) -> &Scheduler {
        &self.account.scheduler
    }

    /// Where it comes from, as far as that tells clients apart; `None` for a Unix socket.
    pub fn client_address(&self) -> Option<IpAddr> {
        if let ClientIdentity::Address(address) = self.account.address { Some(address) } else { None }
    }

    /// An empty charge on the account of its connection.
    pub fn new_memory_charge(&self) -> MemoryCharge {
        self.account.new_charge()
    }

    /// The account of its connection.
    pub fn account(&self) -> &Arc<MemoryAccount> {
        &self.account
    }

    /// Its user if one is known, and otherwise its address.
    pub fn client(&self) -> ClientIdentity {
        self.state.lock().user.as_ref().unwrap_or(&self.account.address).clone()
    }

    /// How long it has waited in queues.
    pub fn wait_time(&self) -> Duration {
        self.state.lock().waited
    }

    /// Sets the user, whose credentials must have been verified.
    pub fn set_user(&self, user: ClientIdentity) {
        self.state.lock().user = Some(user);
    }

    /// Sets the prefix that its usage counts for, unless it has one.
    pub fn set_usage_prefix(&self, prefix: KeyPrefix) {
        self.state.lock().prefix.get_or_insert(prefix);
    }

    /// Marks a call that waits for other clients, such as a lock. It reserves no memory, which it could keep forever.
    pub fn mark_long_blocking(&self) {
        self.state.lock().is_blocking = true;
    }

    /// Marks a stream that keeps its memory until the client has read all of it. Such streams of a connection enter a
    /// queue in the order of their calls.
    pub fn mark_ordered_stream(&self) {
        self.state.lock().is_expected = true;
        self.account.calls.expect(self.position);
    }

    /// Counts bytes of its body.
    pub fn add_received_bytes(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.received_bytes += bytes;
        state.usage.received_bytes += bytes as u64;
    }

    /// Counts bytes of its responses.
    pub fn add_sent_bytes(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.usage.sent_bytes += bytes as u64;
        if state.usage.sent_bytes >= USAGE_FLUSH_BYTES {
            state.record_usage(&self.account);
        }
    }

    /// `amount` of a queue's capacity, if that needs no waiting.
    pub fn try_acquire_permit(&self, queue: QueueKind, amount: usize) -> Option<Permit> {
        self.scheduler().permit_pool(queue).try_acquire(self.flow(queue), amount)
    }

    /// Waits for `amount` of a queue's capacity.
    pub async fn acquire_permit(&self, queue: QueueKind, amount: usize) -> Result<Permit, QueueFull> {
        // The message, and its decoded or encoded form.
        self.acquire_with_held_memory(queue, amount, |received| 2 * received).await
    }

    /// Like [`Self::acquire_permit`]. `held` gives the memory that the request holds while it waits, from the bytes received.
    pub async fn acquire_with_held_memory(
        &self,
        queue: QueueKind,
        amount: usize,
        held: impl FnOnce(usize) -> usize,
    ) -> Result<Permit, QueueFull> {
        if let Some(permit) = self.try_acquire_permit(queue, amount) {
            return Ok(permit);
        }
        let queued = {
            let mut state = self.state.lock();
            // The operator wants to see it while it waits.
            state.record_usage(&self.account);
            WAITER_BYTES + held(state.received_bytes)
        };
        let _waiting = WaitTimer { request: self, since: Instant::now() };
        // Boxed, so that requests which do not wait need no memory for it.
        Box::pin(self.scheduler().permit_pool(queue).acquire(self.flow(queue), amount, queued)).await
    }

    /// Runs `work` with the permit for a thread; `None` if it panicked, or the runtime is ending.
    pub async fn run_blocking<T: Send + 'static>(
        self: Arc<Self>,
        thread: Permit,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        // The thread and the reserved memory belong to the work, which goes on if the caller leaves.
        let running = tokio::task::spawn_blocking(move || {
            let began = Instant::now();
            let result = work();
            self.state.lock().usage.read_time += began.elapsed();
            drop(thread);
            result
        });
        running.await.ok()
    }

    /// Waits for memory for a response of up to `bytes`, in place of what was reserved.
    pub async fn reserve_memory(&self, bytes: usize) -> Result<(), QueueFull> {
        self.reserve_in_queue(QueueKind::for_response(bytes), bytes).await
    }

    /// Like [`Self::reserve_memory`], in another queue than that for its size.
    pub async fn reserve_in_queue(&self, queue: Option<QueueKind>, bytes: usize) -> Result<(), QueueFull> {
        drop(self.take_reservation());
        let Some(queue) = queue.filter(|_| !self.state.lock().is_blocking) else {
            self.stop_being_expected();
            return Ok(());
        };
        let is_expected = self.state.lock().is_expected;
        // Boxed, so that other requests need no memory for it.
        let permit = if is_expected { Box::pin(self.wait_for_turn(queue, bytes)).await } else { None };
        self.stop_being_expected();
        let permit = match permit {
            Some(permit) => permit,
            None => self.acquire_permit(queue, bytes).await?,
        };
        self.state.lock().response = Some(self.charge_response(permit));
        Ok(())
    }

    fn charge_response(&self, mut permit: Permit) -> Permit {
        if self.account.pool().is_limited() {
            permit.charge = self.account.charge(ChargeKind::Reserved, permit.amount());
        }
        permit
    }

    /// Waits until the earlier streams of its connection have asked for their memory. A stream that got it before them
    /// would go unread, and count as stalled. But if they are very late, it takes free memory, and returns that permit.
    async fn wait_for_turn(&self, queue: QueueKind, bytes: usize) -> Option<Permit> {
        let turn = || self.account.calls.wait_for_earlier(self.position);
        tokio::time::timeout(EARLIER_STREAM_DELAY_MAX, turn()).await.err()?;
        let permit = self.try_acquire_permit(queue, bytes);
        if permit.is_none() {
            turn().await;
        }
        permit
    }

    fn stop_being_expected(&self) {
        if std::mem::take(&mut self.state.lock().is_expected) {
            self.account.calls.remove(self.position);
        }
    }

    /// Reserves memory for a response that has been built, unless there is a reservation. False if it would have to wait.
    pub fn try_reserve_memory(&self, bytes: usize) -> bool {
        let Some(queue) = QueueKind::for_response(bytes) else { return true };
        let flow = self.flow(queue);
        let mut state = self.state.lock();
        if state.response.is_none() && !state.is_blocking {
            state.response = self
                .scheduler()
                .permit_pool(queue)
                .try_acquire(flow, bytes)
                .map(|permit| self.charge_response(permit));
        }
        state.response.is_some() || state.is_blocking
    }

    /// The memory that is reserved for the response, for whoever sends it.
    pub fn take_reservation(&self) -> Option<Permit> {
        self.state.lock().response.take()
    }

    fn flow(&self, queue: QueueKind) -> Flow {
        let order = queue.is_for_responses().then_some(self.position);
        Flow { client: self.client(), connection: self.account.number, order }
    }
}

impl RequestState {
    fn record_usage(&mut self, account: &MemoryAccount) {
        let client = self.user.as_ref().unwrap_or(&account.address);
        account.scheduler.usage.record_usage(client, self.prefix.as_ref(), std::mem::take(&mut self.usage));
    }
}

impl std::fmt::Debug for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Request").field("account", &self.account).finish_non_exhaustive()
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.stop_being_expected();
        self.state.get_mut().record_usage(&self.account);
    }
}

/// Counts a wait, also if it ends at a deadline.
struct WaitTimer<'a> {
    request: &'a Request,
    since: Instant,
}

impl Drop for WaitTimer<'_> {
    fn drop(&mut self) {
        let (mut state, waited) = (self.request.state.lock(), self.since.elapsed());
        state.waited += waited;
        state.usage.wait_time += waited;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use telemetry::Registry;
    use tokio::time::timeout;

    use super::*;
    use crate::Config;

    const MOMENT: Duration = Duration::from_millis(1);
    const LARGE: Option<QueueKind> = Some(QueueKind::LargeResponses);

    /// Streams of one connection, whose share is 64 MiB.
    fn open_streams<const COUNT: usize>() -> [Arc<Request>; COUNT] {
        let account = Scheduler::new(Config::default(), &Registry::new()).open_memory_account(None);
        let streams = [(); COUNT].map(|()| Request::new(Arc::clone(&account)));
        for stream in &streams {
            stream.mark_ordered_stream();
        }
        streams
    }

    #[tokio::test(start_paused = true)]
    async fn stream_waits_until_earlier_ones_have_asked_or_ended() {
        let [first, second, third] = open_streams();
        let mut last = pin!(third.reserve_in_queue(LARGE, 1));
        first.reserve_in_queue(LARGE, 1).await.expect("it is free");
        timeout(MOMENT, &mut last).await.expect_err("the second has not asked");
        drop(second);
        timeout(MOMENT, last).await.expect("it is its turn").expect("it is free");
    }

    #[tokio::test(start_paused = true)]
    async fn late_stream_delays_others_briefly_and_does_not_wait_for_them() {
        let ([first, second, third], bytes) = (open_streams(), 40 << 20);
        let briefly = EARLIER_STREAM_DELAY_MAX + MOMENT;
        timeout(briefly, third.reserve_in_queue(LARGE, bytes))
            .await
            .expect("it goes ahead")
            .expect("it is free");
        let mut middle = pin!(second.reserve_in_queue(LARGE, bytes));
        timeout(2 * briefly, &mut middle).await.expect_err("the share is used");
        timeout(MOMENT, first.reserve_in_queue(LARGE, bytes))
            .await
            .expect("it is the oldest")
            .expect("it fits");
        timeout(MOMENT, &mut middle).await.expect_err("the first has the place");
        drop(first);
        timeout(MOMENT, middle).await.expect("now it is the oldest").expect("it fits");
    }
}

//! Limits the memory that all clients use together, for requests that have not arrived completely, and for responses
//! that clients have not received yet.
//!
//! Requests that arrive in one piece, and responses of normal size, are not counted.
//!
//! If there is no memory, slow requests and responses give way. Of those that have not grown by [`STEP_BYTES`] within the
//! budget's patience, the one that has waited longest is woken first. It is rejected, and releases its memory.
//!
//! INVARIANT: the total never exceeds the budget, including shares that gave way, but have not released their memory
//! yet. A request for which there is no memory is rejected immediately.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// After this many bytes, a request gets the full patience again.
const STEP_BYTES: usize = 64 * 1024;
/// This fraction of a budget is left for new requests while a share that gave way still has its memory.
const RESERVE: usize = 8;

/// Why there is no memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoRoom {
    /// The budget is used up.
    Full,
    /// The request was slow, and others needed its memory.
    GaveWay,
}

/// A memory budget.
#[derive(Debug)]
pub(crate) struct Budget {
    state: Mutex<State>,
    bytes_max: usize,
    patience: Duration,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    /// The part of `used` that belongs to shares which gave way, but still exist.
    going: usize,
    /// The shares that can give way, ordered by their last progress.
    seats: BTreeMap<Key, Seat>,
    next: u64,
}

/// The time of a share's last progress, and its number.
type Key = (Instant, u64);

#[derive(Debug)]
struct Seat {
    bytes: usize,
    waker: Option<Waker>,
}

/// The memory of one request or response, which is released when this is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Arc<Budget>,
    bytes: usize,
    /// Its key in [`State::seats`] while it can give way.
    key: Option<Key>,
    /// Its size at the time in `key`.
    stepped: usize,
    /// The request is complete, so it does not have to give way.
    has_arrived: bool,
}

impl Budget {
    /// Creates a budget whose shares give way after `patience` without progress, if others need memory.
    pub(crate) fn new(bytes_max: usize, patience: Duration) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), bytes_max, patience })
    }

    /// Creates an empty share.
    pub(crate) fn share(self: &Arc<Self>) -> Share {
        Share { budget: Arc::clone(self), bytes: 0, key: None, stepped: 0, has_arrived: false }
    }

    /// Makes space for `more` bytes, if possible.
    fn make_room(
        &self,
        state: &mut State,
        more: usize,
        own: Option<Key>,
        now: Instant,
    ) -> Result<(), NoRoom> {
        let bytes_max = self.bytes_max;
        let staying_max = bytes_max - bytes_max / RESERVE;
        // A single share may use the whole budget.
        while state.used > state.going && (state.used - state.going).saturating_add(more) > staying_max {
            let slowest = state.seats.first_entry().filter(|slowest| {
                let (stepped_at, _) = *slowest.key();
                Some(*slowest.key()) != own && now.saturating_duration_since(stepped_at) >= self.patience
            });
            let Some(slowest) = slowest else { return Err(NoRoom::Full) };
            let Seat { bytes, waker } = slowest.remove();
            state.going += bytes;
            waker.into_iter().for_each(Waker::wake);
        }
        if state.used.saturating_add(more) > bytes_max { Err(NoRoom::Full) } else { Ok(()) }
    }
}

impl Share {
    /// Sets the size of the share. If there is not enough memory, it does not change.
    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), NoRoom> {
        if bytes == self.bytes {
            // All clients share this lock, so do not take it if nothing changes.
            return Ok(());
        }
        self.resize_at(bytes, Instant::now())
    }

    fn resize_at(&mut self, bytes: usize, now: Instant) -> Result<(), NoRoom> {
        let budget = Arc::clone(&self.budget);
        let mut state = budget.state.lock();
        let state = &mut *state;
        if self.key.is_some_and(|key| !state.seats.contains_key(&key)) {
            return Err(NoRoom::GaveWay);
        }
        if let Some(more) = bytes.checked_sub(self.bytes) {
            budget.make_room(state, more, self.key, now)?;
        }
        state.used = state.used - self.bytes + bytes;
        self.bytes = bytes;
        if self.has_arrived {
            return Ok(());
        }
        let seat = self.key.and_then(|key| state.seats.get_mut(&key));
        if let Some(seat) = seat
            && (self.stepped..self.stepped.saturating_add(STEP_BYTES)).contains(&bytes)
        {
            seat.bytes = bytes;
            return Ok(());
        }
        self.stand_up(state);
        if bytes > 0 {
            let key = (now, state.next);
            state.next += 1;
            state.seats.insert(key, Seat { bytes, waker: None });
            (self.key, self.stepped) = (Some(key), bytes);
        }
        Ok(())
    }

    /// Marks the request as complete, so that it cannot give way any more. Fails if it has already given way.
    pub(crate) fn arrive(&mut self) -> Result<(), NoRoom> {
        let budget = Arc::clone(&self.budget);
        let mut state = budget.state.lock();
        if self.key.is_some_and(|key| !state.seats.contains_key(&key)) {
            return Err(NoRoom::GaveWay);
        }
        self.stand_up(&mut state);
        self.has_arrived = true;
        Ok(())
    }

    /// Ready when the share has given way. Its memory must then be released.
    pub(crate) fn poll_lost(&mut self, cx: &mut Context<'_>) -> Poll<NoRoom> {
        let Some(key) = self.key else { return Poll::Pending };
        let mut state = self.budget.state.lock();
        let Some(seat) = state.seats.get_mut(&key) else { return Poll::Ready(NoRoom::GaveWay) };
        if !seat.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            seat.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Waits until the share has given way.
    pub(crate) async fn lost(&mut self) -> NoRoom {
        poll_fn(|cx| self.poll_lost(cx)).await
    }

    fn stand_up(&mut self, state: &mut State) {
        if let Some(key) = self.key.take()
            && state.seats.remove(&key).is_none()
        {
            // It had given way, but is leaving that state.
            state.going -= self.bytes;
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return;
        }
        let budget = Arc::clone(&self.budget);
        let mut state = budget.state.lock();
        self.stand_up(&mut state);
        state.used -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(1);

    async fn is_lost(share: &mut Share) -> bool {
        let lost = poll_fn(|cx| Poll::Ready(share.poll_lost(cx).is_ready()));
        lost.await
    }

    #[test]
    fn no_more_is_held_than_there_is() {
        // An eighth is kept free while all shares stay.
        let budget = Budget::new(16, Duration::from_hours(1));
        let (mut first, mut second) = (budget.share(), budget.share());
        assert_eq!(first.resize(8), Ok(()));
        assert_eq!(second.resize(7), Err(NoRoom::Full));
        assert_eq!(second.resize(6), Ok(()));
        assert_eq!(first.resize(9), Err(NoRoom::Full));
        assert_eq!(first.resize(2), Ok(()));
        assert_eq!(second.resize(12), Ok(()));
        drop(first);
        assert_eq!(second.resize(14), Ok(()));
        drop(second);
        assert_eq!(budget.state.lock().used, 0);
    }

    #[tokio::test]
    async fn the_slowest_gives_way_to_who_needs_room() {
        let (budget, begin) = (Budget::new(1600, PATIENCE), Instant::now());
        let (mut slow, mut slower, mut quick) = (budget.share(), budget.share(), budget.share());
        slower.resize_at(500, begin).expect("enough memory");
        slow.resize_at(500, begin + PATIENCE / 4).expect("enough memory");
        assert_eq!(quick.resize_at(500, begin + PATIENCE / 4), Err(NoRoom::Full), "no share is slow yet");
        // A few bytes do not count as progress.
        slower.resize_at(501, begin + PATIENCE).expect("enough memory");
        quick.resize_at(500, begin + PATIENCE).expect("a slow share gives way");
        assert!(is_lost(&mut slower).await && !is_lost(&mut slow).await && !is_lost(&mut quick).await);
        assert_eq!(slower.resize(502), Err(NoRoom::GaveWay));
        assert_eq!(slower.arrive(), Err(NoRoom::GaveWay));
        assert_eq!(budget.state.lock().used, 1501, "its memory is not released yet");
    }

    #[tokio::test]
    async fn who_gave_way_counts_until_he_is_gone() {
        let (budget, begin) = (Budget::new(800, PATIENCE), Instant::now());
        let (mut slow, mut quick) = (budget.share(), budget.share());
        slow.resize_at(700, begin).expect("enough memory");
        let later = begin + PATIENCE;
        assert_eq!(
            quick.resize_at(200, later),
            Err(NoRoom::Full),
            "the reserve is too small, but the slow share gives way"
        );
        assert!(is_lost(&mut slow).await);
        quick.resize_at(100, later).expect("the reserve is enough");
        drop(slow);
        quick.resize_at(700, later).expect("the whole budget");
        drop(quick);
        let state = budget.state.lock();
        assert_eq!((state.used, state.going, state.seats.len()), (0, 0, 0));
    }

    #[tokio::test]
    async fn what_gets_on_and_what_is_here_stays() {
        let (budget, begin) = (Budget::new(8 * STEP_BYTES, PATIENCE), Instant::now());
        let (mut whole, mut moving, mut quick) = (budget.share(), budget.share(), budget.share());
        whole.resize_at(3 * STEP_BYTES, begin).expect("enough memory");
        whole.arrive().expect("the share is unchanged");
        moving.resize_at(3 * STEP_BYTES, begin).expect("enough memory");
        moving.resize_at(4 * STEP_BYTES, begin + PATIENCE).expect("enough memory");
        assert_eq!(quick.resize_at(2 * STEP_BYTES, begin + PATIENCE), Err(NoRoom::Full));
        assert!(!is_lost(&mut whole).await && !is_lost(&mut moving).await);
        // A share does not give way to itself.
        assert_eq!(moving.resize_at(5 * STEP_BYTES, begin + 3 * PATIENCE), Err(NoRoom::Full));
        drop((whole, moving));
        assert_eq!(budget.state.lock().used, 0);
    }
}

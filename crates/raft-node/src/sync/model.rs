//! Stand-ins that let `shuttle` schedule the driver. Outside of [`explore_interleavings`] they are the real locks, threads and clock.

use std::cell::Cell;
use std::io;
use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant};

use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, Runner};

const SEED: u64 = 1;
/// The number of badly timed context switches that the PCT scheduler aims at.
const PCT_DEPTH: usize = 4;
/// The simulated time between two readings of a stopwatch, so that spinning ends.
const SPIN_TIME: Duration = Duration::from_micros(50);

thread_local! {
    /// Whether shuttle runs its threads on this one.
    static IS_EXPLORING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `test` in `count` random interleavings and as many of the PCT scheduler, which are the same each time. Deadlines
/// in the future never pass. Panics if all threads are blocked.
pub(crate) fn explore_interleavings(count: usize, test: impl Fn() + Clone + Send + Sync + 'static) {
    IS_EXPLORING.set(true);
    Runner::new(RandomScheduler::new_from_seed(SEED, count), Config::new()).run(test.clone());
    Runner::new(PctScheduler::new_from_seed(SEED, PCT_DEPTH, count), Config::new()).run(test);
    IS_EXPLORING.set(false);
}

/// Shuttle's lock is taken first, so the real one is never contended while shuttle schedules.
pub(crate) struct Mutex<T>(parking_lot::Mutex<T>, Option<shuttle::sync::Mutex<()>>);

pub(crate) struct MutexGuard<'a, T>(
    parking_lot::MutexGuard<'a, T>,
    Option<shuttle::sync::MutexGuard<'a, ()>>,
);

impl<T> Mutex<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value), IS_EXPLORING.get().then(shuttle::sync::Mutex::default))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        let model = self.1.as_ref().map(|model| model.lock().expect("no thread has panicked"));
        MutexGuard(self.0.lock(), model)
    }

    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        let model = self.1.as_ref().map(shuttle::sync::Mutex::try_lock).transpose().ok()?;
        Some(MutexGuard(self.0.try_lock()?, model))
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

pub(crate) struct Condvar(parking_lot::Condvar, Option<shuttle::sync::Condvar>);

pub(crate) struct WaitResult(bool);

impl WaitResult {
    pub(crate) fn timed_out(&self) -> bool {
        self.0
    }
}

impl Condvar {
    pub(crate) fn new() -> Self {
        Self(parking_lot::Condvar::new(), IS_EXPLORING.get().then(shuttle::sync::Condvar::new))
    }

    pub(crate) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        let Some((condvar, model)) = self.1.as_ref().zip(guard.1.take()) else {
            return self.0.wait(&mut guard.0);
        };
        let woken = parking_lot::MutexGuard::unlocked(&mut guard.0, || condvar.wait(model));
        guard.1 = Some(woken.expect("no thread has panicked"));
    }

    pub(crate) fn wait_until<T>(&self, guard: &mut MutexGuard<'_, T>, deadline: Instant) -> WaitResult {
        if self.1.is_none() || deadline <= Instant::now() {
            return WaitResult(self.0.wait_until(&mut guard.0, deadline).timed_out());
        }
        self.wait(guard);
        WaitResult(false)
    }

    pub(crate) fn notify_one(&self) {
        self.0.notify_one();
        self.1.iter().for_each(shuttle::sync::Condvar::notify_one);
    }

    pub(crate) fn notify_all(&self) {
        self.0.notify_all();
        self.1.iter().for_each(shuttle::sync::Condvar::notify_all);
    }
}

pub(crate) struct ThreadBuilder(std::thread::Builder, shuttle::thread::Builder);

pub(crate) enum JoinHandle<T> {
    Real(std::thread::JoinHandle<T>),
    Model(shuttle::thread::JoinHandle<T>),
}

impl ThreadBuilder {
    pub(crate) fn new() -> Self {
        Self(std::thread::Builder::new(), shuttle::thread::Builder::new())
    }

    pub(crate) fn name(self, name: String) -> Self {
        Self(self.0.name(name.clone()), self.1.name(name))
    }

    pub(crate) fn spawn(self, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
        if IS_EXPLORING.get() {
            self.1.spawn(run).map(JoinHandle::Model)
        } else {
            self.0.spawn(run).map(JoinHandle::Real)
        }
    }
}

impl<T> JoinHandle<T> {
    pub(crate) fn join(self) -> std::thread::Result<T> {
        match self {
            Self::Real(thread) => thread.join(),
            Self::Model(thread) => thread.join(),
        }
    }
}

/// The real start, and the next simulated reading.
pub(crate) struct Stopwatch(Instant, Cell<Option<Duration>>);

impl Stopwatch {
    pub(crate) fn now() -> Self {
        Self(Instant::now(), Cell::new(IS_EXPLORING.get().then_some(SPIN_TIME)))
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.1.replace(self.1.get().map(|time| time + SPIN_TIME)).unwrap_or_else(|| self.0.elapsed())
    }
}

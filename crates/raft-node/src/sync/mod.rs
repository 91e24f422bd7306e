//! The locks, threads and stopwatch of the driver. This crate's tests replace them, to control the interleavings.

#[cfg(not(test))]
pub(crate) use {
    parking_lot::{Condvar, Mutex},
    std::thread::{Builder as ThreadBuilder, JoinHandle},
    std::time::Instant as Stopwatch,
};

#[cfg(test)]
mod model;
#[cfg(test)]
pub(crate) use model::*;

//! The WAL through its public interface.

mod damage;
mod histories;
mod model;
mod power_loss;
mod prepared_segments;

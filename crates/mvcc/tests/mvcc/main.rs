//! The keyspace through its public interface.

mod cost;
mod golden;
mod histories;
mod together;

//! The keyspace through its public interface.

mod concurrency;
mod cost;
mod golden;
mod histories;
mod old_revisions;

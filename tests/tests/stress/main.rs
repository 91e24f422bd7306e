//! Members under load and random faults. `.config/nextest.toml` says which of these only `make test-full` runs.

mod docker;
mod kubernetes;
mod list_watch;
mod mirror;
mod overload;
mod recovery;
mod soak;
mod torture;
mod upgrade;

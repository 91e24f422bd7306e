//! Members under load and random faults. The `ignore` attribute of a long test names its part of `make test-full`.

mod crowds;
mod docker;
mod kubernetes;
mod links;
mod list_watch;
mod maintenance;
mod mirror;
mod overload;
mod recovery;
mod soak;
mod space;
mod systemd;
mod torture;
mod upgrade;
mod upgrade_with_users;
mod week;

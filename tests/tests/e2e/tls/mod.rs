//! TLS with certificates created by cfssl, and with the usual clients: curl and two versions of etcdctl.
//!
//! docs/operations/tls.md describes the same steps.

mod console;
mod conversion;
mod disaster;
mod floods;
mod handshake_errors;
mod init;
mod listeners;
mod member;
mod mirror;
mod names;
mod peers;
mod pki;
mod reconfiguration;
mod refused_bodies;
mod rehearsal;
mod serving;
mod startup_errors;
mod users;
mod v2;

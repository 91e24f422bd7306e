//! TLS with certificates created by cfssl, and with the usual clients: curl and two versions of etcdctl.
//!
//! docs/operations/tls.md describes the same steps.

mod certificate_names;
mod console;
mod conversion;
mod disaster_recovery;
mod expiry;
mod floods;
mod handshake_errors;
mod init;
mod listeners;
mod member;
mod mirror;
mod open_ports;
mod peer_failures;
mod peers;
mod pki;
mod reconfiguration;
mod refused_bodies;
mod rehearsal;
mod startup_errors;
mod unenforced_rules;
mod users;
mod v2;
mod valid_certificates;

//! TLS with certificates created by cfssl, and with the usual clients: curl and two versions of etcdctl.
//!
//! docs/operations/tls.md describes the same steps.

mod changes;
mod console;
mod conversion;
mod disaster;
mod floods;
mod init;
mod listeners;
mod member;
mod mirror;
mod names;
mod peers;
mod people;
mod refusals;
mod refused_bodies;
mod rehearsal;
mod serving;
mod shop;
mod starts;
mod users;

//! TLS connections with rustls, from certificate files to authenticated streams.
//!
//! A [`Server`] accepts connections, and a [`Client`] opens them. Both read certificates, keys, CAs and revocation
//! lists from files, check for changes at each handshake, and keep the previous content of a file that is not valid.
//! Chains are verified by the rules of Go, because existing certificates were made for them. This crate knows neither
//! flags nor HTTP. Every port, with or without TLS, gets its connections from a [`Listener`].
//!
//! INVARIANT: the duration and the number of concurrent handshakes are limited.
//! INVARIANT: each rejected connection is logged with a reason that names the certificate and the CAs. The number of
//! these lines is limited, and they contain no secrets.

mod error;
mod settings;

mod certificate;
mod files;
mod protocol;
mod reject_reason;
mod revocation;
mod trust;
mod verifiers;
mod x509_v1;

mod expiry;
mod handshake_limit;
mod inspect;
mod metrics;
mod monitor;
mod recheck;
mod reject_log;
mod reload;
mod san_check;

mod client;
mod generate;
mod listener;
mod self_signed;
mod server;

#[cfg(test)]
mod tests;

pub use client::{Client, ClientStream, ConnectError};
pub use error::{RejectionKind, TlsError, is_rejection};
pub use expiry::not_after;
pub use generate::{CertFiles, CertRequest, GeneratedCertPair, generate_certs, reissue_ca};
pub use inspect::{excludes_certificates_of, lacks_host};
pub use listener::{AcceptedSocket, CertRevokedFuture, Listener, ListenerRef, OpenSocket, accept_any};
pub use monitor::CertMonitor;
pub use protocol::{Protocol, ProtocolError, Version};
pub use recheck::RevocableStream;
pub use self_signed::load_or_create_self_signed;
pub use server::{Server, ServerStream, Session, with_go_error_message};
pub use settings::{
    AllowedNames, CertPair, ClientCertPolicy, ClientSettings, PortKind, ServerSettings, Trust,
};

//! Names of earlier releases.

#![allow(missing_docs, reason = "each names its replacement")]

use std::io;
use std::path::Path;
use std::time::Duration;

use crate::{
    CertFiles, CertPair, CertRequest, Client, ClientStream, Protocol, Server, ServerStream, TlsError,
};

#[deprecated(note = "use `AllowedNames`")]
pub use crate::AllowedNames as Allowed;
#[deprecated(note = "use `PortKind`")]
pub use crate::PortKind as Side;
#[deprecated(note = "use `GeneratedCertPair`")]
pub type Made = crate::GeneratedCertPair;
#[deprecated(note = "use `CertRequest`")]
pub type Order = crate::CertRequest;
#[deprecated(note = "use `CertPair`")]
pub type Pair = crate::CertPair;
#[deprecated(note = "use `ClientCertPolicy`")]
pub type Rules = crate::ClientCertPolicy;
#[deprecated(note = "use `CertFiles`")]
pub type Stock = crate::CertFiles;

#[deprecated(note = "use `generate_certs`")]
pub fn workshop(request: &CertRequest) -> Result<CertFiles, TlsError> {
    crate::generate_certs(request)
}

#[doc(hidden)]
impl Client {
    #[deprecated(note = "use `update_expiry_metric`")]
    pub fn show_expiry(&self) {
        self.update_expiry_metric();
    }

    #[deprecated(note = "use `check_expiry`")]
    pub fn inspect(&self) {
        self.check_expiry();
    }

    #[deprecated(note = "use `wait_revoked`")]
    pub fn revoked<S>(&self, stream: &ClientStream<S>) -> impl Future<Output = ()> + use<S> {
        self.wait_revoked(stream)
    }
}

#[doc(hidden)]
impl Protocol {
    #[deprecated(note = "use `unsupported_suites`")]
    pub fn dropped(&self) -> &[String] {
        self.unsupported_suites()
    }
}

#[doc(hidden)]
impl Server {
    #[deprecated(note = "use `check_expiry`")]
    pub fn inspect(&self) {
        self.check_expiry();
    }

    #[deprecated(note = "use `wait_revoked`")]
    pub fn revoked<S>(&self, stream: &ServerStream<S>) -> impl Future<Output = ()> + use<S> {
        self.wait_revoked(stream)
    }
}

#[deprecated(note = "use `with_go_error_message`")]
pub fn with_go_text(error: io::Error) -> io::Error {
    crate::with_go_error_message(error)
}
#[deprecated(note = "use `load_or_create_self_signed`")]
pub fn self_signed(dir: &Path, hosts: &[String], validity: Duration) -> Result<CertPair, TlsError> {
    crate::load_or_create_self_signed(dir, hosts, validity)
}

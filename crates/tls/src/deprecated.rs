//! Names of earlier releases.

#![allow(missing_docs, reason = "each names its replacement")]

use crate::{CertFiles, CertRequest, Client, Protocol, Server, TlsError};

#[deprecated(note = "use `AllowedNames`")]
pub use crate::AllowedNames as Allowed;
#[deprecated(note = "use `PortKind`")]
pub use crate::PortKind as Side;
#[deprecated(note = "use `GeneratedPair`")]
pub type Made = crate::GeneratedPair;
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
}

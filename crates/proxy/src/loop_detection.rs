//! Recognizes requests that come back to the proxy that forwarded them.
//!
//! Addresses do not tell: a name, a load balancer or another proxy may lead back. So each proxy adds a random id to `ViaHeader`.

use http::header::VIA;
use http::{HeaderMap, HeaderValue};

/// The answer to a request that has come back, and the reason why its endpoint is not used.
pub(crate) const LOOP_ERROR: &str = "proxy: the endpoint leads back to this proxy";

/// The entry of one proxy in the header `ViaHeader`.
pub(crate) struct ViaHeader(HeaderValue);

impl ViaHeader {
    pub(crate) fn new() -> Self {
        let entry = format!("1.1 kvorum-{:016x}", rand::random::<u64>());
        Self(HeaderValue::try_from(entry).expect("it is visible ASCII"))
    }

    /// Marks a request that is forwarded.
    pub(crate) fn add_to_headers(&self, headers: &mut HeaderMap) {
        headers.append(VIA, self.0.clone());
    }

    /// Whether this proxy has forwarded the request before. Others may have joined the entries into one line.
    pub(crate) fn is_in_headers(&self, headers: &HeaderMap) -> bool {
        let mut entries =
            headers.get_all(VIA).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
        entries.any(|entry| entry.trim_ascii() == self.0.as_bytes())
    }
}

//! How the v2 proxy tells a member that its certificate does not stand for the caller of a request.
//!
//! The mark is a value of `Authorization`. So a server that does not know it, such as etcd, takes it for wrong credentials, and
//! never for the certificate's user.

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Request};

const MARK: &str = "Anonymous";

/// Marks a request that has no credentials of its own.
pub fn mark_anonymous<B>(request: &mut Request<B>) {
    // v3's JSON would take the mark for a token, and has no certificate users. Other spellings of its path get the mark.
    let is_v3 = request.uri().path().starts_with("/v3");
    let credentials = request.headers().get(AUTHORIZATION);
    if !is_v3 && credentials.is_none_or(|value| value.as_bytes().trim_ascii().is_empty()) {
        request.headers_mut().insert(AUTHORIZATION, HeaderValue::from_static(MARK));
    }
}

/// Removes the mark, and returns whether it was there.
pub fn take_anonymous_mark(headers: &mut HeaderMap) -> bool {
    headers.get(AUTHORIZATION).is_some_and(|value| value == MARK) && headers.remove(AUTHORIZATION).is_some()
}

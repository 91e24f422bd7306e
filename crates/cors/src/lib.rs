//! Keeps web pages from using a browser against a port that serves HTTP.
//!
//! A page has two ways. It can send requests from its own origin (CVE-2018-1098), which the browser marks as such. Or it
//! can point its own host name to the server (DNS rebinding, CVE-2018-1099), and then only that name gives it away.
//!
//! INVARIANT: no header that a page of another origin can set gets a request admitted, and no header that a rebound page
//! can set gets a name admitted.
//! INVARIANT: without `--host-whitelist`, a request without the marks of a browser is never refused.

mod config;
mod request;

#[cfg(test)]
mod tests;

pub use config::{BrowserError, ConnectionKind, CorsConfig, ResponseHeaders, check_internal_port};
pub use request::{exclude_v2_guest, is_console_call, is_websocket_upgrade, strip_browser_headers};

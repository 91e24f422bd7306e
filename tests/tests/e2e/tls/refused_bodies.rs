//! A request that is rejected before its body was read: curl must receive the response over HTTP/2, regardless of how
//! much it still had to send. If the response is lost, curl reports "Stream error in the HTTP/2
//! framing layer", and exits with 92.

use std::fs;

use anyhow::ensure;
use tests::ServerBinary;

use crate::tls::member::{run_curl, start_single_member};
use crate::tls::valid_certificates::standard_pki;

/// More than the initial window of a stream.
const BODY_BYTES: usize = 200 * 1024;
/// More than the maximum size of a body.
const TOO_MANY_BYTES: usize = 12 * 1024 * 1024;
/// The first round tests all cases, the others repeat those that often failed.
const ROUNDS: usize = 4;

#[test]
#[ignore = "make test-interop: needs cfssl and curl"]
fn early_error_response_reaches_curl_during_upload() -> anyhow::Result<()> {
    let pki = standard_pki()?;
    let member = start_single_member(&ServerBinary::kvorum()?, &pki, &[])?;
    fs::write(pki.path("body"), vec![b'x'; BODY_BYTES])?;
    fs::write(pki.path("huge"), vec![b'x'; TOO_MANY_BYTES])?;
    let (body, huge) = (format!("@{}", pki.path_arg("body")), format!("@{}", pki.path_arg("huge")));
    let json = "Content-Type: application/json";
    let table = [
        ("POST", "/v3/nothing", &body, "", "404"),
        ("PUT", "/v3/kv/put", &body, "", "501"),
        ("POST", "/v3/kv/put", &body, "", "400"),
        ("POST", "/v3/watch", &body, "", "500"),
        ("POST", "//v3/kv/put", &body, "", "301"),
        ("POST", "/version", &body, "", "405"),
        ("POST", "/nowhere", &body, "", "404"),
        ("PATCH", "/v2/keys/x", &body, "", "405"),
        ("PUT", "/v2/keys/x?ttl=x", &body, json, "400"),
        ("POST", "/v2/members", &body, "", "415"),
        ("PUT", "/v2/auth/nothing", &body, "", "404"),
        ("POST", "/v3/kv/put", &huge, "", "429"),
        ("PUT", "/v2/keys/x", &huge, "", "400"),
    ];
    for round in 0..ROUNDS {
        for (method, path, body, header, status) in table {
            for version in ["--http2", "--http1.1"] {
                if round > 0 && (version == "--http1.1" || body == &huge) {
                    continue;
                }
                let url = member.https_url() + path;
                let words = ["-X", method, version, "-o", "/dev/null", "-w", "%{http_code}", "--data-binary"];
                let words = [&words[..], &[body, "-H", header, &url]].concat();
                let answer = run_curl(&pki, Some("client"), &words)?;
                ensure!(
                    answer.code == 0 && answer.body == status,
                    "{method} {path} {version}: {answer:?}, expected {status}"
                );
            }
        }
    }
    Ok(())
}

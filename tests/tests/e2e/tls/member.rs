//! Members with TLS, and their clients: curl and etcdctl.

use std::process::{Command, Output, Stdio};
use std::slice;
use std::time::Duration;

use ::tests::{EtcdRelease, ServerBinary, StandaloneServer, until};
use anyhow::{Context, ensure};

use crate::tls::pki::Pki;

/// Timeout for the start of a cluster, and for conditions.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);

/// The output and exit code of curl.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CurlOutput {
    pub(crate) code: i32,
    pub(crate) body: String,
}

/// Creates a member that requires certificates of the PKI on both ports, without starting it. `more` are additional
/// flags.
pub(crate) fn prepare_member(
    program: &ServerBinary,
    pki: &Pki,
    name: &str,
    more: &[&str],
) -> anyhow::Result<StandaloneServer> {
    StandaloneServer::new(program, name, |client, peer| {
        let more = more.iter().map(ToString::to_string).collect();
        [client_tls_flags(pki, client), peer_flags(pki, peer), more].concat()
    })
}

/// Starts a cluster of one such member, without waiting for it.
pub(crate) fn spawn_single_member(
    program: &ServerBinary,
    pki: &Pki,
    more: &[&str],
) -> anyhow::Result<StandaloneServer> {
    let mut member = prepare_member(program, pki, "single", more)?;
    spawn_cluster(slice::from_mut(&mut member), "https")?;
    Ok(member)
}

/// Like [`spawn_single_member`], and waits until it is healthy.
pub(crate) fn start_single_member(
    program: &ServerBinary,
    pki: &Pki,
    more: &[&str],
) -> anyhow::Result<StandaloneServer> {
    let member = spawn_single_member(program, pki, more)?;
    wait_healthy(pki, &member)?;
    Ok(member)
}

/// Starts a cluster of three such members, and waits until they are healthy.
pub(crate) fn start_three_members(
    program: &ServerBinary,
    pki: &Pki,
    more: &[&str],
) -> anyhow::Result<Vec<StandaloneServer>> {
    let members = ["a", "b", "c"].into_iter().map(|name| prepare_member(program, pki, name, more));
    let mut members = members.collect::<anyhow::Result<Vec<_>>>()?;
    spawn_cluster(&mut members, "https")?;
    members.iter().try_for_each(|member| wait_healthy(pki, member))?;
    Ok(members)
}

/// Starts members as a new cluster that uses this scheme between members.
pub(crate) fn spawn_cluster(members: &mut [StandaloneServer], scheme: &str) -> anyhow::Result<()> {
    let pairs: Vec<String> = members
        .iter()
        .map(|member| format!("{}={scheme}://127.0.0.1:{}", member.name, member.peer_port))
        .collect();
    for member in members {
        member.flags.extend(["--initial-cluster".to_owned(), pairs.join(",")]);
        member.spawn()?;
    }
    Ok(())
}

/// Flags for HTTPS with required client certificates.
pub(crate) fn client_tls_flags(pki: &Pki, port: u16) -> Vec<String> {
    let url = format!("https://127.0.0.1:{port}");
    let words = ["--listen-client-urls", &url, "--advertise-client-urls", &url, "--client-cert-auth"];
    let mut flags: Vec<String> = words.map(str::to_owned).to_vec();
    flags.extend(cert_file_flags(
        pki,
        [("cert-file", "server.pem"), ("key-file", "server-key.pem"), ("trusted-ca-file", "ca.pem")],
    ));
    flags
}

/// Flags for HTTPS between members.
pub(crate) fn peer_flags(pki: &Pki, port: u16) -> Vec<String> {
    let url = format!("https://127.0.0.1:{port}");
    let words =
        ["--listen-peer-urls", &url, "--initial-advertise-peer-urls", &url, "--peer-client-cert-auth"];
    let mut flags: Vec<String> = words.map(str::to_owned).to_vec();
    flags.extend(peer_cert_flags(pki));
    flags
}

/// Flags for the certificates between members.
pub(crate) fn peer_cert_flags(pki: &Pki) -> Vec<String> {
    let named = [
        ("peer-cert-file", "peer.pem"),
        ("peer-key-file", "peer-key.pem"),
        ("peer-trusted-ca-file", "ca.pem"),
    ];
    cert_file_flags(pki, named)
}

fn cert_file_flags<const N: usize>(pki: &Pki, named: [(&str, &str); N]) -> Vec<String> {
    named.into_iter().flat_map(|(flag, file)| [format!("--{flag}"), pki.path_arg(file)]).collect()
}

/// Waits until it is healthy for a client with the certificate `client`.
pub(crate) fn wait_healthy(pki: &Pki, member: &StandaloneServer) -> anyhow::Result<()> {
    let url = format!("{}/health", member.https_url());
    let healthy =
        || run_curl(pki, Some("client"), &[&url]).ok().filter(|answer| answer.body.contains("\"true\""));
    let found = until(TIMEOUT, healthy);
    found.map(drop).with_context(|| format!("{} is not ready:\n{}", member.name, member.log()))
}

/// Runs curl with the trusted CA and the certificate of this name.
pub(crate) fn run_curl(
    pki: &Pki,
    certificate: Option<&str>,
    arguments: &[&str],
) -> anyhow::Result<CurlOutput> {
    let mut command = Command::new("curl");
    command.args(["-sS", "-m", "10", "--noproxy", "*", "--cacert", &pki.path_arg("ca.pem")]);
    if let Some(name) = certificate {
        command.args([
            "--cert",
            &pki.path_arg(&format!("{name}.pem")),
            "--key",
            &pki.path_arg(&format!("{name}-key.pem")),
        ]);
    }
    let Output { status, stdout, .. } = command.args(arguments).stdin(Stdio::null()).output()?;
    Ok(CurlOutput { code: status.code().unwrap_or(-1), body: String::from_utf8_lossy(&stdout).into_owned() })
}

/// Runs etcdctl with the trusted CA and the certificate `client`.
pub(crate) fn run_etcdctl(
    pki: &Pki,
    release: EtcdRelease,
    endpoints: &str,
    arguments: &[&str],
) -> anyhow::Result<String> {
    let (success, output) = etcdctl_with_cert(pki, "client", release, endpoints, arguments)?;
    ensure!(success, "etcdctl {arguments:?} fails: {output}");
    Ok(output)
}

/// Runs etcdctl with the trusted CA and the certificate of this name. Returns whether it succeeded, and its output.
pub(crate) fn etcdctl_with_cert(
    pki: &Pki,
    name: &str,
    release: EtcdRelease,
    endpoints: &str,
    arguments: &[&str],
) -> anyhow::Result<(bool, String)> {
    let (cert, key) = (pki.path_arg(&format!("{name}.pem")), pki.path_arg(&format!("{name}-key.pem")));
    let ca = pki.path_arg("ca.pem");
    let output = Command::new(release.program("etcdctl")?)
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", endpoints, "--cacert", &ca, "--cert", &cert, "--key", &key])
        .args(["--dial-timeout=15s", "--command-timeout=15s"])
        .args(arguments)
        .stdin(Stdio::null())
        .output()?;
    let printed =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    Ok((output.status.success(), printed))
}

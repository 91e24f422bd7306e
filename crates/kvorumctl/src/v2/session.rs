//! Requests to the v2 API: endpoints, authentication and responses.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use client::{Client, ClientError, Config, Endpoint, HttpRequest, KeptConnection, Method, Tls, TlsFiles};
use serde_json::Value;

use super::error::{self, usage_error};
use super::flags::GlobalFlags;
use super::output::Format;
use crate::commands::support::v2_auth::{V2Auth, basic_authorization};
pub(super) use crate::commands::support::v2_client::{RequestBody, V2Reply};
use crate::commands::support::v2_client::{V2Client, encode_component, key_target};
use crate::error::{CliError, exit};
use crate::output::eprint_line;

/// The default endpoints.
const DEFAULT_ENDPOINTS: [&str; 2] = ["http://127.0.0.1:2379", "http://127.0.0.1:4001"];

/// The client and the output format of a v2 command.
pub(super) struct V2Session {
    pub(super) client: Client,
    pub(super) format: Format,
    authorization: Option<String>,
    timeout: Duration,
    debug: bool,
}

impl V2Session {
    /// Determines the endpoints. A command that `reads_locally` wants the data of a given endpoint, so it asks for no others.
    pub(super) async fn open(
        globals: &GlobalFlags,
        environment: &BTreeMap<String, String>,
        reads_locally: bool,
    ) -> Result<Self, CliError> {
        let variable = |name: &str| {
            let named = |prefix: &str| environment.get(&format!("{prefix}{name}"));
            crate::environment::PREFIXES.iter().find_map(|prefix| named(prefix)).cloned()
        };
        let given = |flag: &Option<String>, name: &str| flag.clone().or_else(|| variable(name));
        let mut endpoints = globals.endpoints.clone();
        if endpoints.is_empty() {
            let listed = variable("ENDPOINTS").or_else(|| variable("ENDPOINT")).or_else(|| variable("PEERS"));
            endpoints = listed.map_or_default(|listed| listed.split(',').map(str::to_owned).collect());
        }
        if let Some(domain) =
            given(&globals.discovery_srv, "DISCOVERY_SRV").filter(|domain| !domain.is_empty())
        {
            endpoints =
                client::discover(&domain, "").await.map_err(|error| usage_error(&error.to_string()))?;
            if !globals.insecure_discovery {
                endpoints.retain(|endpoint| endpoint.starts_with("https"));
            }
        }
        if endpoints.is_empty() {
            endpoints = DEFAULT_ENDPOINTS.map(str::to_owned).to_vec();
        }
        let file = |flag: &Option<String>, name| {
            given(flag, name).filter(|file| !file.is_empty()).map(PathBuf::from)
        };
        let pair = file(&globals.cert_file, "CERT_FILE").zip(file(&globals.key_file, "KEY_FILE"));
        let files =
            TlsFiles { cacert: file(&globals.ca_file, "CA_FILE"), pair, blindly: false, server_name: None };
        let mut session = Self {
            client: Client::new(client_config(&endpoints, &files, globals)?),
            format: Format::from_name(&globals.output),
            authorization: None,
            timeout: globals.timeout,
            debug: globals.debug,
        };
        if !globals.no_sync && !reads_locally {
            let members = session
                .members()
                .await
                .map_err(|cause| error::unavailable_error(&cause, error::EXIT_CONNECTION))?;
            let urls: Vec<String> =
                members.iter().flat_map(|member| string_list(&member["clientURLs"])).collect();
            if !urls.is_empty() {
                session.client = Client::new(client_config(&urls, &files, globals)?);
            }
        }
        if session.debug {
            let urls: Vec<String> = session.client.endpoints().map(ToString::to_string).collect();
            eprint_line(&format!("Cluster-Endpoints: {}", urls.join(", ")));
        }
        let user = given(&globals.username, "USERNAME").filter(|user| !user.is_empty());
        session.authorization =
            user.map(|user| basic_auth(&user, given(&globals.password, "PASSWORD"))).transpose()?;
        Ok(session)
    }

    /// The members known to the cluster. Empty if the endpoint is not a member, such as a proxy.
    pub(super) async fn members(&self) -> Result<Vec<Value>, ClientError> {
        let page = self.client.http_request(&HttpRequest::get("/v2/members"), Some(self.timeout)).await?;
        let body: Value = serde_json::from_slice(&page.body).unwrap_or_default();
        Ok(body["members"].as_array().cloned().unwrap_or_default())
    }

    /// Sends a request with the timeout of a single request.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: RequestBody,
    ) -> Result<V2Reply, CliError> {
        self.send_with_timeout(method, path, body, Some(self.timeout)).await
    }

    /// Sends a request with a timeout; `None` means no limit.
    pub(super) async fn send_with_timeout(
        &self,
        method: Method,
        path: &str,
        body: RequestBody,
        timeout: Option<Duration>,
    ) -> Result<V2Reply, CliError> {
        self.print_curl(&method, path);
        let client = V2Client { client: &self.client, authorization: self.authorization.clone(), timeout };
        let result = client.send(&mut KeptConnection::default(), method, path, body).await;
        result.map_err(|error| error::unavailable_error(&error, error::EXIT_SERVER))
    }

    /// Whether the endpoints say that the users of v3 count in v2.
    pub(super) async fn follows_v3(&self) -> bool {
        V2Auth::fetch(&self.client, Some(self.timeout)).await == Ok(V2Auth::FollowsV3)
    }

    /// Prints the equivalent curl command. The body is omitted, since it may contain a password.
    fn print_curl(&self, method: &Method, path: &str) {
        if self.debug {
            let at = self.client.endpoints().next().map_or_default(ToString::to_string);
            eprint_line(&format!("cURL Command: curl -X {method} {at}{path}"));
        }
    }
}

fn client_config(endpoints: &[String], files: &TlsFiles, globals: &GlobalFlags) -> Result<Config, CliError> {
    let endpoints: Vec<Endpoint> = endpoints
        .iter()
        .filter(|text| !text.is_empty())
        .map(|text| Endpoint::parse(text))
        .collect::<Result<_, _>>()
        .map_err(|error| usage_error(&error.to_string()))?;
    if endpoints.is_empty() {
        return Err(usage_error("no endpoint is given"));
    }
    let prefers_tls = *files != TlsFiles::default();
    let needs_tls = endpoints.iter().any(|endpoint| endpoint.is_secure(prefers_tls));
    let refused =
        |error: &dyn std::error::Error| CliError::new(exit::ERROR, format!(" {}", stdx::error_chain(error)));
    let tls = if needs_tls { Some(Tls::new(files).map_err(|error| refused(&error))?) } else { None };
    Ok(Config { tls, prefers_tls, endpoints, dial_timeout: globals.timeout, ..Config::default() })
}

fn basic_auth(user: &str, password: Option<String>) -> Result<String, CliError> {
    let credentials = match (user.split_once(':'), password) {
        (Some(_), _) => user.to_owned(),
        (None, Some(password)) => format!("{user}:{password}"),
        (None, None) => format!("{user}:{}", crate::password::prompt("Password: ")?),
    };
    Ok(basic_authorization(&credentials))
}

/// The path of a key with a query.
pub(super) fn key_path(key: &str, query: &[(&'static str, String)]) -> String {
    let fields = query.iter().map(|(name, value)| format!("{name}={}", encode_component(value)));
    key_target(key, &fields.collect::<Vec<_>>().join("&"))
}

/// The path of a named object.
pub(super) fn resource_path(dir: &str, name: &str) -> String {
    format!("{dir}/{}", encode_component(name))
}

/// The strings in a list.
pub(super) fn string_list(list: &Value) -> Vec<String> {
    let list = list.as_array().map_or_default(Vec::as_slice);
    list.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

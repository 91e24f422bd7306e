//! Builds the S3 client from the `AWS_*` variables, and turns its errors into sentences without credentials.
//!
//! INVARIANT: the metadata service of an instance is asked only if `AWS_EC2_METADATA_DISABLED` is `false`.

use std::error::Error;
use std::time::Duration;
use std::{fs, io};

use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::{BackoffConfig, Certificate, ClientOptions, RetryConfig};

use crate::Access;
use crate::error::BucketError;
use crate::s3_http::Connector;

/// Failed requests are repeated for this long, with pauses that grow up to the second limit.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);
pub(crate) const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The default time for an answer to a request, which carries one part at most, and for each further piece of a download.
const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

const TIMEOUT_VARIABLE: &str = "AWS_TIMEOUT";
const SECRETS: [&str; 5] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_TOKEN",
    "AWS_SSE_CUSTOMER_KEY_BASE64",
];
/// Without one of these sets, `object_store` would turn to the metadata service.
const CREDENTIAL_SOURCES: [&[&str]; 4] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];

pub(crate) fn build_client(bucket: &str, access: &Access) -> io::Result<AmazonS3> {
    let variable = |name: &str| access.variables.get(name).map(String::as_str);
    let has_source = CREDENTIAL_SOURCES.iter().any(|names| names.iter().all(|name| variable(name).is_some()));
    if !has_source
        && !variable("AWS_EC2_METADATA_DISABLED").is_some_and(|is| is.eq_ignore_ascii_case("false"))
    {
        return Err(BucketError::NoCredentials.into());
    }
    // They become headers, for which the library assumes this.
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"] {
        if variable(name).is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(BucketError::InvalidVariable(name).into());
        }
    }
    let duration = |name, default| match variable(name) {
        Some(text) => humantime::parse_duration(text).map_err(|_| BucketError::InvalidDuration(name)),
        None => Ok(default),
    };
    let response = duration("AWS_READ_TIMEOUT", duration(TIMEOUT_VARIABLE, RESPONSE_TIMEOUT)?)?;
    let connect = duration("AWS_CONNECT_TIMEOUT", CONNECT_TIMEOUT)?;
    // A limit for the whole response would end the download of a large snapshot.
    let mut options = ClientOptions::new()
        .with_timeout_disabled()
        .with_read_timeout(response)
        .with_connect_timeout(connect);
    let endpoint = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"].into_iter().find_map(variable);
    if let Some(endpoint) = endpoint {
        let is_plain = is_plain_http(endpoint).ok_or(BucketError::InvalidEndpoint)?;
        // A machine without CA certificates can still use plain http.
        options = options.with_allow_http(is_plain).with_no_system_certificates(is_plain);
    }
    let mut connector = Connector::new(response, connect);
    if let Some(path) = variable("AWS_CA_BUNDLE") {
        let failed = |cause| BucketError::UnusableCaBundle(path.into(), cause);
        let pem = fs::read(path)
            .and_then(|bytes| stdx::decode_text(&bytes))
            .map_err(|error| failed(error.into()))?;
        let all = Certificate::from_pem_bundle(pem.as_bytes()).ok().filter(|all| !all.is_empty());
        let all = all.ok_or_else(|| BucketError::EmptyCaBundle(path.into()))?;
        connector = connector.trusting(path.as_ref()).map_err(|error| failed(error.into()))?;
        options = all
            .into_iter()
            .fold(options.with_no_system_certificates(true), ClientOptions::with_root_certificate);
    }
    let retry = RetryConfig {
        max_retries: usize::MAX,
        retry_timeout: retry_timeout(access),
        backoff: BackoffConfig { max_backoff: RETRY_PAUSE_MAX, ..BackoffConfig::default() },
    };
    let builder = AmazonS3Builder::new().with_client_options(options).with_retry(retry);
    // Every store deletes single objects, and S3 does not charge for that.
    let mut builder = builder.with_http_connector(connector).with_disable_bulk_delete(true);
    for (name, value) in access.variables.iter().filter(|(name, _)| *name != TIMEOUT_VARIABLE) {
        // Other programs have other variables.
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    builder.with_bucket_name(bucket).build().map_err(|error| describe_error(&error, access))
}

pub(crate) fn retry_timeout(access: &Access) -> Duration {
    access.retry_timeout.unwrap_or(RETRY_TIMEOUT)
}

/// `None` if it is no valid endpoint.
fn is_plain_http(endpoint: &str) -> Option<bool> {
    let (scheme, rest) = endpoint.split_once("://")?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]/".contains(&byte);
    let uri: http::Uri = endpoint.parse().ok()?;
    let is_host_and_port = uri.host()? == uri.authority()?.as_str() || uri.port().is_some();
    (is_host_and_port && rest.bytes().all(is_allowed) && matches!(scheme, "http" | "https"))
        .then_some(scheme == "http")
}

/// The code and the message of the store, or why there is no answer. The rest of a response can repeat the request's headers.
pub(crate) fn describe_error(error: &object_store::Error, access: &Access) -> io::Error {
    let whole = error.to_string();
    let element = |name: &str| Some(whole.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let status = whole.split_once("status code: ").and_then(|(_, rest)| rest.split(':').next());
    let mut text = match (status, element("Code")) {
        (_, Some(code)) => format!("the store answers {code}: {}", element("Message").unwrap_or_default()),
        (Some(status), None) => format!("the store answers {status}"),
        (None, None) => {
            let causes = std::iter::successors(error.source(), |cause| Error::source(*cause));
            let root = causes.last().map_or_else(|| whole.clone(), ToString::to_string);
            let host = whole.split_once("://").and_then(|(_, rest)| rest.split(['/', ' ']).next());
            host.map_or_else(|| root.clone(), |host| format!("the request to {host} has failed: {root}"))
                + &connection_hint(&root, access)
        }
    };
    for secret in SECRETS.iter().filter_map(|name| access.variables.get(*name)) {
        text = text.replace(secret, "***");
    }
    let kind = match error {
        object_store::Error::NotFound { .. } => io::ErrorKind::NotFound,
        object_store::Error::AlreadyExists { .. } => io::ErrorKind::AlreadyExists,
        object_store::Error::NotImplemented { .. } => io::ErrorKind::Unsupported,
        _ if element("Code") == Some("NotImplemented") => io::ErrorKind::Unsupported,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, text.replace(char::is_control, " "))
}

fn connection_hint(cause: &str, access: &Access) -> String {
    match &access.proxy_variable {
        _ if cause.contains("certificate") => "; AWS_CA_BUNDLE names the CA to trust".to_owned(),
        Some(name) => format!("; {name} is set, so check that proxy and NO_PROXY too"),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(variables: &[(&str, &str)]) -> Access {
        let owned: Vec<_> =
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Access::from_environment(owned.iter().map(|(name, value)| (name, value)))
    }

    #[test]
    fn unusable_settings_are_refused_without_repeating_secrets() {
        let keys = [("AWS_ACCESS_KEY_ID", "id\n"), ("AWS_SECRET_ACCESS_KEY", "hush")];
        for (variables, expected) in [
            (vec![], "no credentials"),
            (
                vec![keys[0], ("AWS_SECRET_ACCESS_KEY", ""), ("AWS_EC2_METADATA_DISABLED", "true")],
                "no credentials",
            ),
            (vec![("AWS_ROLE_ARN", "role"), ("AWS_PROFILE", "default")], "no credentials"),
            (vec![keys[0], keys[1], ("AWS_ENDPOINT_URL", "minio:9000")], "must be like"),
            (vec![keys[0], keys[1], ("AWS_ENDPOINT_URL", "http://minio:port")], "must be like"),
            (vec![keys[0], keys[1], ("AWS_ENDPOINT_URL", "http://id:hush@minio")], "must be like"),
            (vec![keys[0], keys[1], ("AWS_SESSION_TOKEN", "hush\nhush")], "special character"),
            (vec![keys[0], keys[1], ("AWS_CA_BUNDLE", "/dev/null")], "no certificate"),
            (vec![keys[0], keys[1], ("AWS_TIMEOUT", "30")], "AWS_TIMEOUT must be a duration"),
        ] {
            let error = build_client("bucket", &access(&variables)).expect_err("it is unusable").to_string();
            assert!(error.contains(expected) && !error.contains("hush"), "{variables:?}: {error}");
        }
        build_client("bucket", &access(&[keys[0], keys[1], ("AWS_ENDPOINT_URL", "http://[::1]:1/")]))
            .expect("usable");
    }

    #[test]
    fn error_has_only_the_code_and_the_message_of_the_store() {
        let body = "status code: 403 Forbidden: <Error><Code>InvalidAccessKeyId</Code><Message>No key KEY.</Message>\
                    <CanonicalRequest>x-amz-security-token:temporary</CanonicalRequest></Error>";
        let error = object_store::Error::Generic { store: "S3", source: body.into() };
        let text = describe_error(&error, &access(&[("AWS_ACCESS_KEY_ID", "KEY")])).to_string();
        assert_eq!(text, "the store answers InvalidAccessKeyId: No key ***.");
    }
}

//! The HTTP client below `object_store`, where the library's own does not do what operators expect.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use tls::{AllowedNames, ClientSettings, PortKind, Protocol, Trust};

use crate::error::BucketError;

/// An endpoint that has never answered is more likely mistyped than busy, and is tried only this long.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct Connector {
    /// Verifies by Go's rules, which accept a self-signed certificate that is also a CA, as MinIO's usually is.
    tls: Option<Arc<tls::Client>>,
    response_timeout: Duration,
    connect_timeout: Duration,
}

impl Connector {
    pub(crate) fn new(response_timeout: Duration, connect_timeout: Duration) -> Self {
        Self { tls: None, response_timeout, connect_timeout }
    }

    pub(crate) fn trusting(self, ca_file: &Path) -> Result<Self, tls::TlsError> {
        let settings = ClientSettings {
            side: PortKind::Client,
            pair: None,
            trust: Trust::File(ca_file.to_owned()),
            allowed: AllowedNames::All,
            server_name: None,
            protocol: Protocol::default(),
            inside: vec!["http/1.1"],
        };
        Ok(Self { tls: Some(tls::Client::new(settings, &telemetry::Registry::new())?), ..self })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let is_set = |key| options.get_config_value(&key).is_some_and(|value| value != "false");
        let needs_library =
            is_set(ClientConfigKey::ProxyUrl) || is_set(ClientConfigKey::AllowInvalidCertificates);
        let client = match self.tls.as_ref().filter(|_| !needs_library) {
            None => ReqwestConnector::default().connect(options)?,
            Some(tls) => reqwest::Client::builder()
                .tls_backend_preconfigured(tls.to_rustls_config())
                .https_only(!is_set(ClientConfigKey::AllowHttp))
                .read_timeout(self.response_timeout)
                .connect_timeout(self.connect_timeout)
                .build()
                .map(HttpClient::new)
                .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?,
        };
        Ok(HttpClient::new(CheckedClient {
            client,
            created: Instant::now(),
            has_answered: AtomicBool::new(false),
        }))
    }
}

/// Turns answers that the library would misread into the right errors.
#[derive(Debug)]
struct CheckedClient {
    client: HttpClient,
    created: Instant,
    has_answered: AtomicBool,
}

#[async_trait]
impl HttpService for CheckedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing =
            request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"));
        let response = self.client.execute(request).await.map_err(|error| {
            let gives_up =
                !self.has_answered.load(Ordering::Relaxed) && self.created.elapsed() > FIRST_CONTACT_TIMEOUT;
            // The library does not repeat this kind.
            if gives_up { HttpError::new(HttpErrorKind::Unknown, error) } else { error }
        })?;
        self.has_answered.store(true, Ordering::Relaxed);
        if response.status() == StatusCode::NOT_IMPLEMENTED {
            // The library would repeat the request, as after every status from 500 on.
            let body = "<Code>NotImplemented</Code><Message>it does not support this request</Message>";
            let mut refusal = HttpResponse::new(body.to_owned().into());
            *refusal.status_mut() = StatusCode::BAD_REQUEST;
            return Ok(refusal);
        }
        // The library reads a web page as an empty listing, after which a cluster would be founded beside its backups.
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        if String::from_utf8_lossy(&body).contains("ListBucketResult") {
            return Ok(HttpResponse::from_parts(head, body.into()));
        }
        let kind = head.headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or("no type");
        Err(HttpError::new(HttpErrorKind::Decode, BucketError::NotAListing(kind.to_owned())))
    }
}

//! The HTTP client below `object_store`, where the library's own does not do what operators expect.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::header::CONTENT_TYPE;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use tls::{AllowedNames, ClientSettings, PortKind, Protocol, Trust};

use crate::error::BucketError;

/// The time for one request, which carries one part at most.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Connector {
    /// Verifies by Go's rules, which accept a self-signed certificate that is also a CA, as MinIO's usually is.
    tls: Option<Arc<tls::Client>>,
}

impl Connector {
    pub(crate) fn trusting(ca_file: &Path) -> Result<Self, tls::TlsError> {
        let settings = ClientSettings {
            side: PortKind::Client,
            pair: None,
            trust: Trust::File(ca_file.to_owned()),
            allowed: AllowedNames::All,
            server_name: None,
            protocol: Protocol::default(),
            inside: vec!["http/1.1"],
        };
        Ok(Self { tls: Some(tls::Client::new(settings, &telemetry::Registry::new())?) })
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
                .timeout(REQUEST_TIMEOUT)
                .connect_timeout(CONNECT_TIMEOUT)
                .build()
                .map(HttpClient::new)
                .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?,
        };
        Ok(HttpClient::new(ListingCheck(client)))
    }
}

/// The library reads a web page as an empty listing, after which a cluster would be founded beside its backups.
#[derive(Debug)]
struct ListingCheck(HttpClient);

#[async_trait]
impl HttpService for ListingCheck {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing =
            request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"));
        let response = self.0.execute(request).await?;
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

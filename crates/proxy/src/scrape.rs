//! A proxy's responses to scrapes: with its own metrics, or with a page that it has fetched from a member.

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{Method, Request, Response};
use telemetry::{Registry, Scrape};

use crate::body::{self, Body};

/// What a request for metrics asks for. It does not borrow the request, whose body cannot be shared between threads.
#[derive(Clone, Copy)]
pub(crate) struct MetricsRequest {
    scrape: Scrape,
    is_head: bool,
}

impl MetricsRequest {
    pub(crate) fn new<B>(request: &Request<B>) -> Self {
        Self { scrape: Scrape::new(request.headers()), is_head: request.method() == Method::HEAD }
    }

    pub(crate) async fn respond_with_registry(self, registry: &Registry) -> Response<Body> {
        let registry = registry.clone();
        self.respond(Box::new(move || registry.render().into_bytes())).await
    }

    pub(crate) async fn respond_with_page(self, page: Bytes) -> Response<Body> {
        self.respond(Box::new(move || page.into())).await
    }

    async fn respond(self, render: Box<dyn FnOnce() -> Vec<u8> + Send>) -> Response<Body> {
        let mut response = self.scrape.respond("text/plain; version=0.0.4", render).await;
        let length = response.body().len();
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
        // hyper only omits the body by itself in HTTP/1.
        response.map(|page| if self.is_head { Body::default() } else { body::full_body(page) })
    }
}

#[cfg(test)]
mod tests {
    use hyper::body::Body as _;

    use super::*;

    #[tokio::test]
    async fn response_to_head_has_the_length_but_no_body() {
        let request = MetricsRequest::new(&Request::head("/metrics").body(()).expect("a valid request"));
        let response = request.respond_with_page(Bytes::from_static(b"a 1\n")).await;
        assert_eq!(response.headers()[CONTENT_LENGTH], "4");
        assert!(response.body().is_end_stream());
    }
}

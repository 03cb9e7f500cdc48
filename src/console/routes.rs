//! The rules that every request of a console passes: Host and Origin, the method, and the body's limits.
//!
//! Any web page can point its own name at 127.0.0.1 (DNS rebinding), so the console answers only to names that it knows.

use std::net::IpAddr;

use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::http::uri::Authority;
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;

use super::limits::{BODY_BYTES_MAX, EXCHANGE_MAX};
use super::page;
use super::response::{self, HttpError, Response};
use super::server::{HttpConnection, Request};

/// A POST to `/api/NAME`.
pub(crate) struct ApiCall<'a> {
    pub(crate) name: &'a str,
    /// The bearer token; empty without one.
    pub(crate) token: &'a str,
    body: Bytes,
}

impl ApiCall<'_> {
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Result<T, HttpError> {
        serde_json::from_slice(&self.body)
            .map_err(|error| HttpError::bad_request(format!("the body is not the expected JSON: {error}")))
    }
}

pub(crate) fn not_found() -> HttpError {
    HttpError::new(StatusCode::NOT_FOUND, "no such path: see `annulus help console-access`")
}

/// Serves the page, and passes calls on to `api`, which returns JSON. `hosts` are the allowed names beside `localhost`.
pub(crate) async fn answer<T>(
    request: Request,
    connection: &HttpConnection<T>,
    hosts: &[String],
    api: impl AsyncFnOnce(ApiCall<'_>) -> Result<String, HttpError>,
) -> Response {
    let (head, body) = request.into_parts();
    let routed = async {
        check_host(&head.headers, hosts)?;
        let Some(name) = head.uri.path().strip_prefix("/api/") else {
            let (content_type, bytes) = page::file(head.uri.path()).ok_or_else(not_found)?;
            return Ok(match head.method {
                Method::GET | Method::HEAD => response::for_browser(StatusCode::OK, content_type, bytes.into()),
                _ => wrong_method("GET, HEAD"),
            });
        };
        if head.method != Method::POST {
            return Ok(wrong_method("POST"));
        }
        let call = ApiCall { name, token: token(&head.headers).unwrap_or_default(), body: read_body(body).await? };
        Ok(response::of_json(StatusCode::OK, connection.run(api(call)).await?))
    };
    routed.await.unwrap_or_else(HttpError::into_response)
}

fn wrong_method(allowed: &'static str) -> Response {
    let mut response = HttpError::new(StatusCode::METHOD_NOT_ALLOWED, format!("only {allowed}")).into_response();
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}

fn token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

fn check_host(headers: &HeaderMap, hosts: &[String]) -> Result<(), HttpError> {
    let is_allowed = |authority: &Authority| {
        let name = authority.host();
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || hosts.iter().map(String::as_str).chain(["localhost"]).any(|host| host.eq_ignore_ascii_case(name))
    };
    let host = headers.get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let host = host.filter(is_allowed).ok_or_else(|| {
        HttpError::forbidden("the Host header must be an IP address, localhost, `announce-host` or in `console-hosts`")
    })?;
    // The scheme may differ from the connection's, behind a proxy that ends TLS.
    let is_same = |origin: &str| matches!(origin.split_once("://"), Some(("http" | "https", rest)) if host == rest);
    match headers.get(header::ORIGIN).is_none_or(|origin| origin.to_str().is_ok_and(is_same)) {
        true => Ok(()),
        false => Err(HttpError::forbidden("the Origin header does not match the Host header")),
    }
}

async fn read_body(body: Incoming) -> Result<Bytes, HttpError> {
    let too_large =
        || HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, format!("the body has more than {BODY_BYTES_MAX} bytes"));
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    match tokio::time::timeout(EXCHANGE_MAX, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => Err(HttpError::bad_request(error)),
        Err(_) => Err(HttpError::new(StatusCode::REQUEST_TIMEOUT, "the body took too long")),
    }
}

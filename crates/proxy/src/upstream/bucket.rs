//! Signed requests to S3 buckets, including error handling and object listings.
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT,
};
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use quick_xml::DeError;
use reqsign_aws_v4::Credential;
use reqsign_core::HttpSend;
use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::body::BodySource;
use super::bucket_answer::{
    BucketOutage, BucketResponseKind, ERROR_CODE_HEADER, depends_on_code, make_shareable,
};
use super::pool::{PooledServer, ServerPool};
use super::server::{OutgoingRequest, ServerFailure};
use super::tokens::NODE_USER_AGENT;
use super::upload::no_body;
use super::{OriginBody, OriginClient, OriginError, StatusClass, fields, set_first_byte_range};
use crate::logged::LoggedResult as _;
use crate::route::{
    BucketKey, FolderQuery, OriginAddress, Route, RouteSettings, ServerTrust, encode_object_name,
};
use crate::signing::{RequestSignature, load_key_from_environment};

/// Maximum body size in bytes of a bucket's error response or a token service's response.
const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// Timeout for reading the body of a bucket's error response or a token service's response.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size in bytes of a bucket listing page. A page has up to 1,000 keys of up to 1 KiB each, which XML escaping may expand.
const MAX_PAGE_BYTES: usize = 8 << 20;
const MAX_CODE_BYTES: usize = 64;

/// One page of a bucket listing.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketPage {
    /// The objects, in the order of their names.
    pub objects: Vec<BucketObject>,
    /// The continuation token for the next page. `None` on the last page.
    pub next: Option<String>,
}

/// An object of a bucket.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketObject {
    /// The request path under which the node serves the object.
    pub path: String,
    /// The object's length in bytes.
    pub bytes: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListBucketResult {
    is_truncated: bool,
    next_continuation_token: Option<String>,
    #[serde(default)]
    contents: Vec<ListedObject>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedObject {
    key: String,
    size: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BucketError {
    code: String,
}

/// The HTTP client that exchanges a web identity token for bucket credentials at AWS STS. It uses the route's proxy and TLS settings.
#[derive(Debug)]
struct StsClient {
    pool: Arc<ServerPool>,
    settings: RouteSettings,
}

impl OriginClient {
    /// Signs and sends a request to the route's origin number `index`. Fails unless the request reads an object under the route's path.
    pub(super) async fn request_object(
        &self,
        outgoing: &mut OutgoingRequest,
        server: &Arc<PooledServer>,
        (route, index): (&Route, usize),
    ) -> Result<Response<BodySource>, ServerFailure> {
        let refusal =
            |reason| ServerFailure { error: OriginError::ResponseRejected(reason), is_final: true };
        let head = &outgoing.head;
        let is_read_only =
            fields::is_read_only(&head.method, &head.headers) && outgoing.is_retryable;
        let target = head.uri.path_and_query().filter(|_| is_read_only);
        let target = target.ok_or_else(|| refusal("a bucket is only read".into()))?;
        let target = route
            .canonical_object_target(index, target)
            .map_err(|reason| refusal(reason.into()))?;
        self.send_signed(outgoing, target, server, route).await
    }

    /// Signs and sends a bucket request for `target`. This function does not validate `target`, so the route must have built or checked it.
    pub(super) async fn send_signed(
        &self,
        outgoing: &mut OutgoingRequest,
        target: PathAndQuery,
        server: &Arc<PooledServer>,
        route: &Route,
    ) -> Result<Response<BodySource>, ServerFailure> {
        outgoing.head.uri = target.into();
        outgoing.signature = Some(Box::new(self.signature(route).await.ok_or_else(|| {
            let message = "the node has no key for the bucket; its log says why";
            ServerFailure { error: OriginError::Bucket(message.to_owned()), is_final: true }
        })?));
        let settings = &route.settings;
        // Drop the client's `Accept-Encoding`, so that one cached response suits all clients.
        if settings.request_headers.set.iter().all(|(name, _)| name != ACCEPT_ENCODING) {
            outgoing.head.headers.remove(ACCEPT_ENCODING);
        }
        let mut response = send_and_read_error_code(outgoing, server, settings).await?;
        let region = settings.bucket.as_ref().map_or("", |bucket| &bucket.region);
        let message =
            match BucketResponseKind::classify(response.status(), response.headers(), region) {
                BucketResponseKind::Object => {
                    make_shareable(response.status(), response.headers_mut());
                    return Ok(response);
                }
                BucketResponseKind::Refusal => return Ok(response),
                BucketResponseKind::Outage(BucketOutage::Transient(status)) => {
                    *response.status_mut() = status;
                    return Ok(response);
                }
                BucketResponseKind::Outage(BucketOutage::KeyRejected(message)) => {
                    route.bucket_key.note_refusal();
                    message
                }
                BucketResponseKind::Outage(BucketOutage::WrongEndpoint(message)) => message,
            };
        route.bucket_key.warn(&format!("route {}: {message}", route.name()));
        Err(ServerFailure::retryable(OriginError::Bucket(message)))
    }

    /// Fetches one page of a bucket listing from the route's first origin. `folder` is the client's request path, from which `query` was
    /// derived.
    pub(crate) async fn list_bucket(
        &self,
        route: &Route,
        folder: &Uri,
        query: FolderQuery,
    ) -> Result<BucketPage, OriginError> {
        let settings = &route.settings;
        let first_origin = settings.origins.first().filter(|_| !settings.offline);
        let Some(OriginAddress::Server { scheme, authority, .. }) = first_origin else {
            return Err(OriginError::Offline);
        };
        let mut request = Request::new(no_body());
        let headers = request.headers_mut();
        headers.extend([(HOST, route.target("", folder).host), (USER_AGENT, NODE_USER_AGENT)]);
        fields::apply_request_headers(&Method::GET, headers, settings);
        let server = self.pool.server(scheme, authority, settings, ServerTrust::Origin);
        let mut outgoing = OutgoingRequest::new(request);
        let started_at = Instant::now();
        let response = self.send_signed(&mut outgoing, query.target, &server, route).await;
        let (head, body) = response.map_err(|failure| failure.error)?.into_parts();
        server.counter.answered(head.status, started_at.elapsed());
        if StatusClass::from_status(head.status) == StatusClass::Outage {
            let retry_after_s =
                head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
            return Err(OriginError::BucketBusy {
                status: head.status,
                pause_s: retry_after_s.unwrap_or(1),
            });
        }
        let listing_error = |description: String| {
            OriginError::Bucket(format!(
                "the bucket answers {description} when it is asked for a list; check s3_addressing, and that the key has s3:ListBucket"
            ))
        };
        if head.status != StatusCode::OK {
            let code = head.headers.get(ERROR_CODE_HEADER).and_then(|code| code.to_str().ok());
            return Err(listing_error(format!(
                "{} {}",
                head.status.as_u16(),
                code.unwrap_or("Error")
            )));
        }
        let bytes = read_body(body, &server, MAX_PAGE_BYTES, settings.response_timeout).await?;
        parse_page(&bytes, &query.prefix, folder.path())
            .ok_or_log("a page of a bucket's list is malformed")
            .ok_or_else(|| listing_error("something else".into()))
    }

    async fn signature(&self, route: &Route) -> Option<RequestSignature> {
        let bucket = route.settings.bucket.as_ref()?;
        let key = if let Some(BucketKey { id, secret, session_token }) = bucket.key.clone() {
            Arc::new(Credential {
                access_key_id: id.into(),
                secret_access_key: secret.into(),
                session_token: session_token.map(Into::into),
                expires_in: None,
            })
        } else {
            let load = || {
                let sts = StsClient { pool: self.pool.clone(), settings: route.settings.clone() };
                load_key_from_environment(bucket.region.clone(), sts)
            };
            route.bucket_key.get_or_load(load).await?
        };
        Some(RequestSignature::new(&bucket.region, key))
    }
}

impl StsClient {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, OriginError> {
        let (mut head, body) = request.into_parts();
        let url = std::mem::take(&mut head.uri).into_parts();
        let (Some(scheme), Some(authority)) = (url.scheme, url.authority) else {
            return Err(OriginError::unreachable("its URL names no server"));
        };
        head.uri = url.path_and_query.map_or_default(Uri::from);
        head.headers.extend(HeaderValue::from_str(authority.as_str()).map(|host| (HOST, host)));
        head.headers.insert(USER_AGENT, NODE_USER_AGENT);
        let body = Full::new(body).map_err(|never| match never {}).boxed_unsync();
        let server =
            self.pool.server(&scheme, &authority, &self.settings, ServerTrust::Allowlisted);
        let mut outgoing = OutgoingRequest::new(Request::from_parts(head, body));
        let response = outgoing.send_with_retry(&server, &self.settings).await;
        let (head, body) = response.map_err(|failure| failure.error)?.into_parts();
        let body = read_body(body, &server, MAX_MESSAGE_BYTES, MESSAGE_TIMEOUT).await?;
        Ok(Response::from_parts(head, body))
    }
}

impl HttpSend for StsClient {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let url = request.uri().to_string();
        self.send(request).await.map_err(|error| {
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            reqsign_core::Error::unexpected(format!("{url}: {cause}"))
        })
    }
}

/// Sends a signed request. For an error response, moves the S3 error code into a header and drops the body.
async fn send_and_read_error_code(
    outgoing: &mut OutgoingRequest,
    server: &Arc<PooledServer>,
    settings: &RouteSettings,
) -> Result<Response<BodySource>, ServerFailure> {
    let response =
        strip_error_body(outgoing.send_with_retry(server, settings).await?, server).await?;
    if outgoing.head.method != Method::HEAD || !depends_on_code(response.status()) {
        return Ok(response);
    }
    // Repeat the `HEAD` as a one-byte `GET`, because the S3 error code is only in the response body.
    let mut get_request =
        OutgoingRequest::new(Request::from_parts(outgoing.head.clone(), no_body()));
    get_request.head.method = Method::GET;
    get_request.signature = outgoing.signature.take();
    set_first_byte_range(&mut get_request.head.headers);
    let get_response =
        strip_error_body(get_request.send_with_retry(server, settings).await?, server).await?;
    Ok(if matches!(get_response.status().as_u16(), 0..=399 | 416) {
        response
    } else {
        get_response
    })
}

/// Drops the body of an error response and puts its S3 error code in a header. The body must not reach clients, because S3 echoes the key
/// ID, signature and session token in it.
async fn strip_error_body(
    response: Response<BodySource>,
    server: &PooledServer,
) -> Result<Response<BodySource>, ServerFailure> {
    if response.status().as_u16() < 400 {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let body = match read_body(body, server, MAX_MESSAGE_BYTES, MESSAGE_TIMEOUT).await {
        // Fail if the error code cannot be read. A rejected access key would otherwise look like a forbidden object, and the cached copy
        // would be removed.
        Err(error) if depends_on_code(head.status) => return Err(ServerFailure::retryable(error)),
        body => body.unwrap_or_default(),
    };
    let is_valid_code =
        |code: &String| code.len() <= MAX_CODE_BYTES && code.chars().all(char::is_alphanumeric);
    let error = quick_xml::de::from_reader::<_, BucketError>(&*body).ok();
    let code = error.map(|error| error.code).filter(is_valid_code);
    let error_headers =
        head.headers.keys().filter(|name| name.as_str().starts_with("x-amz-error-"));
    for name in error_headers.cloned().chain([CONTENT_TYPE, CONTENT_ENCODING]).collect::<Vec<_>>() {
        head.headers.remove(name);
    }
    head.headers.remove(http::header::TRANSFER_ENCODING);
    head.headers.insert(CONTENT_LENGTH, HeaderValue::from(0));
    let value = code.as_deref().and_then(|code| HeaderValue::from_str(code).ok());
    head.headers.extend(value.map(|value| (ERROR_CODE_HEADER, value)));
    Ok(Response::from_parts(head, BodySource::Memory(Bytes::new())))
}

/// Whether `response` is a 403 in XML, as buckets send it.
pub(crate) fn is_bucket_refusal(response: &Response<OriginBody>) -> bool {
    let media_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    response.status() == StatusCode::FORBIDDEN
        && media_type.is_some_and(|media_type| media_type.contains("/xml"))
}

/// Whether a bucket's refusal is `AccessDenied`. Reads the body into memory, and drops one that is too long or too slow.
pub(crate) async fn is_access_denied(response: &mut Response<OriginBody>) -> bool {
    let body = std::mem::replace(response.body_mut(), OriginBody::empty());
    let body = timeout(MESSAGE_TIMEOUT, Limited::new(body, MAX_MESSAGE_BYTES).collect()).await;
    let body = if let Ok(Ok(body)) = body { body.to_bytes() } else { Bytes::new() };
    let error = quick_xml::de::from_reader::<_, BucketError>(&*body);
    if body.is_empty() {
        response.headers_mut().remove(CONTENT_ENCODING);
    }
    response.headers_mut().insert(CONTENT_LENGTH, body.len().into());
    *response.body_mut() = OriginBody::from_bytes(body);
    error.is_ok_and(|error| error.code == "AccessDenied")
}

async fn read_body(
    body: BodySource,
    server: &PooledServer,
    max_bytes: usize,
    max_wait: Duration,
) -> Result<Bytes, OriginError> {
    let body = Limited::new(OriginBody::new(body, server.counter.clone()), max_bytes).collect();
    let body = timeout(max_wait, body).await.map_err(|_| OriginError::TimedOut)?;
    Ok(body.map_err(OriginError::Broken)?.to_bytes())
}

/// Parses a page of an S3 listing, replacing `prefix` with `folder` in each key. Fails if the XML is invalid, or if a truncated
/// listing has no continuation token.
fn parse_page(xml: &[u8], prefix: &str, folder: &str) -> Result<BucketPage, DeError> {
    let listing: ListBucketResult = quick_xml::de::from_reader(xml)?;
    let next_token = listing.next_continuation_token.filter(|next_token| !next_token.is_empty());
    let next_token = if listing.is_truncated {
        Some(next_token.ok_or_else(|| DeError::missing_field("NextContinuationToken"))?)
    } else {
        None
    };
    let objects = listing.contents.iter().filter_map(|object| {
        let name = encode_object_name(object.key.strip_prefix(prefix)?);
        Some(BucketObject { path: format!("{folder}{name}"), bytes: object.size })
    });
    Ok(BucketPage { objects: objects.collect(), next: next_token })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_the_objects_below_its_prefix_and_says_how_it_goes_on() {
        let xml = "<?xml version='1.0'?><ListBucketResult xmlns='http://s3.amazonaws.com/doc/2006-03-01/'>\
            <Name>b</Name><IsTruncated>true</IsTruncated><NextContinuationToken>n+1</NextContinuationToken>\
            <Contents><Key>p/a &amp; &#xF6;+ </Key><ETag>&quot;1&quot;</ETag><Size>7</Size></Contents>\
            <Contents><Key>other</Key><Size>1</Size></Contents></ListBucketResult>";
        let read = |xml: &str| parse_page(xml.as_bytes(), "p/", "/m/");
        let BucketPage { objects, next } = read(xml).expect("a page");
        let objects: Vec<_> = objects.iter().map(|object| (&*object.path, object.bytes)).collect();
        assert_eq!(
            (objects, next.as_deref()),
            (vec![("/m/a%20%26%20%C3%B6%2B%20", 7)], Some("n+1"))
        );
        assert!(read(&xml.replace("n+1", "")).is_err(), "a part would pass for the whole list");
        assert!(read("<html><p>Welcome</p></html>").is_err());
    }
}

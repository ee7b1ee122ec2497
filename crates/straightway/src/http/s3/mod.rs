//! The S3 listener: serves each mirror of a hub as a read-only bucket.
//!
//! Each S3 request is translated into the requests that a hub client would send, so the mirror handles storage, outages, permissions and
//! zero-copy sending. The `straightway-s3` crate implements the protocol.
mod bucket;
mod file_list;
mod list;
mod login;
mod model;
mod model_list;
mod read;
mod refusal;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::CACHE_CONTROL;
use http::request::Parts;
use http::{HeaderValue, Method, Response};
use straightway_cache::ReadPath;
use straightway_s3::{Operation, S3Error, bucket_list, object_list};

use self::bucket::MirrorBucket;
use self::login::S3Identity;
use super::admission;
use super::body::Body;
use super::exchange::Exchange;

/// Handles one S3 request. The future is boxed, so that its size does not add to the memory of non-S3 connections.
pub(super) fn respond<'a>(
    exchange: &'a Arc<Exchange>,
    parts: &'a Parts,
) -> BoxFuture<'a, Response<Body>> {
    Box::pin(async move {
        let answer = handle(exchange, parts).await;
        exchange.count_s3_request();
        let mut response =
            answer.unwrap_or_else(|error| xml_response(exchange, parts, error.into_response()));
        // Forbid shared caching, because a response depends on the client's permissions and on the commit pinned for that client.
        response
            .headers_mut()
            .entry(CACHE_CONTROL)
            .or_insert(HeaderValue::from_static("private, no-cache"));
        response
    })
}

async fn handle(exchange: &Arc<Exchange>, parts: &Parts) -> Result<Response<Body>, S3Error> {
    if let Some(problem) = admission::check_client(exchange, parts) {
        return Err(refusal::from_problem(problem));
    }
    let operation = Operation::of(parts)?;
    let login = S3Identity::from_request(parts, &exchange.node().tokens);
    if login.bearer.is_ok() {
        exchange.record_signer(&login.key_id);
    }
    let buckets = MirrorBucket::all(exchange, parts, &login);
    let xml = match operation {
        Operation::ListBuckets => list_buckets(&buckets)?,
        Operation::Probe(name, probe) => {
            MirrorBucket::find_by_name(&buckets, &name)?.check_visible()?;
            probe.response()
        }
        Operation::List(name, request) => {
            let page =
                Box::pin(list::list_page(MirrorBucket::find_by_name(&buckets, &name)?, &request))
                    .await?;
            object_list(&name, &request, &page)
        }
        Operation::Read(name, request) => {
            return read::handle(MirrorBucket::find_by_name(&buckets, &name)?, parts, request)
                .await;
        }
    };
    Ok(xml_response(exchange, parts, xml))
}

fn list_buckets(buckets: &[MirrorBucket<'_>]) -> Result<Response<String>, S3Error> {
    buckets.iter().map(MirrorBucket::check_visible).reduce(Result::or).transpose()?;
    let visible = buckets.iter().filter(|bucket| bucket.check_visible().is_ok());
    let mut names: Vec<_> = visible.map(|bucket| bucket.name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    Ok(bucket_list(names))
}

fn xml_response(exchange: &Exchange, parts: &Parts, xml: Response<String>) -> Response<Body> {
    if parts.method == Method::HEAD {
        return xml.map(|_| Body::Empty);
    }
    // Register the XML as the response body, replacing any body that the mirror has already started.
    exchange.start_body(ReadPath::Pread, xml.body().len() as u64, None);
    xml.map(|text| Bytes::from(text).into())
}

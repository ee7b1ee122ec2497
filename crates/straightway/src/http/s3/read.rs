//! Handles S3 `GetObject` and `HeadObject`. This module evaluates preconditions and ranges itself, because the mirror has no modification
//! dates and ignores those headers for `HEAD`.
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG,
    IF_MODIFIED_SINCE, LAST_MODIFIED, RANGE, X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use straightway_caching::CACHE_STATUS;
use straightway_caching::conditional::Current;
use straightway_mirrors::HubRequest;
use straightway_proxy::Commit;
use straightway_proxy::RangeClient;
use straightway_proxy::clock::now_ms;
use straightway_proxy::ranges::{content_range, range_header};
use straightway_proxy::read_plan::ReadPlan;
use straightway_s3::{ErrorCode, ObjectRequest, S3Error};

use super::bucket::MirrorBucket;
use super::model::{FileHead, PinnedModel, etag_in};
use super::refusal;
use crate::http::body::Body;
use crate::http::proxied;
use crate::http::request_body::RequestBody;

pub(super) async fn handle(
    bucket: &MirrorBucket<'_>,
    parts: &Parts,
    request: ObjectRequest,
) -> Result<Response<Body>, S3Error> {
    let Some(key) = &request.key else {
        bucket.check_visible()?;
        return Err(S3Error::new(
            ErrorCode::NoSuchKey,
            "a key has the form ORG/MODEL[@REVISION]/FILE",
        ));
    };
    let model = PinnedModel::open(bucket, key.folder(), Some(key.file())).await?;
    let file = model.head(key).await?;
    let (status, range) = match plan(&parts.headers, &model, &file) {
        ReadPlan::Whole if request.is_for_part && file.len > 0 => {
            (StatusCode::PARTIAL_CONTENT, 0..file.len)
        }
        // A request for several ranges gets the whole file, as it does from S3.
        ReadPlan::Whole | ReadPlan::Multi(..) => (StatusCode::OK, 0..file.len),
        ReadPlan::Single(range) => (StatusCode::PARTIAL_CONTENT, range),
        ReadPlan::NotModified => (StatusCode::NOT_MODIFIED, 0..0),
        ReadPlan::PreconditionFailed => {
            return Err(S3Error::new(
                ErrorCode::PreconditionFailed,
                "a condition does not hold; list the model again",
            ));
        }
        ReadPlan::Unsatisfiable => return Err(S3Error::invalid_range(file.len)),
    };
    let has_body = parts.method == Method::GET && status.is_success();
    let mut response = if has_body {
        fetch_range(bucket, &file, &range, RangeClient::from_s3_headers(&parts.headers)).await?
    } else {
        Response::new(Body::Empty)
    };
    model.renew_pin().await?;
    *response.status_mut() = status;
    let headers = response.headers_mut();
    if status.is_success() {
        headers.insert(CONTENT_LENGTH, (range.end - range.start).into());
    }
    if status == StatusCode::PARTIAL_CONTENT {
        headers.insert(CONTENT_RANGE, content_range(&range, file.len));
    }
    add_file_headers(headers, &model.commit, file);
    headers.extend(request.overrides);
    if has_body {
        model.renew_pin_while_sending();
    }
    Ok(response)
}

fn plan(request_headers: &HeaderMap, model: &PinnedModel<'_>, file: &FileHead) -> ReadPlan {
    let validators = Current {
        etag: file.etag.as_bytes(),
        last_modified_ms: u64::from(model.commit.date_seconds) * 1000,
    };
    // Evaluate every request as a `GET`, because S3 applies a range to `HEAD` too.
    let evaluate = |headers: &HeaderMap| {
        ReadPlan::of(&Method::GET, headers, validators, true, file.len, now_ms())
    };
    let modified_since = request_headers
        .get(IF_MODIFIED_SINCE)
        .and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
    // Ignore a past `If-Modified-Since` unless it equals the commit's date. The branch may have moved to this commit long after that date,
    // so a 304 could be wrong.
    if model.is_branch_or_tag()
        && modified_since.is_some_and(|modified_since| {
            modified_since != date_of(&model.commit) && modified_since < SystemTime::now()
        })
    {
        let mut headers = request_headers.clone();
        headers.remove(IF_MODIFIED_SINCE);
        return evaluate(&headers);
    }
    evaluate(request_headers)
}

/// Fetches exactly `range` of `file` from the mirror. The returned response has only the body and the `Cache-Status` header.
async fn fetch_range(
    bucket: &MirrorBucket<'_>,
    file: &FileHead,
    range: &Range<u64>,
    client: RangeClient,
) -> Result<Response<Body>, S3Error> {
    let mut parts = bucket.build_parts(Method::GET, &file.target)?;
    let is_partial = *range != (0..file.len);
    if is_partial {
        parts.headers.insert(RANGE, range_header(range));
        parts.extensions.insert(client);
    }
    let route = bucket.route_of(&parts)?;
    let response_future = Box::pin(proxied::handle(
        bucket.exchange,
        bucket.proxy,
        route,
        parts,
        RequestBody::default(),
    ));
    let (mut head, body) = response_future.await.map_err(refusal::from_problem)?.into_parts();
    if !head.status.is_success() {
        return Err(refusal::from_response(head.status, &head.headers, bucket.has_hub_login()));
    }
    // Verify the range and the `ETag`, because clients write the bytes at the requested offset without checking them.
    let expected_range = is_partial.then(|| content_range(range, file.len));
    if head.headers.get(CONTENT_RANGE) != expected_range.as_ref()
        || etag_in(&head.headers).as_ref() != Some(&file.etag)
    {
        return Err(refusal::unavailable(
            "the hub sends another range or version of the file; try again",
        ));
    }
    let mut response = Response::new(body);
    response
        .headers_mut()
        .extend(head.headers.remove(CACHE_STATUS).map(|status| (CACHE_STATUS, status)));
    Ok(response)
}

fn add_file_headers(headers: &mut HeaderMap, commit: &Commit, file: FileHead) {
    let date = httpdate::fmt_http_date(date_of(commit));
    for (name, text) in [(ETAG, file.etag), (LAST_MODIFIED, date)] {
        headers.extend(HeaderValue::try_from(text).ok().map(|value| (name, value)));
    }
    HubRequest::set_commit(headers, &commit.id);
    headers.insert(
        CONTENT_TYPE,
        file.media_type.unwrap_or(HeaderValue::from_static("application/octet-stream")),
    );
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    // Sandbox the response, because a link can use `response-content-type` to make a browser render any file as HTML.
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
}

fn date_of(commit: &Commit) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(commit.date_seconds.into())
}

//! [`Operation`]: the meaning of a request whose path begins with its bucket.
use http::header::RANGE;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method};

use crate::answer::BucketProbe;
use crate::error::{ErrorCode, S3Error};
use crate::key::ObjectKey;
use crate::listing::ListRequest;
use crate::query::{Query, decode};

const MAX_KEY_BYTES: usize = 1024;
/// Query parameters that are ordinary arguments. Even without a value, they are not treated as S3 sub-resources such as `?acl`.
const ORDINARY_PARAMETERS: [&str; 11] = [
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "list-type",
    "marker",
    "max-keys",
    "partNumber",
    "prefix",
    "start-after",
    "versionId",
];
/// The response headers that a client can override with a `response-NAME` query parameter.
const OVERRIDABLE_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

/// A read-only S3 operation. The `String` in a variant is the bucket name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// The S3 `ListBuckets` operation, which lists the names of the buckets.
    ListBuckets,
    /// A request about a bucket's existence or settings.
    Probe(String, BucketProbe),
    /// ListObjects or ListObjectsV2.
    List(String, ListRequest),
    /// GetObject or HeadObject. Ranges and preconditions use the standard HTTP headers.
    Read(String, ObjectRequest),
}

/// A request for a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectRequest {
    /// The parsed key, or `None` if the key is not a valid file name. Such a request still parses successfully. Clients request folder
    /// names as keys, and expect the response `NoSuchKey` if the bucket exists.
    pub key: Option<ObjectKey>,
    /// Whether the request has `partNumber=1`. Every file has a single part, so the request is answered like `Range: bytes=0-`, except that
    /// an empty file gets a 200.
    pub is_for_part: bool,
    /// The headers to override in a successful response, from the `response-*` query parameters.
    pub overrides: HeaderMap,
}

impl Operation {
    /// Parses an HTTP request as an S3 operation. Rejects all writes and unsupported sub-resources, such as `?acl`.
    pub fn of(request: &Parts) -> Result<Self, S3Error> {
        check_method(&request.method)?;
        let query = Query::from_uri(&request.uri)?;
        let path = decode(request.uri.path())?;
        let path = path.strip_prefix('/').unwrap_or(&path);
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        let bucket = bucket.to_owned();
        Ok(match (key, sub_resource(&query)) {
            ("", None) if bucket.is_empty() => Self::ListBuckets,
            ("", None) if request.method == Method::HEAD => {
                Self::Probe(bucket, BucketProbe::Exists)
            }
            ("", None) => Self::List(bucket, ListRequest::from_query(&query)?),
            ("", Some("location")) => Self::Probe(bucket, BucketProbe::Location),
            ("", Some("versioning")) => Self::Probe(bucket, BucketProbe::Versioning),
            ("", Some("object-lock")) => Self::Probe(bucket, BucketProbe::ObjectLock),
            (_, None) => Self::Read(bucket, ObjectRequest::parse(key, &query, &request.headers)?),
            (_, Some(name)) => {
                let message = format!("the node has no ?{name}; it only lists and reads files");
                return Err(S3Error::new(ErrorCode::NotImplemented, message));
            }
        })
    }
}

impl ObjectRequest {
    fn parse(key: &str, query: &Query, headers: &HeaderMap) -> Result<Self, S3Error> {
        if key.len() > MAX_KEY_BYTES {
            let message =
                format!("the key is longer than the {MAX_KEY_BYTES} bytes that S3 allows");
            return Err(S3Error::new(ErrorCode::KeyTooLongError, message));
        }
        if query.non_empty("versionId").is_some_and(|version| version != "null") {
            let message = "the bucket has no version IDs; use the key ORG/MODEL@REVISION/FILE";
            return Err(S3Error::invalid_argument(message));
        }
        Ok(Self {
            key: ObjectKey::parse(key),
            is_for_part: is_for_part(query, headers)?,
            overrides: parse_overrides(query)?,
        })
    }
}

fn check_method(method: &Method) -> Result<(), S3Error> {
    let code = match *method {
        Method::GET | Method::HEAD => return Ok(()),
        Method::PUT | Method::POST | Method::DELETE => ErrorCode::AccessDenied,
        _ => ErrorCode::MethodNotAllowed,
    };
    Err(S3Error::new(code, "the buckets are read-only; add models with `straightway import`"))
}

/// Returns the S3 sub-resource in `query`, such as `acl`. Apart from the ordinary arguments, every parameter without a value counts as a
/// sub-resource, so future ones are detected too. `uploadId` counts even with a value. Other unknown parameters, such as `x-id`, are
/// ignored, as in S3.
fn sub_resource(query: &Query) -> Option<&str> {
    let is_argument = |name: &str| {
        ORDINARY_PARAMETERS.contains(&name)
            || ["response-", "x-", "X-"].iter().any(|prefix| name.starts_with(prefix))
    };
    let parameter = query
        .pairs()
        .find(|&(name, value)| name == "uploadId" || value.is_empty() && !is_argument(name));
    parameter.map(|(name, _)| name)
}

fn is_for_part(query: &Query, headers: &HeaderMap) -> Result<bool, S3Error> {
    let Some(part_number) = query.value("partNumber") else { return Ok(false) };
    if headers.contains_key(RANGE) {
        return Err(S3Error::new(ErrorCode::InvalidRequest, "send either Range or partNumber"));
    }
    let code = match part_number.parse::<u16>() {
        Ok(1) => return Ok(true),
        Ok(2..=10_000) => ErrorCode::InvalidPartNumber,
        _ => ErrorCode::InvalidArgument,
    };
    Err(S3Error::new(code, "each file has only part 1; ask for that or for a range"))
}

fn parse_overrides(query: &Query) -> Result<HeaderMap, S3Error> {
    let mut headers = HeaderMap::new();
    for (parameter, value) in query.pairs().filter(|(_, value)| !value.is_empty()) {
        let Some(name) = parameter.strip_prefix("response-") else { continue };
        let name = OVERRIDABLE_HEADERS.into_iter().find(|known| *known == name);
        let Some((name, value)) = name.zip(HeaderValue::from_bytes(value.as_bytes()).ok()) else {
            let message =
                format!("{parameter} is unknown or has a control character; leave it out");
            return Err(S3Error::invalid_argument(message));
        };
        headers.insert(name, value);
    }
    Ok(headers)
}

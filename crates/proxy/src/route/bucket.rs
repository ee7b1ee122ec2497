//! Validates and encodes the requests that the node signs for an S3 bucket.
//!
//! The node's access key may allow far more than reading. S3 selects the operation by the method, path, query and headers, so all four are
//! restricted.
use std::fmt;

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use thiserror::Error;

use super::settings::{BucketSettings, HostHeader, OriginAddress, QueryRule};
use super::{Route, spelling};

/// The bytes that AWS Signature Version 4 percent-encodes in a query. They include `+`, so all servers decode the result the same way.
const QUERY_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The bytes that AWS Signature Version 4 percent-encodes in a path, where `/` stays literal.
const PATH_ENCODE_SET: &AsciiSet = &QUERY_ENCODE_SET.remove(b'/');
/// The client request headers allowed on a bucket route, in addition to `straightway-*` headers.
const ALLOWED_HEADERS: [&str; 12] = [
    "accept-encoding",
    "cache-control",
    "host",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "pragma",
    "range",
    "user-agent",
    "via",
];

/// Why a request to a bucket route is not a plain read of an object inside the route. The client gets a 403.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum BucketRequestError {
    /// The path may mean the bucket, or an object outside the route.
    #[error(
        "this route only reads objects of a bucket; send the name of one, in UTF-8 and without empty or dot segments"
    )]
    Path,
    /// The query string could select an S3 operation other than reading the object.
    #[error(
        "this route only reads objects of a bucket; leave the query out, or name its parameters in query or ignore_query of the route"
    )]
    Query,
}

/// The request for one page of the objects in a folder (`ListObjectsV2`).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FolderQuery {
    /// The path and query for the first origin.
    pub(crate) target: PathAndQuery,
    /// The prefix of the objects' names.
    pub(crate) prefix: String,
}

impl Route {
    /// Returns why a `GET` of `uri` is refused on a bucket route. Returns `None` if the request is allowed, or if this is not a bucket
    /// route.
    pub fn bucket_refusal(&self, uri: &Uri) -> Option<BucketRequestError> {
        self.settings.bucket.as_ref()?;
        self.canonical_object_target(0, &self.target("", uri).path_and_query).err()
    }

    /// Whether every origin is limited to a single bucket. Otherwise a client could choose any bucket that the node's access key can read.
    pub fn has_fixed_buckets(&self) -> bool {
        let has_path = |index: usize| !self.origin_bases[index].base.trim_matches('/').is_empty();
        (0..self.origin_bases.len()).all(|index| has_path(index) || self.is_virtual_host(index))
    }

    /// Checks that `target` refers to an object inside the base path of the origin at `index`. Returns the target in the canonical encoding
    /// that is signed and sent.
    pub(crate) fn canonical_object_target(
        &self,
        index: usize,
        target: &PathAndQuery,
    ) -> Result<PathAndQuery, BucketRequestError> {
        self.strip_base_path(index, target.path())
            .filter(|name| is_valid_object_name(name))
            .ok_or(BucketRequestError::Path)?;
        let mut canonical = normalize_encoding(target.path(), PATH_ENCODE_SET);
        let mut separator = "?";
        // Reject empty parameters too, because they would give the same object another cache key.
        for parameter in target.query().into_iter().flat_map(|query| query.split('&')) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let matches_name =
                |allowed_name: &String| percent_decode_str(name).eq(allowed_name.bytes());
            if !matches!(&self.settings.query, QueryRule::Only(names) if names.iter().any(matches_name))
            {
                return Err(BucketRequestError::Query);
            }
            canonical.extend([
                separator,
                &normalize_encoding(name, QUERY_ENCODE_SET),
                "=",
                &normalize_encoding(value, QUERY_ENCODE_SET),
            ]);
            separator = "&";
        }
        canonical.parse().map_err(|_| BucketRequestError::Path)
    }

    /// Returns the canonical path and query to sign for the redirect target `url`. Returns `None` unless `url` refers to an object inside
    /// one of this route's bucket origins.
    pub(crate) fn object_of_url(&self, url: &Uri) -> Option<PathAndQuery> {
        self.settings.bucket.as_ref()?;
        let scheme = url.scheme()?;
        let authority = url.authority()?;
        let target = url.path_and_query()?;
        let origins = self.settings.origins.iter().enumerate();
        let mut matching_origins = origins.filter(|(_, origin)| origin.is_at(scheme, authority));
        matching_origins.find_map(|(index, _)| self.canonical_object_target(index, target).ok())
    }

    /// Builds the `ListObjectsV2` request for the folder at `uri`, whose path must end with a slash. `continuation` is the continuation
    /// token from the previous page.
    pub(crate) fn folder_query(
        &self,
        uri: &Uri,
        continuation: Option<&str>,
    ) -> Result<FolderQuery, BucketRequestError> {
        let target = self.target("", uri).path_and_query;
        let is_folder = |rest: &&str| {
            rest.is_empty() || rest.strip_suffix('/').is_some_and(is_valid_object_name)
        };
        self.strip_base_path(0, target.path()).filter(is_folder).ok_or(BucketRequestError::Path)?;
        let path = target.path().strip_prefix('/').ok_or(BucketRequestError::Path)?;
        let parts = if self.is_virtual_host(0) { Some(("", path)) } else { path.split_once('/') };
        let (bucket, prefix) = parts.ok_or(BucketRequestError::Path)?;
        let continuation = continuation.map(|continuation| {
            format!(
                "continuation-token={}&",
                percent_encode(continuation.as_bytes(), QUERY_ENCODE_SET)
            )
        });
        let bucket = normalize_encoding(bucket, PATH_ENCODE_SET);
        let continuation = continuation.unwrap_or_default();
        let target = format!(
            "/{bucket}?{continuation}list-type=2&prefix={}",
            normalize_encoding(prefix, QUERY_ENCODE_SET)
        );
        let prefix = percent_decode_str(prefix).decode_utf8_lossy().into_owned();
        Ok(FolderQuery { target: target.parse().map_err(|_| BucketRequestError::Query)?, prefix })
    }

    /// Strips the base path of the origin at `index`, and the following slash, from `path`.
    fn strip_base_path<'a>(&self, index: usize, path: &'a str) -> Option<&'a str> {
        path.strip_prefix(self.origin_bases.get(index)?.base.trim_end_matches('/'))?
            .strip_prefix('/')
    }

    /// Whether the origin at `index` uses virtual-hosted-style addressing (bucket in the host name) rather than path-style.
    fn is_virtual_host(&self, index: usize) -> bool {
        let host = match (&self.settings.host_header, self.settings.origins.get(index)) {
            (HostHeader::Fixed(host), _) => host.to_str().unwrap_or_default(),
            (_, Some(OriginAddress::Server { authority, .. })) => authority.host(),
            _ => "",
        };
        let configured = self.settings.bucket.as_ref().and_then(|bucket| bucket.is_virtual_host);
        configured.unwrap_or_else(|| is_aws_bucket_host(host))
    }
}

/// Normalizes the percent-encoding of the path in `key[start..]`, because clients differ in which characters they encode.
pub(super) fn normalize_encoding_from(key: &mut String, start: usize) {
    if let Some(path) = key.get(start..).map(|path| normalize_encoding(path, PATH_ENCODE_SET)) {
        key.replace_range(start.., &path);
    }
}

/// Percent-encodes an object name for use in a URL path.
pub(crate) fn encode_object_name(name: &str) -> impl fmt::Display {
    percent_encode(name.as_bytes(), PATH_ENCODE_SET)
}

impl BucketSettings {
    /// Removes the client's credentials, and any headers that could change the S3 operation. All clients then send equivalent requests and
    /// can share cached responses.
    pub(crate) fn retain_allowed_headers(headers: &mut HeaderMap) {
        let is_allowed =
            |name: &str| ALLOWED_HEADERS.contains(&name) || name.starts_with("straightway-");
        let disallowed_names: Vec<HeaderName> =
            headers.keys().filter(|name| !is_allowed(name.as_str())).cloned().collect();
        for name in disallowed_names {
            headers.remove(name);
        }
    }
}

fn normalize_encoding(text: &str, encode_set: &'static AsciiSet) -> String {
    percent_encode(&percent_decode_str(text).collect::<Vec<_>>(), encode_set).to_string()
}

/// Whether `path` is an unambiguous object name. Empty and dot segments are rejected, because some servers merge slashes and resolve dots.
fn is_valid_object_name(path: &str) -> bool {
    let is_plain =
        |name: &str| !name.contains(char::is_control) && !name.split('/').any(str::is_empty);
    percent_decode_str(path).decode_utf8().is_ok_and(|name| is_plain(&name))
        && spelling::has_no_dot_segments(path)
}

/// Whether a host is like `BUCKET.s3.REGION.amazonaws.com`.
fn is_aws_bucket_host(host: &str) -> bool {
    let host = host.strip_suffix(".cn").unwrap_or(host).strip_suffix(".amazonaws.com");
    // Exclude VPC endpoints (`vpce`). Their host names have labels before `s3` even when the bucket is in the path.
    host.filter(|host| host.rsplit('.').next() != Some("vpce")).is_some_and(|host| {
        host.split('.').skip(1).any(|label| label == "s3" || label.starts_with("s3-"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::RouteSettings;

    fn route(path: &str, origin: &str) -> Route {
        let mut settings = RouteSettings::new(vec![origin.parse().expect("an origin")]);
        settings.bucket = Some(BucketSettings::new("r".into()));
        settings.path = path.into();
        settings.query = QueryRule::Only(vec!["versionId".into()]);
        Route::new(settings)
    }

    #[test]
    fn only_objects_below_the_route_are_signed() {
        let route = route("/m/", "http://store/b/p/");
        for (url, sent) in [
            ("http://store/b/p/a+b%20%c3%b6%2f%41%", Some("/b/p/a%2Bb%20%C3%B6/A%25")),
            ("http://store/b/p/a?versionId=x+y;acl", Some("/b/p/a?versionId=x%2By%3Bacl")),
            ("http://store/b/p/a?versionId=1&acl", None),
            ("http://store/b/p/", None),
            ("http://store/b/p", None),
            ("http://store/b/private", None),
            ("http://store/b/p//", None),
            ("http://store/b/p/%2F", None),
            ("http://store/b/p/a/%2e%2E/b", None),
            ("http://store/b/p/..%5Cb", None),
            ("http://store/b/p/%ff", None),
            ("http://store/b/p/a%00", None),
            ("https://store/b/p/a", None),
            ("http://other/b/p/a", None),
        ] {
            let signed = route.object_of_url(&url.parse().expect("a URL"));
            assert_eq!(signed.as_ref().map(PathAndQuery::as_str), sent, "{url}");
        }
    }

    #[test]
    fn a_list_is_asked_of_the_bucket_in_either_style() {
        for (path, origin, folder, target) in [
            ("/m/", "http://store/b/p/", "/m/x+y/", "/b?list-type=2&prefix=p%2Fx%2By%2F"),
            ("", "http://store/b", "/", "/b?list-type=2&prefix="),
            ("/b/", "https://s3.r.amazonaws.com", "/b/x/", "/b?list-type=2&prefix=x%2F"),
            ("/m/", "https://b.s3.r.amazonaws.com/", "/m/x/", "/?list-type=2&prefix=x%2F"),
        ] {
            let route = route(path, origin);
            let query = route.folder_query(&Uri::from_static(folder), None).expect(origin);
            assert!(route.has_fixed_buckets(), "{origin}");
            assert_eq!(query.target, target);
        }
        for folder in ["/m/x", "/m//", "/m/../", "/m/x/%2e%2e/"] {
            let query =
                route("/m/", "http://store/b/p/").folder_query(&Uri::from_static(folder), None);
            assert_eq!(query, Err(BucketRequestError::Path), "{folder}");
        }
        assert!(!route("/m/", "http://store/").has_fixed_buckets());
    }
}
